//! Notes which users of an owned slot are connected. Each connection of a user follows the user's inbox, so the
//! owner sees in the audience whether there is one. It writes this into the user's record. A new owner has
//! the record, and is told the interest again.
use std::collections::btree_map::Entry;

use super::agenda::Agenda;
use super::audience::Audience;
use super::host::SlotContext;
use super::owned::{Owned, OwnedSlot};
use crate::ownership::data::user::UserRecord;
use crate::protocol::channel::Channel;
use crate::protocol::ids::Slot;
use crate::protocol::time::Millis;
use crate::protocol::user::UserChange;

/// When users count as offline, and when their data is deleted. This must be the same on all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sessions {
    /// How long a user may be without a connection before the owner calls the user offline, in milliseconds.
    pub offline_after_ms: u64,
    /// How long subscriptions and attributes outlive the last connection, in milliseconds.
    pub ttl_ms: u64,
}

impl Default for Sessions {
    fn default() -> Self {
        Self { offline_after_ms: 10_000, ttl_ms: 120_000 }
    }
}

/// A user without a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Away {
    since: Millis,
    /// The user is called offline `offline_after_ms` after this time. It is `since` at first, and later if
    /// the slot then takes no change.
    turn: Millis,
}

impl Owned {
    fn leave(&mut self, slot: Slot, user: &Channel, now: Millis, agenda: &mut Agenda) {
        if let Entry::Vacant(entry) = self.away.entry(user.clone()) {
            entry.insert(Away { since: now, turn: now });
            agenda.away.insert((now, slot, user.clone()));
        }
    }

    fn stay(&mut self, slot: Slot, user: &Channel, agenda: &mut Agenda) {
        if let Some(Away { turn, .. }) = self.away.remove(user) {
            agenda.away.remove(&(turn, slot, user.clone()));
        }
    }
}

/// An owned slot, as far as it notes who is there.
pub(crate) struct Attendant<'a, 'owned> {
    pub(super) slot: &'a mut OwnedSlot<'owned>,
}

impl<'owned> OwnedSlot<'owned> {
    pub(crate) fn attendant(&mut self) -> Attendant<'_, 'owned> {
        Attendant { slot: self }
    }
}

impl Attendant<'_, '_> {
    /// Compares a user's record with the connections that the owner sees. A user who has come is online at
    /// once. For one who has gone, the time until offline begins.
    pub(super) fn attend(&mut self, user: &Channel, cx: &mut SlotContext<'_>) {
        if !cx.node.tracks_presence(user) {
            return;
        }
        match (self.slot.notes.wants(user), self.is_online(user)) {
            (false, true) => self.slot.notes.leave(self.slot.id, user, cx.now, &mut cx.node.agenda),
            (true, false) => {
                self.slot.notes.stay(self.slot.id, user, &mut cx.node.agenda);
                self.slot.log_user_change(user, UserChange::Online, cx);
            }
            _ => self.slot.notes.stay(self.slot.id, user, &mut cx.node.agenda),
        }
        self.attend_each(user, cx);
    }

    /// Calls [`Self::attend`] for each user whose record doesn't match the connections.
    pub(super) fn attend_all(&mut self, cx: &mut SlotContext<'_>) {
        let here = self.slot.notes.audience.as_deref().into_iter().flat_map(Audience::channels);
        let here = here.filter(|user| cx.node.tracks_presence(user));
        let came = here.filter(|user| !self.is_online(user));
        let records = self.slot.holding().into_iter().flat_map(|holding| holding.users());
        let records = records.filter(|(_, record)| record.is_online()).map(|(user, _)| user);
        let left = records.filter(|user| !self.slot.notes.wants(user));
        for user in came.chain(left).cloned().collect::<Vec<_>>() {
            self.attend(&user, cx);
        }
        self.attend_seats(cx);
        self.attend_all_each(cx);
    }

    /// The `turn` of a user has come who has been away for long enough: calls the user offline. If that can't be done
    /// now, the user's next turn is at `again`.
    pub(crate) fn take_turn(
        &mut self,
        user: &Channel,
        turn: Millis,
        again: Millis,
        cx: &mut SlotContext<'_>,
    ) {
        let away = self.slot.notes.away.get_mut(user).filter(|away| away.turn == turn);
        let Some(away) = away else { return };
        away.turn = again;
        let change = UserChange::Offline { ago_ms: cx.now.since(away.since) };
        cx.node.agenda.away.insert((again, self.slot.id, user.clone()));
        let gone = !self.slot.notes.wants(user) && self.is_online(user);
        if gone && self.slot.notes.may_miss_a_holder(cx.now) {
            // A gateway may not have told yet that the user is there.
            return;
        }
        if !gone || self.slot.log_user_change(user, change, cx) {
            self.slot.notes.stay(self.slot.id, user, &mut cx.node.agenda);
        }
    }

    /// Deletes the subscriptions and attributes of users who have been away for too long, and revocations whose
    /// time is over.
    pub(super) fn end_sessions(&mut self, cx: &mut SlotContext<'_>) {
        let ttl_ms = cx.node.sessions.ttl_ms;
        let records = self.slot.holding().into_iter().flat_map(|holding| holding.users());
        let ends = records.flat_map(|(user, record)| {
            let mut changes = record.lapsed(cx.now);
            if !self.slot.notes.wants(user) {
                changes.extend(record.end(ttl_ms, cx.now));
            }
            changes.into_iter().map(|change| (user.clone(), change))
        });
        for (user, change) in ends.collect::<Vec<_>>() {
            if !self.slot.log_user_change(&user, change, cx) {
                return;
            }
        }
    }

    pub(super) fn is_online(&self, user: &Channel) -> bool {
        self.slot
            .holding()
            .and_then(|holding| holding.user(user))
            .is_some_and(UserRecord::is_online)
    }
}
