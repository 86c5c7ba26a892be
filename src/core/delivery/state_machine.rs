//! `StateMachine` combines a node's ownership and delivery state machines. The engine and the simulator drive it: events go in,
//! actions come out. It handles frames from this node to itself immediately.
use std::collections::VecDeque;
use std::sync::Arc;

use super::channel_stats::{ChannelStats, PublicationCounter, STATS_BATCH_SIZE};
use super::event::{Action, Event, Request, StateMachineStatus};
use super::fanout::{self, Fanout};
use super::router::{Context, Router};
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::PeerFrame;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{ScriptJob, ScriptResult, ValueKey, ValueSettings, ValueState};
use orbweb_replication::ReplicationReport;
use orbweb_slots::disk::DiskState;
use orbweb_slots::memory::MemoryUsage;
use orbweb_slots::output::Output;
use orbweb_slots::owner::LocalInterest;
use orbweb_slots::owner::Ownership;
use orbweb_slots::sessions::SessionSettings;
use orbweb_slots::validate::check;
use orbweb_values::large_write::LargeWrite;

/// Capacity that the frame buffers keep between events.
const FRAME_BUFFER_CAPACITY: usize = 256;

/// The ownership and delivery state machines of one node.
#[derive(Debug)]
pub struct StateMachine {
    me: Incarnation,
    slots: u16,
    ownership: Ownership,
    router: Router,
    fanout: Fanout,
    leaving: bool,
    /// Since when other nodes have had all slots and data of this leaving node.
    handed_over_at: Option<Millis>,
    /// Whether [`Action::Drained`] was emitted.
    drained: bool,
    /// Counts publications while channel statistics are being collected.
    publication_counter: Option<Box<PublicationCounter>>,
    /// `out` and `loopback` are empty between events. They are kept to reuse their allocations. Each event takes `out`
    /// and puts it back, which for a box moves one word.
    out: Option<Box<Output>>,
    /// Frames from this node to itself.
    loopback: VecDeque<PeerFrame>,
}

/// Settings that are the same on all nodes of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// How many slots the cluster has.
    pub slots: u16,
    /// The replication factor, 1 to 5.
    pub copies: u8,
    /// When users count as offline, and when their records expire.
    pub sessions: SessionSettings,
}

impl StateMachine {
    /// Creates the state machine of a node that has just started. `seed` is its only source of randomness.
    pub fn new(me: Incarnation, settings: Settings, seed: u64) -> Self {
        let Settings { slots, copies, sessions } = settings;
        Self {
            me,
            slots,
            ownership: Ownership::new(me, slots, copies, sessions, seed),
            router: Router::default(),
            fanout: Fanout::new(me, slots),
            leaving: false,
            handed_over_at: None,
            drained: false,
            publication_counter: None,
            out: None,
            loopback: VecDeque::new(),
        }
    }

