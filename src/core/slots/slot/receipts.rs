//! Tracks which messages of an inbox a device has received, and reports the others to the backend. Both are positions in
//! the user's record.
use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use crate::mutant::{Rule, is_disabled};
use orbweb_members::departures::REJOIN_WINDOW_MS;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::Position;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::PositionField;

/// How many messages an inbox keeps beyond its size, until they are received or reported.
const OVERFLOW_MAX: u64 = 1_000;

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
        let Some(seen) =
            stream.seen_up_to(position).filter(|it| it.offset > self.received_offset(user))
        else {
            return true;
        };

        let can_append = self.owner.can_append(cx.node);
        if can_append {
            self.advance(user, PositionField::inbox(), seen, cx);
        }
        can_append
    }

    /// Moves a field of the record forward to a position in the inbox.
    fn advance(
        &mut self,
        user: &Channel,
        field: PositionField,
        position: Position,
        cx: &mut SlotContext<'_>,
    ) {
        let stream = self.data().and_then(|data| data.stream(user)).expect("it has the position");
        let previous = self.offset_in(user, field.clone());

        // The position must outlive the messages that it passes, which may date from a longer `history_ttl`.
        let passed = (previous + 1..=position.offset).rev().map_while(|it| stream.entry(it));
        let ttl_ms = passed
            .map(|(_, entry)| entry.expires_at.since(cx.now))
            .fold(stream.options().history_ttl_ms, u64::max);
        self.propose_user_change(None, user.clone(), ttl_ms, field.set(position, ttl_ms), cx);
    }

    /// The offset up to which all messages of an inbox were received or reported.
    fn settled_offset(&self, user: &Channel) -> u64 {
        self.received_offset(user).max(self.offset_in(user, PositionField::reported()))
    }

    /// The options for a channel's next publication, with which it pushes out no message that may still need its
    /// `undelivered` event. An event at this moment would be wrong for a client that is just receiving a burst.
    pub(super) fn retain_unreported(
        &mut self,
        channel: &Channel,
        options: ChannelOptions,
        cx: &mut SlotContext<'_>,
    ) -> ChannelOptions {
        if cx.node.app.webhook_filter.undelivered_after_ms.is_none()
            || channel.inbox_user().is_none()
        {
            return options;
        }
        let stream = self.data().and_then(|data| data.stream(channel));
        let Some(stream) = stream.filter(|it| it.len() >= options.history_size as usize) else {
            return options;
        };

        let last = stream.position().offset;
        let mut kept = (last - self.settled_offset(channel)).min(stream.len() as u64);
        if kept >= u64::from(options.history_size) + OVERFLOW_MAX
            && let Some((_, oldest)) = stream.entry(last + 1 - kept)
            && oldest.publication.offset <= stream.committed().offset
        {
            self.advance(channel, PositionField::reported(), oldest.publication.position(), cx);
            kept -= 1;
        }
        ChannelOptions { history_size: options.history_size.max(kept as u32 + 1), ..options }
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
        let Some(wait_ms) = cx.node.app.webhook_filter.undelivered_after_ms else {
            return Millis::NEVER;
        };
        // After a failover, receipts may be on their way.
        if self.owner.may_miss_data(cx.now) || cx.now.since(self.owner.won_at()) < REJOIN_WINDOW_MS
        {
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
        let stream = self.data()?.stream(user)?;
        let unsettled =
            stream.retained_after(self.settled_offset(user))? + 1..=stream.committed().offset;
        let entries = unsettled.filter_map(|offset| Some(stream.entry(offset)?.1));

        // Entries store only their expiry, so those from a longer `history_ttl` seem too young. But no message is
        // younger than a later one.
        let mut next_due_at = Millis::NEVER;
        let mut due = Vec::new();
        for entry in entries.rev() {
            let due_at = entry.expires_at + wait_ms - stream.options().history_ttl_ms;
            if due.is_empty() && cx.now < due_at {
                next_due_at = next_due_at.min(due_at);
            } else {
                due.push(entry.publication.position());
            }
        }

        for position in due.into_iter().rev() {
            if self.data()?.events().is_half_full() || !self.owner.can_append(cx.node) {
                return Some(cx.now);
            }
            // Each replica derives the event from this change, so a new owner neither loses it nor makes another.
            self.advance(user, PositionField::reported(), position, cx);
        }
        Some(next_due_at)
    }
}
