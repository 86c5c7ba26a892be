//! Control commands of the server API, which act on connections or query them. The node that received the API call
//! sends them to the nodes that have the connections.
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::channel::Channel;
use crate::ids::ClientId;
use crate::message::Recover;
use crate::value::{KeySpace, KeySummary};

/// A control command for a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ControlCommand {
    /// Apply an action to the connections of a user.
    Connections {
        /// The user's inbox, or [`Channel::anonymous`].
        user: Channel,
        /// Which of the user's connections get the action.
        selector: ConnectionSelector,
        /// The action to apply.
        action: ConnectionAction,
    },
    /// List the channels that have subscribers at the node.
    Channels {
        /// The pattern as the caller wrote it; empty = all channels.
        pattern: Arc<str>,
    },
    /// Count the users and the subscriptions of the node.
    Count,

    // Version 5.
    /// Summarise the keys that the node stores.
    Keys(KeySpace),
}

/// Selects some of a user's connections.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ConnectionSelector {
    /// Only this connection.
    pub client: Option<ClientId>,
    /// Only the connection whose connect reply contained this session.
    pub session: Option<ClientId>,
    /// Excludes these connections.
    pub except: Vec<ClientId>,
}

impl ConnectionSelector {
    /// Whether a connection is selected.
    pub fn matches(&self, client: ClientId, session: ClientId) -> bool {
        self.client.is_none_or(|only| only == client)
            && self.session.is_none_or(|only| only == session)
            && !self.except.contains(&client)
    }
}

/// An action on each selected connection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConnectionAction {
    /// Only count the connection.
    Count,
    /// Return a description of the connection in JSON, and change nothing.
    Describe,
    /// Disconnect the client.
    Close {
        /// SDKs don't reconnect after a code from 3500 to 3999.
        code: u16,
        /// The text that the client gets with the code.
        reason: Arc<str>,
    },
    /// Unsubscribe the connection from a channel, whether the client or the server subscribed it.
    Unsubscribe(Channel),
    /// Subscribe the connection to a channel.
    Subscribe(Box<Subscription>),
    /// Set the expiry of the connection's credentials, in Unix seconds; `None` = never.
    Refresh(Option<u64>),

    // Version 3.
    /// Like `Refresh`, but also replace the connection info that other clients see.
    Renew {
        /// When the credentials expire, in Unix seconds.
        expires: Option<u64>,
        /// The connection info, as JSON.
        info: Bytes,
    },
}

/// A server-side subscription of some connections.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Subscription {
    /// The channel to subscribe the connections to.
    pub channel: Channel,
    /// The point from which to recover missed publications.
    pub recover: Recover,
    /// JSON that presence shows for the channel; empty = none.
    pub info: Bytes,
    /// JSON for the client about the subscription; empty = none.
    pub data: Bytes,
    /// When the subscription expires, in Unix seconds; `None` = never.
    pub expires: Option<u64>,
    /// Whether the client is hidden from the channel's presence.
    pub hidden: bool,
    /// Whether the client can recover from a position; `None` = use the channel's options.
    pub recovery: Option<bool>,
    /// Whether the client gets no join and leave events (version 6).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mutes_join_leave: bool,
}

impl Subscription {
    /// A subscription without overrides of its channel's options.
    pub fn new(channel: Channel) -> Self {
        Self {
            channel,
            recover: Recover::No,
            info: Bytes::new(),
            data: Bytes::new(),
            expires: None,
            hidden: false,
            recovery: None,
            mutes_join_leave: false,
        }
    }
}

/// The result of a control command: the matching connections or channels.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ControlResult {
    /// A JSON description of each connection; each is empty if the command didn't request it.
    Connections(Vec<Bytes>),
    /// The channels; `None` if there are too many for one response.
    Channels(Option<Vec<ChannelSummary>>),
    /// The response to [`ControlCommand::Count`].
    Count {
        /// The number of distinct users with connections.
        users: u64,
        /// The number of subscriptions of all connections.
        subscriptions: u64,
    },

    // Version 5.
    /// The keys that the node stores.
    Keys(Box<KeySummary>),
}

/// A channel with subscribers at a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChannelSummary {
    /// A name that matches the pattern of the command.
    pub channel: Channel,
    /// How many connections of the node are subscribed.
    pub clients: u32,
}
