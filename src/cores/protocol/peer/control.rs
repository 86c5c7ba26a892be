//! Orders of the server API for connections, and questions about them. The node that was called sends them to the
//! nodes that hold the connections.
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::protocol::channel::Channel;
use crate::protocol::ids::ClientId;
use crate::protocol::message::Recover;

/// An order for a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ControlCommand {
    /// Do something at the connections of a user.
    Connections {
        /// The user's inbox, or [`Channel::anonymous`].
        user: Channel,
        /// Which of them.
        #[serde(rename = "of")]
        selector: ConnectionSelector,
        /// The act to carry out.
        #[serde(rename = "act")]
        action: ConnectionAction,
    },
    /// Name the channels with subscribers at the node.
    Channels {
        /// The pattern as callers write it; empty = all.
        pattern: Arc<str>,
    },
    /// Count the users and the subscriptions of the node.
    Count,
}

/// Some of a user's connections.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ConnectionSelector {
    /// Only this one.
    pub client: Option<ClientId>,
    /// Only the one whose connect reply named this session.
    pub session: Option<ClientId>,
    /// All but these.
    pub except: Vec<ClientId>,
}

impl ConnectionSelector {
    /// Whether a connection is one of them.
    pub fn matches(&self, client: ClientId, session: ClientId) -> bool {
        self.client.is_none_or(|only| only == client)
            && self.session.is_none_or(|only| only == session)
            && !self.except.contains(&client)
    }
}

/// An act at a connection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConnectionAction {
    /// Only count it.
    Count,
    /// Describe it.
    Describe,
    /// Close it.
    Close {
        /// The close code.
        code: u16,
        /// The close reason.
        reason: Arc<str>,
    },
    /// End its subscription to a channel, whoever began it.
    Unsubscribe(Channel),
    /// Subscribe it to a channel.
    Subscribe(Box<Subscription>),
    /// Let its credentials end at this second of the Unix epoch; `None` = never.
    Refresh(Option<u64>),

    // Version 3.
    /// The same, and show others this of it.
    Renew {
        /// When its credentials end.
        expires: Option<u64>,
        /// JSON for those who see the client.
        info: Bytes,
    },
}

/// A server-side subscription of some connections.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Subscription {
    /// The channel.
    pub channel: Channel,
    /// From where to recover.
    pub recover: Recover,
    /// JSON that presence shows for the channel; empty = none.
    pub info: Bytes,
    /// JSON for the client about the subscription; empty = none.
    pub data: Bytes,
    /// The second of the Unix epoch at which it ends; `None` = never.
    pub expires: Option<u64>,
    /// Whether others don't see the client in the channel.
    pub hidden: bool,
    /// Whether the client can continue from a position; `None` = as the channel's options say.
    pub recovery: Option<bool>,
}

impl Subscription {
    /// A subscription with the options of its channel.
    pub fn new(channel: Channel) -> Self {
        Self {
            channel,
            recover: Recover::No,
            info: Bytes::new(),
            data: Bytes::new(),
            expires: None,
            hidden: false,
            recovery: None,
        }
    }
}

/// The connections or channels that an order concerned.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ControlResult {
    /// For each connection its description in JSON; empty if the order didn't ask for it.
    Connections(Vec<Bytes>),
    /// The channels; `None` if they are too many for an answer.
    Channels(Option<Vec<ChannelSummary>>),
    /// The sizes of the node.
    Count {
        /// Different users with connections.
        users: u64,
        /// Subscriptions of all connections.
        subscriptions: u64,
    },
}

/// A channel with subscribers at a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChannelSummary {
    /// Its name.
    pub channel: Channel,
    /// How many connections of the node are subscribed.
    pub clients: u32,
}
