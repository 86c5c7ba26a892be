//! The record that the cluster stores for a user in addition to the inbox, and its changes. A record stores the last
//! change of each field.
mod position;
mod revocation;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::channel::Channel;
use super::ids::{ClientId, Position};
use super::peer::Attribute;
pub use orbweb_primitives::ids::Stamp;
pub use position::PositionField;
pub use revocation::{REVOCATIONS_MAX, TOKEN_ID_BYTES_MAX, TokenRevocation, is_reserved};

/// Maximum size of an attribute's key in bytes. A key is a name, not content.
pub const ATTRIBUTE_KEY_BYTES_MAX: usize = 128;
/// Maximum size of an attribute's value in bytes.
pub const ATTRIBUTE_VALUE_BYTES_MAX: usize = 4 * 1024;
/// Maximum number of attributes of a user.
pub const ATTRIBUTES_MAX: usize = 64;
/// A client can add an attribute only while its user has fewer. The remaining places are the backend's.
pub const CLIENT_ATTRIBUTES_MAX: usize = 48;
/// Maximum number of subscriptions in a user's record. They don't count towards the limit of a connection.
pub const USER_SUBSCRIPTIONS_MAX: usize = 100;

/// One change of a user's record.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum UserChange {
    /// All connections of the user are subscribed to a channel.
    Subscribe(Channel),
    /// All connections of the user are unsubscribed from a channel.
    Unsubscribe(Channel),
    /// An attribute is set.
    Set {
        /// Unique among the user's attributes, so an earlier value is replaced.
        key: Arc<str>,
        /// JSON on one line.
        value: Bytes,
    },
    /// An attribute is deleted.
    Delete {
        /// The attribute that gets a tombstone.
        key: Arc<str>,
    },
    /// The user has a connection. Only the owner makes this change.
    Online,
    /// The user has no connection any more. Only the owner makes this change.
    Offline {
        /// How long the user had been offline when the change was made, in milliseconds.
        ago_ms: u64,
    },

    // Version 2. These changes are made only if the backend gets webhook events for connections.
    /// One of the user's connections has opened. Only the owner makes this change.
    Connected(ClientId),
    /// One of the user's connections has closed. Only the owner makes this change.
    Disconnected(ClientId),
}

/// Whether a user is connected anywhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Status {
    /// The user has a connection on some node.
    Online,
    /// The user has had no connection for this many milliseconds.
    Offline(u64),
    /// The user has never connected, or was last connected long ago.
    Unknown,
}

impl Status {
    /// Whether the user is connected.
    pub fn is_online(self) -> bool {
        self == Self::Online
    }

    /// The status as clients and API callers receive it: `online`, and `last_seen_ms_ago` if the cluster knows when the
    /// user went offline.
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

/// The state of a user, as subscribers of the user's inbox or status channel receive it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum UserState {
    /// No state: the channel is of another kind, or the owner of the inbox doesn't know the state yet.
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
        /// The tokens that the user's connections may not use.
        revoked: Vec<TokenRevocation>,
    },
    // Version 6.
    /// For an inbox, if the other variants can't carry all of its state.
    Record(Box<RecordState>),
    // Version 9.
    /// For an inbox whose record may have more fields on missing nodes.
    Partial(Box<PartialRecord>),
}

/// The first protocol version with [`UserState::Partial`].
pub const PROTOCOL_OF_PARTIAL_RECORDS: u16 = 9;

/// The known part of a record whose replicas may all be missing. A connection keeps the other fields that it has.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartialRecord {
    /// The fields that are known to exist.
    pub known: RecordState,
    /// The deletions of subscriptions and attributes.
    pub deletions: Vec<UserChange>,
}

