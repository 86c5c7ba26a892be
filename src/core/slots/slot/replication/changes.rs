//! Writes the replication log of an owned slot: opens it when the slot is won, and appends each change.
use crate::data::slot_data::NewPublication;
use crate::slot::log::{Log, UncommittedChange, Waiters};
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Position, StreamEpoch};
use orbweb_protocol::message::PROTOCOL_OF_LOST_POSITIONS;
use orbweb_protocol::peer::{Change, ForkGap};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;

impl OwnedSlot<'_> {
    /// Appends a publication to its stream. It is delivered when it is committed.
    pub(in crate::slot) fn propose_publication(
        &mut self,
        new: NewPublication,
        cx: &mut SlotContext<'_>,
    ) -> &mut Waiters {
        let stamp = self.next_stamp();
        let change = self.open_data(cx.node).next_publication(new, stamp);
        self.propose(change, cx)
    }

    /// Adds gaps to a stream on all replicas. While nodes of release 0.6 run, only snapshots carry gaps.
    pub(in crate::slot) fn propose_gaps(
        &mut self,
        channel: &Channel,
        gaps: Vec<ForkGap>,
        epoch: Option<StreamEpoch>,
        cx: &mut SlotContext<'_>,
    ) {
        if let Some(stream) = self.data().and_then(|data| data.stream(channel))
            && !gaps.is_empty()
            && cx.node.cluster.protocol_version >= PROTOCOL_OF_LOST_POSITIONS
        {
            let position = stream.position();
            self.propose(Change::Gaps { channel: channel.clone(), position, gaps, epoch }, cx);
        }
    }

    /// Logs a change that the data has already, journals it, and schedules its replication.
    pub(in crate::slot) fn append_to_log(
        &mut self,
        change: Change,
        cx: &mut SlotContext<'_>,
    ) -> &mut Waiters {
        let (slot, epoch, committed) = (self.id, self.epoch, self.log_or_open(cx).committed());
        let logged = self.push_to_log(change, cx);
        let stamp = Stamp { epoch, index: logged.index };
        cx.node.journal.append_change(slot, stamp, committed, &logged.change);
        &mut logged.waiters
    }

    /// Logs a change and schedules its replication, but doesn't journal it.
    pub(in crate::slot) fn push_to_log(
        &mut self,
        change: Change,
        cx: &mut SlotContext<'_>,
    ) -> &mut UncommittedChange {
        debug_assert_eq!(self.epoch.owner, cx.node.me, "the owner of {:?}", self.id);
        cx.node.pending.unsent.insert(self.id);
        cx.node.pending.unacked.insert(self.id);
        let log = self.log_or_open(cx);
        cx.node.uncommitted_queues.provide(&mut log.uncommitted);
        log.push(change)
    }

    /// Returns the log. Opens it first if the slot never had data.
    pub(crate) fn log_or_open(&mut self, cx: &mut SlotContext<'_>) -> &mut Log {
        match self.state.log {
            Some(ref mut log) => log,
            None => self.open_log(true, cx.now, cx.node),
        }
    }

    /// Opens the log. `started_empty`: the slot never had data.
    pub(crate) fn open_log(
        &mut self,
        started_empty: bool,
        now: Millis,
        node: &mut NodeState,
    ) -> &mut Log {
        debug_assert!(self.data().is_some(), "logs are only looked up in slots with data");
        debug_assert!(self.state.log.is_none(), "{:?} has a log", self.id);
        let unsynced = &mut node.journal.unsynced;
        let log = self.state.log.insert(Box::new(Log::new(started_empty, unsynced.is_enabled())));
        unsynced.add(self.id);
        log.assign_followers(self.id, now, node);
        log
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
        let data = self.open_data(cx.node);
        let stream = data.stream(channel).expect("only a stored publication is logged again");
        let (previous, entry) = stream.entry(position.offset).expect("the stream has the position");
        debug_assert_eq!(entry.publication.position(), position, "in {channel}");
        let key = data.idempotency_keys().find(entry.operation).cloned();
        let event = data.events().publication_stamp(channel, position).map(Box::new);
        let (options, previous, entry) =
            (stream.options(), Some(previous), entry.to_snapshot(cx.now));
        let channel = channel.clone();
        self.append_to_log(Change::Publish { channel, options, previous, entry, key, event }, cx);
    }

    /// Handles data that was added outside the log. The followers then need new snapshots.
    pub(crate) fn handle_merged_data(&mut self, cx: &mut SlotContext<'_>) {
        if let Some(script) = &mut self.state.script {
            script.invalidate();
        }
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
