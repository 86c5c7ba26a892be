//! The stream positions in a user record: how far the inbox was received, and where each subscription began.
use std::collections::BTreeSet;

use super::UserRecord;
use orbweb_protocol::ids::Position;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{PositionField, UserChange};

/// The server API stores the start of a subscription first, and the subscription within this time or never.
const START_GRACE_MS: u64 = 30_000;

impl UserRecord {
    /// The position in a field, committed or not. Losing an uncommitted one only causes duplicates.
    pub fn position(&self, field: PositionField) -> Option<Position> {
        PositionField::parse(&self.last(&field.into())?.change)
    }

    /// The change to apply in place of a requested one. Subscribing a user again doesn't move the start.
    pub fn keep_start(&self, change: UserChange) -> UserChange {
        let field =
            PositionField::of(&change).filter(|it| self.start_fields().any(|other| other == *it));
        let existing = field.and_then(|field| self.last(&field.into()));
        existing.filter(|it| !it.change.is_tombstone()).map_or(change, |it| it.change.clone())
    }

    /// The TTL of the position that a change stores, if it stores one.
    pub(super) fn position_ttl_ms(&self, change: &UserChange) -> Option<u64> {
        let field = PositionField::of(change)?;
        Some(if field.is_inbox() { self.ttl_ms } else { START_GRACE_MS })
    }

    /// The changes that delete the starts of ended subscriptions, and an inbox position that is older than all
    /// publications in the inbox.
    pub fn expired_positions(&self, now: Millis) -> Vec<UserChange> {
        let stored = self.fields.iter().filter(|state| !state.last.change.is_tombstone());
        let old = stored.filter_map(|state| {
            let ttl_ms = self.position_ttl_ms(&state.last.change)?;
            PositionField::of(&state.last.change).filter(|_| now.since(state.updated_at) >= ttl_ms)
        });
        let mut old: BTreeSet<PositionField> = old.collect();
        if !old.is_empty() {
            for field in self.start_fields() {
                old.remove(&field);
            }
        }
        old.into_iter().map(PositionField::delete).collect()
    }

    /// The fields for the starts of the current subscriptions.
    fn start_fields(&self) -> impl Iterator<Item = PositionField> {
        self.changes().filter_map(|last| match &last.change {
            UserChange::Subscribe(channel) => Some(PositionField::start_of(channel)),
            _ => None,
        })
    }
}
