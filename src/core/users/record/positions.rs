//! The stream positions in a user record: how far the inbox was received, and where each subscription began.
use std::collections::BTreeMap;

use super::{FieldState, UserRecord};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::{Epoch, Position};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::{PositionField, UserChange};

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

    /// The changes with which the owner of this epoch deletes the positions that no subscription uses.
    ///
    /// The other side of a partition may have the subscription, and a deletion could win the merge. So a position stays
    /// for the record's TTL. Only the owner that has ended a subscription deletes its start at once: both changes then
    /// have the same epoch, so they win or lose a merge together.
    pub fn expired_positions(&self, epoch: Epoch, now: Millis) -> Vec<UserChange> {
        let stored = self.fields.iter().filter(|state| !state.last.change.is_tombstone());
        let mut unused: BTreeMap<PositionField, &FieldState> = stored
            .filter_map(|state| Some((PositionField::of(&state.last.change)?, state)))
            .collect();
        if unused.is_empty() {
            return Vec::new();
        }
        for field in self.start_fields() {
            unused.remove(&field);
        }

        let has_starts = unused.keys().any(|field| !field.is_inbox());
        let ends = if has_starts { self.subscription_ends() } else { BTreeMap::new() };
        let is_old = |state: &FieldState| now.since(state.updated_at) >= self.ttl_ms;
        let is_own = |end: &FieldState| {
            end.last.stamp.epoch == epoch || is_disabled(Rule::StartOutlastsFailover)
        };
        unused.retain(|field, position| match ends.get(field) {
            Some(end) if position.last.stamp < end.last.stamp => is_own(end) || is_old(end),
            _ => is_old(position),
        });
        unused.into_keys().map(PositionField::delete).collect()
    }

    /// The end of each former subscription, by the field for its start.
    fn subscription_ends(&self) -> BTreeMap<PositionField, &FieldState> {
        let ends = self.fields.iter().filter_map(|state| match &state.last.change {
            UserChange::Unsubscribe(channel) => Some((PositionField::start_of(channel), state)),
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
