//! Questions to the owner of a channel, and their answers. Clients and the server API ask some of them; the
//! gateway passes these on, and the answers back. A gateway may repeat a question, also to another
//! owner, unless [`Query::is_at_most_once`] says that it mustn't.
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{Incarnation, Position};
use crate::protocol::message::{ClientInfo, HistoryQuery, Message, Publication, Recover};
use crate::protocol::user::UserState;
use crate::protocol::value::{ValueQuery, ValueResponse};

/// A question to the owner of a channel.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Query {
    /// Deliver to the asking gateway from now on. The client of `info` becomes present.
    Subscribe {
        /// The client, if the channel has presence or announces who joins and leaves.
        info: Option<ClientInfo>,
        /// How much the client has seen.
        recover: Recover,
    },
    /// The gateway itself lacks publications behind this position.
    Resume(Position),
    /// Read a stream.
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
    /// Publish to a channel without history, and confirm it. A gateway sends this to one owner only.
    Fanout(Arc<Message>),
    /// The nodes that have subscribers of the channel.
    Gateways,

    // Version 4.
    /// About values. Their keys give the slot; the channel doesn't matter.
    Values(ValueQuery),
}

impl Query {
    /// Whether the gateway must not send it again, because the owner may have acted on it.
    pub fn is_at_most_once(&self) -> bool {
        matches!(self, Self::Fanout(_))
    }

    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Subscribe { info, .. } => info.as_ref().map_or(0, ClientInfo::size_bytes),
            Self::Attributes(key) => key.as_ref().map_or(0, |key| key.len()),
            Self::Fanout(message) => message.size_bytes(),
            Self::Values(query) => query.size_bytes(),
            Self::Gateways
            | Self::Resume(_)
            | Self::History(_)
            | Self::Presence
            | Self::PresenceStats
            | Self::User => 0,
        }
    }
}

/// The answer to a question.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Response {
    /// To `Subscribe` and `Resume`.
    Subscribed(Subscribed),
    /// To `History`.
    History {
        /// In the order asked for.
        publications: Vec<Publication>,
        /// The stream's last committed position.
        position: Position,
    },
    /// To `Presence`.
    Presence(Vec<ClientInfo>),
    /// To `PresenceStats`.
    PresenceStats {
        /// Connections.
        clients: u64,
        /// Different users.
        users: u64,
    },
    /// To `User`.
    User(UserState),
    /// To `Attributes`.
    Attributes(Vec<Attribute>),
    /// The question wasn't answered, or nothing was done.
    Failed(ErrorCode),

    // Version 2.
    /// To `Fanout`: the publication is on its way to all subscribers.
    #[serde(rename = "Taken")]
    Accepted,
    /// To `Gateways`.
    Gateways(Vec<Incarnation>),

    // Version 4.
    /// To `Values`.
    Value(ValueResponse),
}

/// The beginning of a subscription. The deliveries behind it continue from `position`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Subscribed {
    /// The stream's last committed position; `None` for ephemeral channels.
    pub position: Option<Position>,
    /// Whether `publications` is everything that was missed. False if nothing was to be recovered.
    pub recovered: bool,
    /// The publications that were missed, oldest first.
    pub publications: Vec<Publication>,
    /// The state of the user, if this is an inbox or a status channel.
    pub user: UserState,
}

/// An attribute of a user.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attribute {
    /// Its key.
    pub key: Arc<str>,
    /// Its value in JSON.
    pub value: Bytes,
}

impl Response {
    /// Roughly the bytes of a channel's content that it carries.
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
            Self::Gateways(nodes) => size_of_val(&nodes[..]),
            Self::Value(response) => response.size_bytes(),
            Self::PresenceStats { .. } | Self::User(_) | Self::Failed(_) | Self::Accepted => 0,
        }
    }
}
