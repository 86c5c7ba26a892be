//! Queries to the owner of a channel, and their responses. Some come from clients or the server API: the requester
//! forwards these, and returns the responses. A requester may retry a query, also at another owner, unless
//! [`Query::is_at_most_once`] forbids it.
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Lane;
use crate::backup::{Entry, ExportPage, ExportQuery};
use crate::codes::ErrorCode;
use crate::ids::{Incarnation, Position};
use crate::message::{ClientInfo, HistoryQuery, Message, Publication, Recover};
use crate::user::UserState;
use crate::value::{ValueQuery, ValueResponse};

/// A query to the owner of a channel.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Start delivering to the requester, and add the client in `info` to the presence.
    Subscribe {
        /// The client, if the channel has presence or announces who joins and leaves.
        info: Option<ClientInfo>,
        /// The point from which the client recovers.
        recover: Recover,
    },
    /// The requester itself is missing the publications after this position.
    Resume(Position),
    /// A range of the channel's history.
    History(HistoryQuery),
    /// The clients that are present.
    Presence,
    /// How many clients and users are present.
    PresenceStats,
    /// The state of the user whose inbox or status channel this is.
    User,
    /// The user's attributes, or only the one with this key.
    Attributes(Option<Arc<str>>),

    // Version 2.
    /// Publish to a channel without history, and acknowledge it. A requester sends this to one owner only.
    Fanout(Arc<Message>),
    /// The nodes that have subscribers of the channel.
    #[serde(rename = "Gateways")]
    Requesters,

    // Version 4.
    /// A query on values. Their keys determine the slot; the channel is ignored.
    Values(ValueQuery),

    // Version 5.
    /// A page of a slot's data, for a backup. The channel is ignored.
    Export(Box<ExportQuery>),
    // Version 6.
    /// A connection has received the user's inbox up to this position.
    Received(Position),

    // Version 7.
    /// How many messages in the inbox no connection has received.
    Undelivered,
}

impl Query {
    /// Whether it reads values, and doesn't only wait for them to appear.
    pub fn reads_values(&self) -> bool {
        matches!(self, Self::Values(query) if !query.is_wait())
    }

    /// Whether the requester must not retry the query, because the owner may have acted on it.
    pub fn is_at_most_once(&self) -> bool {
        matches!(self, Self::Fanout(_))
    }

    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Subscribe { info, .. } => info.as_ref().map_or(0, ClientInfo::size_bytes),
            Self::Attributes(key) => key.as_ref().map_or(0, |key| key.len()),
            Self::Fanout(message) => message.size_bytes(),
            Self::Values(query) => query.size_bytes(),
            Self::Requesters
            | Self::Export(_)
            | Self::Resume(_)
            | Self::Received(_)
            | Self::Undelivered
            | Self::History(_)
            | Self::Presence
            | Self::PresenceStats
            | Self::User => 0,
        }
    }
}

/// The response to a [`Query`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Response {
    /// The response to `Subscribe` and `Resume`.
    Subscribed(Subscribed),
    /// The response to `Query::History`.
    History {
        /// The publications, in the requested order.
        publications: Vec<Publication>,
        /// The stream's last committed position.
        position: Position,
    },
    /// The response to `Presence`.
    Presence(Vec<ClientInfo>),
    /// The response to `PresenceStats`.
    PresenceStats {
        /// The number of connections that are present, on all nodes.
        clients: u64,
        /// The number of distinct users.
        users: u64,
    },
    /// The response to `User`.
    User(UserState),
    /// The response to `Attributes`.
    Attributes(Vec<Attribute>),
    /// The query failed and had no effect.
    Failed(ErrorCode),

    // Version 2.
    /// The response to `Fanout`: the publication is being sent to all subscribers. Also the response to `Received`.
    #[serde(rename = "Taken")]
    Accepted,
    /// The response to `Requesters`.
    #[serde(rename = "Gateways")]
    Requesters(Vec<Incarnation>),

    // Version 4.
    /// The response to `Values`.
    Value(ValueResponse),

    // Version 5.
    /// The response to `Export`.
    Export(Box<ExportPage>),

    // Version 7.
    /// The response to `Undelivered`.
    Undelivered(u64),
}

/// The start of a subscription. Later deliveries continue from `position`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Subscribed {
    /// The stream's last committed position; `None` for ephemeral channels.
    pub position: Option<Position>,
    /// Whether `publications` is everything that was missed. False if nothing was to be recovered.
    pub recovered: bool,
    /// The publications that were missed, oldest first.
    pub publications: Vec<Publication>,
    /// The state of the user, if this is an inbox or a status channel.
    pub user: UserState,
    /// Retained publications that the client should get, although `recovered` is false (version 6).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<Replay>,
}

/// Publications up to the start of a subscription, which the requester reads from the history in pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Replay {
    /// The offset before the first of them.
    pub after: u64,
    /// Whether they are everything after the client's own position.
    pub is_complete: bool,
}

/// One attribute in a user's record.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attribute {
    /// Unique among the user's attributes.
    pub key: Arc<str>,
    /// The attribute's value in JSON.
    pub value: Bytes,
}

/// Larger responses to reads use the bulk lane, so that they don't block deliveries.
const BULK_THRESHOLD_BYTES: usize = 64 << 10;

impl Response {
    /// The lane that carries the response. Deliveries must arrive after the response to a subscription, so that one
    /// stays in their lane.
    pub fn lane(&self) -> Lane {
        let is_read = matches!(self, Self::History { .. } | Self::Presence(_) | Self::Export(_));
        if is_read && self.size_bytes() > BULK_THRESHOLD_BYTES { Lane::Bulk } else { Lane::Data }
    }

    /// The approximate size in bytes of the channel content in the response.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Subscribed(Subscribed { publications, .. })
            | Self::History { publications, .. } => {
                publications.iter().map(Publication::size_bytes).sum()
            }
            Self::Presence(present) => present.iter().map(ClientInfo::size_bytes).sum(),
            Self::Attributes(attributes) => {
                attributes.iter().map(|it| it.key.len() + it.value.len()).sum()
            }
            Self::Requesters(nodes) => size_of_val(&nodes[..]),
            Self::Value(response) => response.size_bytes(),
            Self::Export(page) => page.entries.iter().map(Entry::size_bytes).sum(),
            Self::PresenceStats { .. }
            | Self::User(_)
            | Self::Failed(_)
            | Self::Accepted
            | Self::Undelivered(_) => 0,
        }
    }
}
