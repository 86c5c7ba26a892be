//! Stream positions in a user's record: how far the user has received the inbox, and where each stored subscription
//! began. Each is an attribute with a reserved key.
//!
//! Release 0.4 reads every such attribute as a revocation. So the value also revokes a token id that no token has.
//! After a rollback, 0.4 then expires the attribute, and writes valid backups.
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{RecordField, TokenRevocation, UserChange};
use crate::channel::Channel;
use crate::ids::Position;

const KEY_PREFIX: &str = "\0position ";
const INBOX_KEY: &str = "\0position inbox";
const REPORTED_KEY: &str = "\0position reported";
const UNUSED_TOKEN_ID: &str = "\0";

/// The field of a record that stores one position.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PositionField(Arc<str>);

#[derive(Serialize, Deserialize)]
struct PositionAttribute {
    epoch: String,
    offset: u64,
    /// Only release 0.4 reads this field and the next.
    ttl_ms: u64,
    revoked: TokenRevocation,
}

impl PositionField {
    /// The field for the position up to which a connection has received the inbox.
    pub fn inbox() -> Self {
        Self(INBOX_KEY.into())
    }

    /// The field for the last message of the inbox that was reported to the backend as undelivered.
    pub fn reported() -> Self {
        Self(REPORTED_KEY.into())
    }

    /// Whether this is [`Self::reported`].
    pub fn is_reported(&self) -> bool {
        *self.0 == *REPORTED_KEY
    }

    /// The field for the position at which the subscription to a channel began.
    pub fn start_of(channel: &Channel) -> Self {
        // A channel's name can be longer than a key.
        Self(format!("{KEY_PREFIX}{:032x}", xxh3_128(channel.as_str().as_bytes())).into())
    }

    /// The field that a change sets or deletes, if that is a position.
    pub fn of(change: &UserChange) -> Option<Self> {
        let (UserChange::Set { key, .. } | UserChange::Delete { key }) = change else {
            return None;
        };
        key.starts_with(KEY_PREFIX).then(|| Self(key.clone()))
    }

    /// Whether this is a position in the inbox.
    pub fn is_inbox(&self) -> bool {
        *self.0 == *INBOX_KEY || self.is_reported()
    }

    /// The change that stores a position. `ttl_ms` is the TTL of the stream's publications.
    pub fn set(self, Position { epoch, offset }: Position, ttl_ms: u64) -> UserChange {
        let revoked = TokenRevocation::Token(UNUSED_TOKEN_ID.into());
        let attribute = PositionAttribute { epoch: epoch.to_string(), offset, ttl_ms, revoked };
        let value = serde_json::to_vec(&attribute).expect("strings and numbers serialize");
        UserChange::Set { key: self.0, value: value.into() }
    }

    /// The change that removes the position.
    pub fn delete(self) -> UserChange {
        UserChange::Delete { key: self.0 }
    }

    /// The position that a change stores, if it stores one.
    pub fn parse(change: &UserChange) -> Option<Position> {
        let UserChange::Set { value, .. } = change else { return None };
        let PositionAttribute { epoch, offset, .. } = serde_json::from_slice(value).ok()?;
        Some(Position { epoch: epoch.parse().ok()?, offset })
    }
}

impl From<PositionField> for RecordField {
    fn from(field: PositionField) -> Self {
        Self::Attribute(field.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Epoch, Incarnation, StreamEpoch};

    const POSITION: Position = Position {
        epoch: StreamEpoch { epoch: Epoch { term: 3, owner: Incarnation(u128::MAX) }, index: 9 },
        offset: 70_000,
    };

    #[test]
    fn a_position_is_read_back_and_revokes_nothing() {
        let channel = Channel::parse(&"x".repeat(255)).expect("a channel");
        for field in [PositionField::inbox(), PositionField::start_of(&channel)] {
            let change = field.clone().set(POSITION, 5_000);
            assert_eq!(change.check_sizes(), Ok(()));
            assert_eq!(PositionField::of(&change), Some(field));
            assert_eq!(PositionField::parse(&change), Some(POSITION));
            assert_eq!(TokenRevocation::from_change(&change), None);
        }
    }

    #[test]
    fn the_previous_release_reads_a_position_as_a_harmless_revocation_with_a_ttl() {
        let UserChange::Set { value, .. } = PositionField::inbox().set(POSITION, 5_000) else {
            panic!("a position is an attribute");
        };
        // That release parses the values of all reserved keys in this way.
        let change = UserChange::Set { key: "\0any".into(), value };
        let (revoked, ttl_ms) = TokenRevocation::from_change(&change).expect("a revocation");
        assert_eq!(ttl_ms, 5_000);
        assert!(!revoked.matches(None, None) && !revoked.matches(Some(""), Some(0)));
    }
}