    /// Handles one event and appends the resulting actions to `actions`, in order.
    pub fn handle(&mut self, event: Event, now: Millis, actions: &mut Vec<Action>) {
        if self.ownership.is_closed() {
            return;
        }
        let (slots, mut out) = (self.slots, self.out.take().unwrap_or_default());
        let is_tick = matches!(event, Event::Tick);
        let may_advance = Fanout::may_advance(&event);
        match event {
            Event::Request(request) => self.handle_request(request, now, &mut out, actions),
            // Frames to this node itself use the loopback queue. So a faulty peer has relayed these.
            Event::Frames { from, .. } if from == self.me => {
                let invalid = "the receiver is named as the sender";
                tracing::debug!(target: "orbweb::delivery::core", ?from, %invalid, "frame.invalid");
            }
            Event::Frames { from, frames } => {
                self.ownership.record_frames(from, now);
                for frame in frames {
                    if let Err(invalid) = check(&frame, self.slots) {
                        tracing::debug!(target: "orbweb::delivery::core", ?from, %invalid, "frame.invalid");
                        continue;
                    }
                    self.handle_frame(from, frame, now, &mut out, actions);
                }
            }
            Event::LinkUp(node) => {
                self.ownership.handle_reconnect(node, now, &mut out);
                let mut context = context(slots, &self.ownership, now, &mut out, actions);
                self.router.reroute(Some(node), &mut context);
                self.fanout.handle_reconnect(node);
            }
            Event::LinkDown(node) => self.router.queries.handle_link_down(node),
            Event::ClusterState(cluster_state) => {
                self.ownership.set_cluster_state(cluster_state, now, &mut out);
                let mut context = context(slots, &self.ownership, now, &mut out, actions);
                self.router.reroute(None, &mut context);
                self.with_fanout(now, &mut out, actions, Fanout::handle_cluster_state);
            }
            Event::WebhooksAcked { slot, number } => {
                self.ownership.handle_webhook_ack(slot, number, now, &mut out)
            }
            Event::ScriptFinished(finished) => {
                let (job, result) = *finished;
                self.ownership.finish_script(&job, result, now, &mut out);
            }
            Event::WritePrepared(prepared) => {
                let (job, write) = *prepared;
                self.ownership.finish_large_write(&job, write, now, &mut out);
            }
            Event::ScriptRunning(job) => self.ownership.continue_script(&job, now, &mut out),
            Event::Withdraw(request, slot) => {
                let mut context = context(slots, &self.ownership, now, &mut out, actions);
                self.router.withdraw(request, slot, &mut context);
            }
            Event::Headroom(headroom) => self.ownership.set_peer_headroom(headroom),
            Event::JournalSynced(number) => self.ownership.handle_synced(number, now, &mut out),
            Event::Leave => {
                self.leaving = true;
                self.ownership.leave();
            }
            Event::AbandonValues => self.ownership.abandon_missing_values(now),
            Event::AbandonRevocations => self.ownership.abandon_lost_revocations(),
            Event::Continue => {
                self.ownership.continue_catch_ups(now, &mut out);
                self.router.continue_search(&mut context(
                    slots,
                    &self.ownership,
                    now,
                    &mut out,
                    actions,
                ));
            }
            Event::Tick => {
                self.ownership.tick(now, &mut out);
                self.router.tick(&mut context(slots, &self.ownership, now, &mut out, actions));
                self.with_fanout(now, &mut out, actions, Fanout::tick);
            }
        }
        loop {
            self.flush(&mut out, now, actions);
            if may_advance || self.fanout.has_due_keys(&self.ownership) {
                self.with_fanout(now, &mut out, actions, Fanout::advance);
            }
            self.ownership.flush(now, &mut out);
            if out.frames.is_empty()
                && !self.ownership.needs_flush()
                && !self.fanout.has_due_keys(&self.ownership)
            {
                break;
            }
        }
        out.frames.shrink_to(FRAME_BUFFER_CAPACITY);
        self.loopback.shrink_to(FRAME_BUFFER_CAPACITY);
        self.out = Some(out);
        if self.ownership.needs_disk_write() {
            actions.push(Action::SyncJournal);
        }
        if is_tick {
            self.check_drained(now, actions);
        }
    }

    /// Handles a request as part of a batch; another event must follow immediately. Buffered output, such as changes
    /// for followers, is sent with that event, so one frame serves many requests.
    pub fn handle_batched(&mut self, request: Request, now: Millis, actions: &mut Vec<Action>) {
        if self.ownership.is_closed() {
            return;
        }
        let mut out = self.out.take().unwrap_or_default();
        self.handle_request(request, now, &mut out, actions);
        self.flush(&mut out, now, actions);
        self.out = Some(out);
    }

