//! The stream positions in a user record: how far the inbox was received, and where each subscription began.
use std::collections::BTreeMap;

use super::{FieldState, UserRecord};
use orbweb_protocol::ids::Position;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{PositionField, Stamp, UserChange};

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

    /// The changes that delete the starts of ended subscriptions, and other positions that no subscription has used for
    /// the record's TTL. A start without a subscription stays that long, because the other side of a partition may have
    /// the subscription, and the deletion could win the merge.
    pub fn expired_positions(&self, now: Millis) -> Vec<UserChange> {
        let stored = self.fields.iter().filter(|state| !state.last.change.is_tombstone());
        let mut unused: BTreeMap<PositionField, &FieldState> = stored
            .filter_map(|state| Some((PositionField::of(&state.last.change)?, state)))
            .collect();
        for field in self.start_fields() {
            unused.remove(&field);
        }

        let has_starts = unused.keys().any(|field| !field.is_inbox());
        let ends = if has_starts { self.subscription_ends() } else { BTreeMap::new() };
        unused.retain(|field, state| {
            let has_ended = ends.get(field).is_some_and(|end| state.last.stamp < *end);
            has_ended || now.since(state.updated_at) >= self.ttl_ms
        });
        unused.into_keys().map(PositionField::delete).collect()
    }

    /// When each former subscription has ended, by the field for its start.
    fn subscription_ends(&self) -> BTreeMap<PositionField, Stamp> {
        let ends = self.changes().filter_map(|last| match &last.change {
            UserChange::Unsubscribe(channel) => {
                Some((PositionField::start_of(channel), last.stamp))
            }
            _ => None,
        });
        ends.collect()
    }

    /// The fields for the starts of the current subscriptions.
    fn start_fields(&self) -> impl Iterator<Item = PositionField> {
        self.changes().filter_map(|last| match &last.change {
            UserChange::Subscribe(channel) => Some(PositionField::start_of(channel)),
            _ => None,
        })
    }
}
