//! The record that the cluster keeps of a user beside the inbox, and its changes. For each field, a record
//! holds the last change.
mod revocation;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::channel::Channel;
use super::ids::{ClientId, Epoch};
pub use revocation::{REVOCATIONS_MAX, TOKEN_ID_BYTES_MAX, TokenRevocation, is_reserved};

/// Bytes of an attribute's key: a name, not content.
pub const ATTRIBUTE_KEY_BYTES_MAX: usize = 128;
/// Bytes of an attribute's value. With [`ATTRIBUTES_MAX`], this keeps a record below 256 KiB, which is what
/// one part of a copy carries.
pub const ATTRIBUTE_VALUE_BYTES_MAX: usize = 4 * 1024;
/// Attributes of a user.
pub const ATTRIBUTES_MAX: usize = 48;
/// Server-side subscriptions of a user. One connection has room for them, for the inbox, and for some
/// subscriptions of its own.
pub const USER_SUBSCRIPTIONS_MAX: usize = 100;

/// When a change was made: the owner's epoch and the index of the change in it. No two changes of a slot have
/// the same stamp, so every node knows without a clock which is the later one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Stamp {
    /// The owner's epoch.
    pub epoch: Epoch,
    /// The owner's index of the change.
    pub index: u64,
}

/// One change of a user's record.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum UserChange {
    /// All connections of the user are subscribed to a channel.
    Subscribe(Channel),
    /// All connections of the user are unsubscribed from a channel.
    Unsubscribe(Channel),
    /// An attribute has this value.
    Set {
        /// Its key.
        key: Arc<str>,
        /// JSON on one line.
        value: Bytes,
    },
    /// An attribute is gone.
    Delete {
        /// Its key.
        key: Arc<str>,
    },
    /// The user has a connection. The owner itself makes this change and the next.
    Online,
    /// The user has no connection any more.
    Offline {
        /// How long the user had been offline when the change was made, in milliseconds.
        ago_ms: u64,
    },

    // Version 2. Made only if the operator's backend is told of connections.
    /// One of the user's connections has begun. The owner itself makes this change and the next.
    Connected(ClientId),
    /// One of the user's connections has ended.
    Disconnected(ClientId),
}

/// Whether a user is connected anywhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Status {
    /// The user has a connection on some node.
    Online,
    /// The user has had no connection for so many milliseconds.
    Offline(u64),
    /// Nothing is known: never connected, or long ago.
    Unknown,
}

impl Status {
    /// Whether the user is connected.
    pub fn is_online(self) -> bool {
        self == Self::Online
    }

    /// The status as clients and callers of the API get it: `online`, and `last_seen_ms_ago` if the cluster
    /// knows since when the user is offline.
    pub fn to_json(self) -> String {
        match self {
            Self::Online => r#"{"online":true}"#.to_owned(),
            Self::Offline(ago_ms) => {
                format!(r#"{{"online":false,"last_seen_ms_ago":{ago_ms}}}"#)
            }
            Self::Unknown => r#"{"online":false}"#.to_owned(),
        }
    }
}

/// The state of a user, as subscribers of the user's inbox or status channel learn it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum UserState {
    /// Nothing: it is another channel, or the owner of the inbox doesn't know yet.
    #[default]
    None,
    /// For an inbox: the channels that its user is subscribed to.
    Subscriptions(Vec<Channel>),
    /// For a status channel.
    Status(Status),

    // Version 2.
    /// For an inbox whose user has revoked tokens.
    #[serde(rename = "Revoking")]
    WithRevocations {
        /// The channels that its user is subscribed to.
        channels: Vec<Channel>,
        /// The tokens that its connections may not have.
        revoked: Vec<TokenRevocation>,
    },
}

impl UserState {
    /// For an inbox, the channels that its user is subscribed to.
    pub fn channels(&self) -> Option<&[Channel]> {
        match self {
            Self::Subscriptions(channels) | Self::WithRevocations { channels, .. } => {
                Some(channels)
            }
            Self::None | Self::Status(_) => None,
        }
    }

