//! The timers of sessions: when a user who has lost the last connection counts as offline.
use super::pending::PendingWork;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::small_map::SmallMap;
use orbweb_protocol::time::Millis;

/// When users count as offline, and when their data is deleted. This must be the same on all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionSettings {
    /// How long a user may be without a connection before the owner marks the user offline, in milliseconds.
    pub offline_after_ms: u64,
    /// How long subscriptions and attributes outlive the last connection, in milliseconds.
    pub ttl_ms: u64,
    /// Whether a user's connections get the attributes whenever these change.
    pub pushes_attributes: bool,
}

impl Default for SessionSettings {
    fn default() -> Self {
        Self { offline_after_ms: 10_000, ttl_ms: 120_000, pushes_attributes: false }
    }
}

/// A user without a connection.
#[derive(Clone, Copy, Debug)]
struct DisconnectedUser {
    since: Millis,
    /// The user is marked offline `offline_after_ms` after this time. It starts as `since`, and is postponed if the
    /// slot can't accept the change then.
    timer_start: Millis,
}

/// The users of an owned slot that are online without a connection, by inbox.
#[derive(Debug, Default)]
pub(crate) struct OfflineTimers(SmallMap<Channel, DisconnectedUser>);

impl OfflineTimers {
    /// Starts a user's timer, unless it runs.
    pub(super) fn start(
        &mut self,
        slot: Slot,
        user: &Channel,
        now: Millis,
        pending: &mut PendingWork,
    ) {
        if !self.0.contains_key(user) {
            self.0.insert(user.clone(), DisconnectedUser { since: now, timer_start: now });
            pending.offline_timers.insert((now, slot, user.clone()));
        }
    }

    /// Restarts at `next_start` the timer that has fired, and returns when its user disconnected. `None` if the user has
    /// no timer from `timer_start` any more.
    pub(super) fn restart(
        &mut self,
        slot: Slot,
        user: &Channel,
        timer_start: Millis,
        next_start: Millis,
        pending: &mut PendingWork,
    ) -> Option<Millis> {
        let disconnected = self.0.get_mut(user).filter(|it| it.timer_start == timer_start)?;
        disconnected.timer_start = next_start;
        pending.offline_timers.insert((next_start, slot, user.clone()));
        Some(disconnected.since)
    }

    pub(super) fn cancel(&mut self, slot: Slot, user: &Channel, pending: &mut PendingWork) {
        if let Some(DisconnectedUser { timer_start, .. }) = self.0.remove(user) {
            pending.offline_timers.remove(&(timer_start, slot, user.clone()));
        }
    }
}