    /// Call this before [`Event::ScriptFinished`]. If that event could take long, returns the work that another thread must
    /// do for [`Event::WritePrepared`] instead.
    pub fn start_large_write(
        &mut self,
        job: &ScriptJob,
        result: &ScriptResult,
        now: Millis,
    ) -> Option<LargeWrite> {
        self.ownership.start_large_write(job, result, now)
    }

    /// Reads a key locally. Returns `None` if the read would need another node or would have to wait.
    pub fn try_read_value(&self, key: &ValueKey, now: Millis) -> Option<ValueState> {
        self.ownership.try_read_value(key.slot(self.slots), key, now)
    }

    /// Reads a key for a script that this node runs as the owner of its slot.
    pub fn value_for_script(&self, key: &ValueKey, now: Millis) -> ValueState {
        self.ownership.value_for_script(key.slot(self.slots), key, now)
    }

    fn handle_request(
        &mut self,
        request: Request,
        now: Millis,
        out: &mut Output,
        actions: &mut Vec<Action>,
    ) {
        let unhandled =
            self.with_fanout(now, out, actions, |fanout, cx| fanout.handle_request(request, cx));
        if let Some(request) = unhandled {
            let mut context = context(self.slots, &self.ownership, now, out, actions);
            self.router.handle_request(request, &mut context);
        }
    }

