//! Tracks which messages of an inbox a device has received, and reports the others to the backend. Both are positions in
//! the user's record.
use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use crate::cluster::departures::REJOIN_WINDOW_MS;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::PositionField;

impl OwnedSlot<'_> {
    /// The offset up to which a connection has received a user's inbox; 0 if that is unknown.
    pub(super) fn received_offset(&self, user: &Channel) -> u64 {
        self.offset_in(user, PositionField::inbox())
    }

    /// The offset in the inbox that a field of the record stores; 0 if there is none.
    fn offset_in(&self, user: &Channel, field: PositionField) -> u64 {
        let stored = self.data().and_then(|data| {
            let position = data.user(user)?.position(field)?;
            data.stream(user)?.seen_up_to(position)
        });
        stored.map_or(0, |position| position.offset)
    }

    /// Records that a connection has received a user's inbox up to a position. Returns false if that isn't possible
    /// yet.
    pub(super) fn record_receipt(
        &mut self,
        user: &Channel,
        position: Position,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        if is_disabled(Rule::StoreReceipts) {
            return true;
        }
        let stream = self.data().and_then(|data| data.stream(user));
        let Some(stream) = stream.filter(|_| user.inbox_user().is_some()) else {
            return true;
        };
        let (seen, ttl_ms) = (stream.seen_up_to(position), stream.options().history_ttl_ms);
        let Some(seen) = seen.filter(|it| it.offset > self.received_offset(user)) else {
            return true;
        };
        let can_append = self.state.can_append(cx.node);
        if can_append {
            let change = PositionField::inbox().set(seen, ttl_ms);
            self.propose_user_change(None, user.clone(), ttl_ms, change, cx);
        }
        can_append
    }

    /// How many messages in an inbox no device has received.
    pub(super) fn undelivered_count(&self, user: &Channel) -> u64 {
        let Some(stream) = self.data().and_then(|data| data.stream(user)) else { return 0 };
        stream
            .retained_after(self.received_offset(user))
            .map_or(0, |after| stream.committed().offset - after)
    }

    /// Creates an event for each message that has waited long enough. Returns when the next one is due.
    pub(super) fn report_undelivered(&mut self, cx: &mut SlotContext<'_>) -> Millis {
        let Some(wait_ms) = cx.node.webhook_filter.undelivered_after_ms else {
            return Millis::NEVER;
        };
        // After a failover, receipts may be on their way.
        if self.state.may_miss_data(cx.now) || cx.now.since(self.state.won_at) < REJOIN_WINDOW_MS {
            return cx.now;
        }

        let channels =
            self.data().into_iter().flat_map(|data| data.streams()).map(|(channel, _)| channel);
        let inboxes: Vec<Channel> =
            channels.filter(|it| it.inbox_user().is_some()).cloned().collect();
        inboxes
            .iter()
            .filter_map(|user| self.report_inbox(user, wait_ms, cx))
            .min()
            .unwrap_or(Millis::NEVER)
    }

    /// The same for one inbox; `None` if no message is left to report.
    fn report_inbox(
        &mut self,
        user: &Channel,
        wait_ms: u64,
        cx: &mut SlotContext<'_>,
    ) -> Option<Millis> {
        let mut offset =
            self.received_offset(user).max(self.offset_in(user, PositionField::reported()));
        loop {
            let stream = self.data()?.stream(user)?;
            offset = stream.retained_after(offset)? + 1;
            let (_, entry) = stream.entry(offset)?;

            // Entries store only their expiry.
            let ttl_ms = stream.options().history_ttl_ms;
            let due_at = entry.expires_at + wait_ms - ttl_ms;
            if cx.now < due_at
                || self.data()?.events().is_half_full()
                || !self.state.can_append(cx.node)
            {
                return Some(due_at);
            }

            // Each replica derives the event from this change, so a new owner neither loses it nor makes another.
            let change = PositionField::reported().set(entry.publication.position(), ttl_ms);
            self.propose_user_change(None, user.clone(), ttl_ms, change, cx);
        }
    }
}