/// The part of a user's record that the user's connections get.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecordState {
    /// The channels that the user is subscribed to, in order.
    pub channels: Vec<Channel>,
    /// The tokens that the user's connections may not use.
    pub revoked: Vec<TokenRevocation>,
    /// Where these subscriptions began, as far as that is known, in channel order.
    pub starts: Vec<(Channel, Position)>,
    /// All attributes; `None` unless they are pushed to connections.
    pub attributes: Option<Vec<Attribute>>,
    /// Set if revocations of the user may have been lost: any token that is older than this many milliseconds may be
    /// revoked (version 8).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_age_ms: Option<u64>,
}

impl From<RecordState> for UserState {
    /// Chooses the oldest variant that can carry the state.
    fn from(state: RecordState) -> Self {
        match state {
            _ if !state.starts.is_empty()
                || state.attributes.is_some()
                || state.loss_age_ms.is_some() =>
            {
                Self::Record(Box::new(state))
            }
            RecordState { channels, revoked, .. } if revoked.is_empty() => {
                Self::Subscriptions(channels)
            }
            RecordState { channels, revoked, .. } => Self::WithRevocations { channels, revoked },
        }
    }
}

impl UserState {
    fn record(&self) -> Option<&RecordState> {
        match self {
            Self::Record(record) => Some(record),
            Self::Partial(partial) => Some(&partial.known),
            _ => None,
        }
    }

    /// For an inbox, its state in the form that has all fields.
    fn into_record(self) -> Result<RecordState, Self> {
        let plain = |channels, revoked| RecordState {
            channels,
            revoked,
            starts: Vec::new(),
            attributes: None,
            loss_age_ms: None,
        };
        match self {
            Self::Subscriptions(channels) => Ok(plain(channels, Vec::new())),
            Self::WithRevocations { channels, revoked } => Ok(plain(channels, revoked)),
            Self::Record(record) => Ok(*record),
            Self::None | Self::Status(_) | Self::Partial(_) => Err(self),
        }
    }

    /// For an inbox, the channels that its user is known to be subscribed to.
    pub fn channels(&self) -> Option<&[Channel]> {
        match self {
            Self::Subscriptions(channels) | Self::WithRevocations { channels, .. } => {
                Some(channels)
            }
            _ => Some(&self.record()?.channels),
        }
    }

    /// Whether the user is known not to be subscribed to a channel.
    pub fn lacks_subscription(&self, channel: &Channel) -> bool {
        match self {
            Self::Partial(partial) => {
                partial.deletions.contains(&UserChange::Unsubscribe(channel.clone()))
            }
            _ => self.channels().is_some_and(|channels| !channels.contains(channel)),
        }
    }

    /// Whether the state says nothing about the attributes that a connection already has.
    pub fn has_unknown_attributes(&self) -> bool {
        let Self::Partial(partial) = self else { return false };
        partial.known.attributes.as_ref().is_none_or(Vec::is_empty)
            && !partial.deletions.iter().any(|it| matches!(it, UserChange::Delete { .. }))
    }

    /// The tokens that the user's connections may not use.
    pub fn revoked(&self) -> &[TokenRevocation] {
        match self {
            Self::WithRevocations { revoked, .. } => revoked,
            _ => self.record().map_or(&[], |record| &record.revoked),
        }
    }

    /// How many milliseconds ago revocations of the user may have been lost, if at all.
    pub fn loss_age_ms(&self) -> Option<u64> {
        self.record()?.loss_age_ms
    }

    /// Adds that revocations were lost this many milliseconds ago. Only the complete state of an inbox changes.
    pub fn with_loss(self, age_ms: u64) -> Self {
        match self.into_record() {
            Ok(record) => RecordState { loss_age_ms: Some(age_ms), ..record }.into(),
            Err(other) => other,
        }
    }

    /// Adds that the record may have more fields, apart from these. Only the complete state of an inbox changes.
    pub fn into_partial(self, deletions: Vec<UserChange>) -> Self {
        match self.into_record() {
            Ok(known) => Self::Partial(Box::new(PartialRecord { known, deletions })),
            Err(other) => other,
        }
    }