    /// The tokens that the user's connections may not have.
    pub fn revoked(&self) -> &[TokenRevocation] {
        if let Self::WithRevocations { revoked, .. } = self { revoked } else { &[] }
    }
}

/// The field that a change sets. The latest change of a field counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RecordField {
    /// The subscription to a channel.
    Subscription(Channel),
    /// The attribute with this key.
    Attribute(Arc<str>),
    /// Whether the user is connected.
    Status,
    /// Whether one of the user's connections is there.
    Connection(ClientId),
}

/// A change with its stamp.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct StampedChange {
    /// When it was made.
    pub stamp: Stamp,
    /// The change.
    pub change: UserChange,
}

/// A key or value over its limit. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum UserLimitError {
    /// The length of the key.
    #[error("the key has {0} bytes; 1 to {ATTRIBUTE_KEY_BYTES_MAX} are allowed")]
    Key(usize),
    /// The length of the value.
    #[error("the value has {0} bytes; at most {ATTRIBUTE_VALUE_BYTES_MAX} are allowed")]
    Value(usize),
    /// The first character of the key.
    #[error("the key begins with a character that attributes can't have there")]
    Reserved,
}

impl UserChange {
    /// The field that it changes.
    pub fn field(&self) -> RecordField {
        match self {
            Self::Subscribe(channel) | Self::Unsubscribe(channel) => {
                RecordField::Subscription(channel.clone())
            }
            Self::Set { key, .. } | Self::Delete { key } => RecordField::Attribute(key.clone()),
            Self::Online | Self::Offline { .. } => RecordField::Status,
            Self::Connected(client) | Self::Disconnected(client) => {
                RecordField::Connection(*client)
            }
        }
    }

    /// Whether it only records that something is gone.
    pub fn is_tombstone(&self) -> bool {
        let is_disconnect = matches!(self, Self::Offline { .. } | Self::Disconnected(_));
        is_disconnect || matches!(self, Self::Unsubscribe(_) | Self::Delete { .. })
    }

    /// Whether it is about an attribute or a subscription. Holders remember which of these changes they have had; an
    /// owner corrects the others by what it sees.
    pub fn is_tracked(&self) -> bool {
        matches!(
            self,
            Self::Subscribe(_) | Self::Unsubscribe(_) | Self::Set { .. } | Self::Delete { .. }
        )
    }

    /// Whether it is about one connection.
    pub fn is_connection_change(&self) -> bool {
        matches!(self, Self::Connected(_) | Self::Disconnected(_))
    }

    /// Roughly its bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Subscribe(channel) | Self::Unsubscribe(channel) => channel.as_str().len(),
            Self::Set { key, value } => key.len() + value.len(),
            Self::Delete { key } => key.len(),
            Self::Online | Self::Offline { .. } | Self::Connected(_) | Self::Disconnected(_) => 1,
        }
    }

    /// Whether it has no bytes; a valid change always has some.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether a client or a caller may ask for it: keys and values are within their limits, and the key isn't
    /// one of the cluster's own.
    pub fn check(&self) -> Result<(), UserLimitError> {
        match self {
            Self::Set { key, .. } | Self::Delete { key } if is_reserved(key) => {
                Err(UserLimitError::Reserved)
            }
            _ => self.check_sizes(),
        }
    }

    /// Whether keys and values are within their limits.
    pub fn check_sizes(&self) -> Result<(), UserLimitError> {
        match self {
            Self::Set { key, .. } | Self::Delete { key }
                if key.is_empty() || key.len() > ATTRIBUTE_KEY_BYTES_MAX =>
            {
                Err(UserLimitError::Key(key.len()))
            }
            Self::Set { value, .. } if value.len() > ATTRIBUTE_VALUE_BYTES_MAX => {
                Err(UserLimitError::Value(value.len()))
            }
            _ => Ok(()),
        }
    }
}
