//! Tracks which users of an owned slot are online. Each connection of a user subscribes to the user's inbox, so the
//! owner can tell from the subscribers whether there is one. It writes the status into the user's record. A new owner
//! has the record, and the requesters report their interest again.
use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::UserChange;
use orbweb_users::record::UserRecord;
use orbweb_users::subscribers::Subscribers;

/// The presence tracking of an owned slot.
pub(crate) struct PresenceTracker<'a, 'owned> {
    pub(super) slot: &'a mut OwnedSlot<'owned>,
}

impl<'owned> OwnedSlot<'owned> {
    pub(crate) fn presence(&mut self) -> PresenceTracker<'_, 'owned> {
        PresenceTracker { slot: self }
    }
}

impl PresenceTracker<'_, '_> {
    /// Syncs a user's record with the connections that the owner sees. A user who has connected is online at once. For
    /// a user who has disconnected, the offline timer starts.
    pub(super) fn sync_status(&mut self, user: &Channel, cx: &mut SlotContext<'_>) {
        if !cx.node.app.tracks_presence(user) {
            return;
        }

        let (is_connected, is_online) =
            (self.slot.state.has_subscribers(user), self.is_online(user));
        let timers = &mut self.slot.state.offline_timers;
        if is_online && !is_connected {
            timers.start(self.slot.id, user, cx.now, &mut cx.node.app.pending);
        } else {
            timers.cancel(self.slot.id, user, &mut cx.node.app.pending);
        }

        if is_connected && !is_online {
            self.slot.log_user_change(user, UserChange::Online, cx);
        }
        self.sync_connections(user, cx);
    }

    /// Calls [`Self::sync_status`] for each user whose record doesn't match the connections.
    pub(super) fn sync_all(&mut self, cx: &mut SlotContext<'_>) {
        let subscribed =
            self.slot.state.subscribers.as_deref().into_iter().flat_map(Subscribers::channels);
        let subscribed = subscribed.filter(|user| cx.node.app.tracks_presence(user));
        let joined = subscribed.filter(|user| !self.is_online(user));
        let records = self.slot.data().into_iter().flat_map(|data| data.users());
        let records = records.filter(|(_, record)| record.is_online()).map(|(user, _)| user);
        let left = records.filter(|user| !self.slot.state.has_subscribers(user));
        for user in joined.chain(left).cloned().collect::<Vec<_>>() {
            self.sync_status(&user, cx);
        }
        self.sync_members(cx);
        self.sync_all_connections(cx);
    }

    /// Marks a user offline whose timer has fired. If that isn't possible yet, the timer restarts at `next_start`.
    pub(crate) fn handle_offline_timer(
        &mut self,
        user: &Channel,
        timer_start: Millis,
        next_start: Millis,
        cx: &mut SlotContext<'_>,
    ) {
        let (timers, pending) = (&mut self.slot.state.offline_timers, &mut cx.node.app.pending);
        let Some(since) = timers.restart(self.slot.id, user, timer_start, next_start, pending)
        else {
            return;
        };

        let change = UserChange::Offline { ago_ms: cx.now.since(since) };
        let is_gone = !self.slot.state.has_subscribers(user) && self.is_online(user);
        if is_gone && self.slot.may_miss_replica(cx.now) {
            // A requester may not have reported yet that the user is connected.
            return;
        }
        if !is_gone || self.slot.log_user_change(user, change, cx) {
            self.slot.state.offline_timers.cancel(self.slot.id, user, &mut cx.node.app.pending);
        }
    }

    /// Deletes the subscriptions and attributes of users whose session has expired, and expired revocations and
    /// positions.
    pub(super) fn expire_sessions(&mut self, cx: &mut SlotContext<'_>) {
        // Releases up to 0.6 have stored revocations without announcing when they expire.
        let records = self.slot.data().into_iter().flat_map(|data| data.users());
        let last_expiry = records.filter_map(|(_, record)| record.revocations_expire_at()).max();
        if let Some(expires_at) = last_expiry
            && expires_at > cx.node.tracks_losses_until().unwrap_or_default().max(cx.now)
        {
            self.slot.protocol().track_losses(expires_at.since(cx.now), cx);
        }

        let ttl_ms = cx.node.app.sessions.ttl_ms;
        let records = self.slot.data().into_iter().flat_map(|data| data.users());
        let expired = records.flat_map(|(user, record)| {
            let mut changes = record.expired_revocations(cx.now);
            changes.extend(record.expired_positions(self.slot.epoch, cx.now));
            if !self.slot.state.has_subscribers(user) {
                changes.extend(record.expiry_changes(ttl_ms, cx.now));
            }
            changes.into_iter().map(|change| (user.clone(), change))
        });
        for (user, change) in expired.collect::<Vec<_>>() {
            if !self.slot.log_user_change(&user, change, cx) {
                return;
            }
        }
    }

    pub(super) fn is_online(&self, user: &Channel) -> bool {
        self.slot.data().and_then(|data| data.user(user)).is_some_and(UserRecord::is_online)
    }
}