    fn with_fanout<T>(
        &mut self,
        now: Millis,
        out: &mut Output,
        actions: &mut Vec<Action>,
        call: impl FnOnce(&mut Fanout, &mut fanout::Context<'_>) -> T,
    ) -> T {
        let Self { ownership, router, fanout, publication_counter, .. } = self;
        let counter = publication_counter.as_deref_mut();
        call(fanout, &mut fanout::Context { ownership, router, counter, now, out, actions })
    }

    fn handle_frame(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
        out: &mut Output,
        actions: &mut Vec<Action>,
    ) {
        if let Some(counter) = &mut self.publication_counter {
            counter.record(&frame);
        }
        let frame = match frame {
            PeerFrame::Prepare { ref slots, .. } => {
                let interests = self.router.interests();
                let version = self.ownership.cluster_state().protocol_version;
                let with_times = version >= orbweb_protocol::user::PROTOCOL_OF_PARTIAL_RECORDS;
                let interest = |slot: Slot| interests.for_slot(slot, with_times);
                let local_interest =
                    LocalInterest { interest, has_waiters: self.router.awaits_owner(slots) };
                return self.ownership.handle_prepare(from, frame, local_interest, now, out);
            }
            PeerFrame::Replicate { tails } => {
                let interests = self.router.interests();
                let awaits_position =
                    |slot: Slot, channel: &Channel| interests.awaits_position(slot, channel);
                return self.ownership.handle_replicate(from, tails, awaits_position, now, out);
            }
            PeerFrame::Owned { ref slots, .. } => {
                let slots = slots.clone();
                self.ownership.handle(from, frame, now, out);
                let mut context = context(self.slots, &self.ownership, now, out, actions);
                return self.router.handle_owned(from, &slots, &mut context);
            }
            PeerFrame::Reliable(packet) => {
                // Its publications must follow the responses and join events of earlier frames.
                self.flush(out, now, actions);
                return self.with_fanout(now, out, actions, |fanout, cx| {
                    fanout.handle_packet(from, packet, cx)
                });
            }
            frame => frame,
        };
        let Some(frame) = self.ownership.handle(from, frame, now, out) else { return };
        // All other frames are for the router: each frame has exactly one handler.
        let mut context = context(self.slots, &self.ownership, now, out, actions);
        let unhandled = self.router.handle(from, frame, &mut context);
        let is_expected = unhandled.as_ref().is_none_or(PeerFrame::is_for_io_layer);
        debug_assert!(is_expected, "no handler for {unhandled:?}");
    }

    /// Turns frames for other nodes into actions, and handles frames for this node in order.
    fn flush(&mut self, out: &mut Output, now: Millis, actions: &mut Vec<Action>) {
        loop {
            if std::mem::take(&mut out.caught_up) {
                actions.push(Action::CaughtUp);
            }
            if !out.claim_events.is_empty() {
                actions.extend(out.claim_events.drain(..).map(Action::LogClaim));
            }
            if !out.webhook_batches.is_empty() {
                actions.extend(out.webhook_batches.drain(..).map(Action::DispatchWebhooks));
            }
            if !out.scripts.is_empty() {
                actions.extend(out.scripts.drain(..).map(Action::RunScript));
            }
            if !out.expired_keys.is_empty() {
                actions.push(Action::KeysExpired(std::mem::take(&mut out.expired_keys)));
            }
            if out.frames.is_empty() && self.loopback.is_empty() {
                return;
            }

            for mut outgoing in out.frames.drain(..) {
                let len = outgoing.to.len();
                outgoing.to.retain(|node| *node != self.me);
                let to_me = outgoing.to.len() < len;
                if !outgoing.to.is_empty() {
                    if to_me {
                        self.loopback.push_back(outgoing.frame.clone());
                    }
                    actions.push(Action::Send(outgoing));
                } else if to_me {
                    self.loopback.push_back(outgoing.frame);
                }
            }
            let Some(frame) = self.loopback.pop_front() else { return };
            self.handle_frame(self.me, frame, now, out, actions);
        }
    }

    /// A leaving node is drained when it has handed over its slots, and has answered the requests that it had then. Its
    /// clients are still connected, and under load some of their later requests always wait for a disk.
    fn check_drained(&mut self, now: Millis, actions: &mut Vec<Action>) {
        if !self.leaving || self.drained {
            return;
        }
        let cluster_state = self.ownership.cluster_state();
        // With no other member up or joining, there is no node to hand over to. But members that became unreachable
        // recently may only be stalled, or this node was stalled itself.
        let members_may_return = self.ownership.has_missing_members(now);
        let mut members = cluster_state.view.storing().chain(&cluster_state.joining);
        let has_peers =
            members_may_return || members.any(|member| member.id.incarnation != self.me);
        let roles = self.ownership.roles();
        let handed_over = roles.owned + roles.claiming == 0 && self.ownership.is_handoff_complete();
        self.handed_over_at = handed_over.then(|| self.handed_over_at.unwrap_or(now));

        let has_finished = self.handed_over_at.is_some_and(|at| self.router.has_finished(at))
            && self.fanout.is_idle()
            && !self.ownership.has_unsynced_results();
        if !has_peers || has_finished {
            self.drained = true;
            actions.push(Action::Drained);
        }
    }

    /// Returns the current status.
    pub fn status(&self) -> StateMachineStatus {
        self.status_with_report(self.ownership.replication_report())
    }

    /// Returns the current status. Unlike [`Self::status`], it visits no slots while the cluster is stable.
    pub fn update_status(&self, previous: &StateMachineStatus) -> StateMachineStatus {
        // The roles are counted anew after each promise, and for each cluster state.
        if !Arc::ptr_eq(&previous.owned_ranges, &self.ownership.roles().ranges) {
            return self.status();
        }
        self.status_with_report(self.ownership.update_replication_report(&previous.replication))
    }

    fn status_with_report(&self, report: ReplicationReport) -> StateMachineStatus {
        let roles = self.ownership.roles();
        let (parked, usage) = (self.ownership.parked_len(), self.ownership.usage());
        StateMachineStatus {
            view_hash: self.ownership.cluster_state().view.hash(),
            slots_owned: roles.owned,
            owned_ranges: roles.ranges,
            slots_claiming: roles.claiming,
            is_catching_up: self.ownership.is_catching_up(),
            streams: usage.streams,
            pending: (self.router.operations.len() + self.router.queries.len()) as u64,
            parked,
            channels: self.router.interests().channels(),
            replication: report,
            missing_values: self.ownership.missing_values(),
            stored_bytes: usage.breakdown,
            value_counts: usage.value_counts,
            values_max_bytes: usage.values_max_bytes,
            largest_database: (usage.largest_database)
                .map(|(database, bytes)| (database, bytes * 100 / usage.values_max_bytes.max(1))),
            publications_dropped: self.fanout.dropped(),
            counters: self.ownership.counters(),
        }
    }

    /// Whether a channel search or the catch-up of a replica is in progress. [`Event::Continue`] and ticks advance them.
    #[inline]
    pub fn has_background_work(&self) -> bool {
        (!self.router.searches.is_empty() || self.ownership.has_catch_ups())
            && !self.ownership.is_closed()
    }

    /// Adds the largest channels of a batch of slots to `stats`, starting at slot `from`. Returns the slot at which to
    /// continue, so that other work can run between batches.
    pub fn collect_channel_stats(&self, from: Slot, stats: &mut ChannelStats) -> Option<Slot> {
        let mut scanned = 0;
        for slot in (from.0..self.slots).map(Slot) {
            if scanned >= STATS_BATCH_SIZE {
                return Some(slot);
            }
            scanned += 1 + self.router.interests().collect_stats(slot, &mut stats.by_subscribers);
            if let Some(slot_data) =
                self.ownership.slot_data(slot).filter(|_| self.ownership.owns(slot))
            {
                scanned += slot_data.stream_count();
                for (channel, stream) in
                    slot_data.streams().filter(|(_, stream)| !stream.is_empty())
                {
                    let publications = stream.len() as u64;
                    stats.by_history_bytes.record(stream.bytes() as u64, channel, publications);
                }
            }
        }
        None
    }

    /// Starts or stops counting publications per channel. Returns the counts so far.
    pub fn count_publications(&mut self, enabled: bool) -> Option<PublicationCounter> {
        let counted = self.publication_counter.take();
        self.publication_counter = enabled.then(Box::default);
        counted.map(|counter| *counter)
    }

    /// Sets the memory limit, in bytes, for all data that the state machine must retain.
    pub fn set_memory_limit(&mut self, bytes: u64) {
        self.ownership.set_memory_limit(bytes);
        self.router.set_memory_limit(bytes);
        self.fanout.set_memory_limit(bytes);
    }

    /// Sets how much memory values may use, and which of them may be evicted.
    pub fn set_value_settings(&mut self, settings: ValueSettings) {
        self.ownership.set_value_settings(settings);
    }

    /// The memory used by streams, records, member lists, and operations of local clients that wait for owners.
    pub fn usage(&self) -> MemoryUsage {
        let mut usage = self.ownership.usage();
        usage.queued_bytes += (self.router.operations.bytes() + self.fanout.bytes()) as u64;
        let member_bytes = self.router.interests().member_bytes() as u64;
        usage.stored_bytes += member_bytes;
        usage.breakdown.presence += member_bytes;
        usage
    }

    /// Sets the number of gateway shards. Their ids start at 0.
    pub fn set_shards(&mut self, shards: u16) {
        self.router.control.shards = shards;
    }

    /// Sets which webhook events the backend subscribes to. Call this before the first cluster state arrives.
    pub fn set_webhook_filter(&mut self, filter: EventFilter) {
        self.ownership.set_webhook_filter(filter);
    }

    /// Read access to the slots, for reads that bypass the router and for checkers.
    pub fn ownership(&self) -> &Ownership {
        &self.ownership
    }

    /// The persistence interface, through which the disk writer gets this node's data.
    pub fn disk(&mut self) -> DiskState<'_> {
        self.ownership.disk()
    }
}

fn context<'a>(
    slots: u16,
    ownership: &'a Ownership,
    now: Millis,
    out: &'a mut Output,
    actions: &'a mut Vec<Action>,
) -> Context<'a> {
    Context { slots, ownership, now, out, actions }
}

#[cfg(test)]
mod tests;
