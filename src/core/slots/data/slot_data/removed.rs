//! Applies the removals of histories to a slot's streams.
use super::SlotData;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::Removal;
use orbweb_protocol::time::Millis;

impl SlotData {
    /// All publications currently in a channel's history, for `Change::Remove`. Some may be uncommitted here even
    /// though a follower has already acknowledged them to their sender. `ttl_ms` is the history's TTL.
    pub fn removable(&self, channel: &Channel, ttl_ms: u64) -> Removal {
        let Some(stream) = self.stream(channel) else { return Removal::default() };
        let ttl_ms = ttl_ms.max(stream.options().history_ttl_ms);
        Removal { last_positions: stream.last_positions_by_epoch(), ttl_ms }
    }

    /// Removes publications on behalf of an operation.
    pub(super) fn remove(
        &mut self,
        channel: &Channel,
        removal: &Removal,
        operation: OperationId,
        now: Millis,
    ) {
        self.invalidate_digest();
        self.applied.record(operation);
        self.record_removal(channel, removal, now);
    }

    /// Records a removal, and drops the publications from the channel's stream.
    pub(super) fn record_removal(&mut self, channel: &Channel, removal: &Removal, now: Millis) {
        if !removal.last_positions.is_empty() {
            self.removed.add(channel, removal, now);
            self.drop_removed(channel, true);
        }
    }

    /// Drops removed publications from a channel's stream. With `keep_uncommitted`, uncommitted ones stay until they
    /// are committed, because their senders are waiting. Detached ones stay until they are attached, since they may be
    /// the predecessors of others.
    pub(super) fn drop_removed(&mut self, channel: &Channel, keep_uncommitted: bool) {
        if !self.removed.is_unallocated() {
            self.removed.apply_to(channel, keep_uncommitted, || self.streams.get_mut(channel));
        }
    }

    /// Drops removed publications from all streams.
    pub(super) fn drop_all_removed(&mut self, keep_uncommitted: bool) {
        if !self.removed.is_unallocated() {
            let channels: Vec<Channel> = self.removed.channels().cloned().collect();
            for channel in &channels {
                self.drop_removed(channel, keep_uncommitted);
            }
        }
    }

    /// Discards removals that are so old that no node still has the publications.
    pub(super) fn expire_removals(&mut self, now: Millis) {
        if self.removed.is_unallocated() {
            return;
        }
        self.drop_all_removed(true);
        if self.removed.expire(now) {
            self.invalidate_digest();
        }
        self.removed.free_if_empty();
    }
}
