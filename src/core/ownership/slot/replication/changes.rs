//! Writes the replication log of an owned slot: opens it when the slot is won, and appends each change.
use crate::slot::log::{ChangeTarget, Log};
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::Change;
use orbweb_protocol::time::Millis;

impl OwnedSlot<'_> {
    /// Applies the next change to the data, and logs it. `target` is what becomes visible when the change is committed.
    /// Returns its index.
    pub(crate) fn apply_change(
        &mut self,
        change: Change,
        target: Option<ChangeTarget>,
        cx: &mut SlotContext<'_>,
    ) -> u64 {
        let (_, index) = self.next_index();
        self.update_data(cx.node, |data| data.apply(&change, cx.now));
        self.log_change(index, change, target, cx);
        index
    }

    /// Logs the next change. `target` is what becomes visible when the change is committed. The caller must already
    /// have applied the change, under the index that [`OwnedSlot::next_index`] returned.
    pub(crate) fn log_change(
        &mut self,
        index: u64,
        change: Change,
        target: Option<ChangeTarget>,
        cx: &mut SlotContext<'_>,
    ) {
        let (slot, epoch) = (self.id, self.epoch);
        let Some(log) = self.log_or_open(cx) else { return };
        cx.node.uncommitted_queues.provide(&mut log.uncommitted);
        let (change, committed) = (log.push(index, change, target), log.committed());
        cx.node.journal.append_change(slot, (epoch, index), committed, &change);
        cx.node.pending.unsent.insert(slot);
        cx.node.pending.unacked.insert(slot);
    }

    /// Registers an operation that gets its result when the last change is committed.
    pub(crate) fn add_waiter_to_last(&mut self, operation: OperationId) {
        self.log_mut().into_iter().for_each(|log| log.add_waiter_to_last(operation));
    }

    /// Returns the log. Opens it first if the slot never had data.
    pub(crate) fn log_or_open(&mut self, cx: &mut SlotContext<'_>) -> Option<&mut Log> {
        if self.state.log.is_none() {
            self.open_log(true, cx.now, cx.node);
        }
        self.log_mut()
    }

    /// Opens the log. `started_empty`: the slot never had data.
    pub(crate) fn open_log(&mut self, started_empty: bool, now: Millis, node: &mut NodeState) {
        debug_assert!(self.data().is_some(), "logs are only looked up in slots with data");
        let unsynced = &mut node.journal.unsynced;
        self.state.log = Some(Box::new(Log::new(started_empty, unsynced.is_enabled())));
        unsynced.add(self.id);
        self.assign_followers(now, node);
    }

    /// Logs all data that isn't known to be committed, as if it were new.
    pub(crate) fn relog_uncommitted(&mut self, cx: &mut SlotContext<'_>) {
        let streams = self.data().into_iter().flat_map(|data| data.streams());
        let publications = streams.flat_map(|(channel, stream)| {
            let entries = stream.uncommitted();
            entries.map(move |entry| (channel.clone(), entry.publication.position()))
        });
        for (channel, position) in publications.collect::<Vec<_>>() {
            self.relog_publication(&channel, position, cx);
        }
        let records = self.data().into_iter().flat_map(|data| data.users());
        let changes = records.flat_map(|(user, record)| {
            record.uncommitted().map(move |stamped| (user.clone(), stamped.clone()))
        });
        for (user, stamped) in changes.collect::<Vec<_>>() {
            self.relog_user_change(&user, stamped, cx);
        }
    }

    /// Logs a publication again under its existing position, unless it is already in the log and uncommitted.
    pub(crate) fn relog_publication(
        &mut self,
        channel: &Channel,
        position: Position,
        cx: &mut SlotContext<'_>,
    ) {
        if self.state.find_uncommitted(position).is_some() {
            return;
        }
        let Some(data) = self.data() else { return };
        let Some(stream) = data.stream(channel) else { return };
        let Some((previous, entry)) = stream.entry(position.offset) else { return };
        let key = data.idempotency_keys().find(entry.operation).cloned();
        let event = data.events().publication_stamp(channel, position).map(Box::new);
        let (options, previous, entry) =
            (stream.options(), Some(previous), entry.to_snapshot(cx.now));
        let (_, index) = self.next_index();
        let target = Some(ChangeTarget::Stream(channel.clone(), position));
        let channel = channel.clone();
        let change = Change::Publish { channel, options, previous, entry, key, event };
        self.log_change(index, change, target, cx);
    }

    /// Handles data that was added outside the log. The followers then need new snapshots.
    pub(crate) fn handle_merged_data(&mut self, cx: &mut SlotContext<'_>) {
        self.state.script.iter_mut().for_each(|script| script.invalidate());
        if let Some(log) = self.state.log.as_deref_mut() {
            log.invalidate_snapshots();
            cx.node.journal.unsynced.invalidate_in_flight(self.id);
        } else if self.data().is_some_and(|data| !data.is_empty()) {
            self.open_log(false, cx.now, cx.node);
        }
        self.relog_uncommitted(cx);
        cx.node.pending.needs_snapshot.insert(self.id);
        cx.node.pending.to_reconcile.insert(self.id);
        self.reappend_detached(cx);
        self.schedule_events(cx.node);
    }
}