    /// Where the user's subscription to a channel began, if that is known.
    pub fn start(&self, channel: &Channel) -> Option<Position> {
        let starts = &self.record()?.starts;
        let index = starts.binary_search_by_key(&channel, |(channel, _)| channel).ok()?;
        Some(starts[index].1)
    }

    /// The user's attributes, if they are pushed to connections.
    pub fn attributes(&self) -> Option<&[Attribute]> {
        self.record()?.attributes.as_deref()
    }
}

/// The field that a change sets. The latest change of a field wins.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RecordField {
    /// The subscription to a channel.
    Subscription(Channel),
    /// The attribute with this key.
    Attribute(Arc<str>),
    /// Whether the user is connected.
    Status,
    /// Whether one of the user's connections is open.
    Connection(ClientId),
}

/// A change with its stamp.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct StampedChange {
    /// Orders the changes of one field: the later one wins.
    pub stamp: Stamp,
    /// It sets or deletes one field of the record.
    pub change: UserChange,
}

/// A key or value of an attribute is invalid. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum UserLimitError {
    /// The key is empty or too long.
    #[error("the key has {0} bytes; 1 to {ATTRIBUTE_KEY_BYTES_MAX} are allowed")]
    Key(usize),
    /// The value is too large.
    #[error("the value has {0} bytes; at most {ATTRIBUTE_VALUE_BYTES_MAX} are allowed")]
    Value(usize),
    /// The key starts with a reserved character.
    #[error("the key starts with a reserved character (NUL)")]
    Reserved,
}

impl UserChange {
    /// The field that this change sets.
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

    /// Whether the change only records a deletion.
    pub fn is_tombstone(&self) -> bool {
        let is_disconnect = matches!(self, Self::Offline { .. } | Self::Disconnected(_));
        is_disconnect || matches!(self, Self::Unsubscribe(_) | Self::Delete { .. })
    }

    /// Whether the change affects an attribute or a subscription. Replicas track which of these changes they have
    /// applied. An owner corrects the other fields from the connections that it observes.
    pub fn is_tracked(&self) -> bool {
        matches!(
            self,
            Self::Subscribe(_) | Self::Unsubscribe(_) | Self::Set { .. } | Self::Delete { .. }
        )
    }

    /// Whether the change affects a single connection.
    pub fn is_connection_change(&self) -> bool {
        matches!(self, Self::Connected(_) | Self::Disconnected(_))
    }

    /// The approximate size in bytes.
    pub fn len(&self) -> usize {
        match self {
            Self::Subscribe(channel) | Self::Unsubscribe(channel) => channel.as_str().len(),
            Self::Set { key, value } => key.len() + value.len(),
            Self::Delete { key } => key.len(),
            Self::Online | Self::Offline { .. } | Self::Connected(_) | Self::Disconnected(_) => 1,
        }
    }

    /// Whether the size is zero, which is never true of a valid change.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The limit that a record has reached if it refuses this change with `LimitExceeded`.
    pub fn describe_limit(&self) -> String {
        let (max, what) = match self {
            Self::Subscribe(_) => (USER_SUBSCRIPTIONS_MAX, "stored subscriptions"),
            Self::Set { key, .. } if is_reserved(key) => (REVOCATIONS_MAX, "revoked tokens"),
            _ => (ATTRIBUTES_MAX, "attributes"),
        };
        format!("the user already has the maximum of {max} {what}")
    }

    /// Checks a change that a client or an API caller requests: keys and values are within their limits, and the key
    /// isn't reserved.
    pub fn check(&self) -> Result<(), UserLimitError> {
        match self {
            Self::Set { key, .. } | Self::Delete { key } if is_reserved(key) => {
                Err(UserLimitError::Reserved)
            }
            _ => self.check_sizes(),
        }
    }

    /// Checks that keys and values are within their limits.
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
