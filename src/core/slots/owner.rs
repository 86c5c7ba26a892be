//! `Ownership`: this node's state in all slots, as owner, claimant and replica. It dispatches each event to one slot,
//! which makes its own decisions, or to a procedure that spans several slots. Frames to send go into [`Output`].
use std::collections::BTreeMap;
use std::sync::Arc;

pub use super::procedures::slots::Roles;
pub use super::slot::counters::SlotCounters;
use crate::data::slot_data::SlotData;
use crate::mutant::{Rule, is_disabled};
use crate::procedures::claim::Claims;
use crate::procedures::eviction::Eviction;
use crate::procedures::handover::Handovers;
use crate::procedures::learner::Learner;
use crate::procedures::leases::Leases;
use crate::procedures::orphans::Orphans;
use crate::procedures::pull::{PartId, PullId, PulledPart, Pulls};
use crate::procedures::registration::Registrations;
use crate::procedures::replication::ReplicationTimers;
use crate::procedures::slots::Slots;
use crate::procedures::snapshot_transfer::PendingSnapshots;
use crate::procedures::webhooks::WebhookDispatch;
use crate::slot::headroom::MemoryUsage;
use crate::slot::node_state::NodeState;
use crate::slot::output::Output;
use crate::slot::owned::OwnerState;
use crate::slot::presence::SessionSettings;
use crate::slot::registry::are_still_missing;
use crate::slot::state::{Role, SlotState};
use orbweb_members::state::ClusterState;
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{AckedOrphan, Lane, PeerFrame, SlotTail};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::ValueSettings;

/// The ownership state machine of one node.
#[derive(Debug)]
pub struct Ownership {
    pub(super) node: NodeState,
    pub(super) slots: Slots,
    /// This node's `copies` setting. The replication factor in effect is the one in the cluster state.
    pub(super) configured_replication_factor: u8,
    pub(super) claims: Claims,
    pub(super) pulls: Pulls,
    pub(super) pending_snapshots: PendingSnapshots,
    pub(super) orphans: Orphans,
    pub(super) handovers: Handovers,
    pub(super) leases: Leases,
    pub(super) registrations: Registrations,
    pub(super) webhooks: WebhookDispatch,
    pub(super) eviction: Eviction,
    pub(crate) learner: Learner,
    replication_timers: ReplicationTimers,
}

impl Ownership {
    /// Creates the state of a node that has just started. `replication_factor` is the configured value, 1 to 5, which
    /// this node only reports. `seed` seeds the backoff jitter.
    pub fn new(
        me: Incarnation,
        slots: u16,
        replication_factor: u8,
        sessions: SessionSettings,
        seed: u64,
    ) -> Self {
        Self {
            node: NodeState::new(me, sessions),
            slots: Slots::new(slots),
            configured_replication_factor: replication_factor,
            claims: Claims::new(seed),
            pulls: Pulls::default(),
            pending_snapshots: PendingSnapshots::default(),
            orphans: Orphans::default(),
            handovers: Handovers::default(),
            leases: Leases::default(),
            registrations: Registrations::default(),
            webhooks: WebhookDispatch::default(),
            eviction: Eviction::default(),
            learner: Learner::default(),
            replication_timers: ReplicationTimers::default(),
        }
    }

    /// Applies a new cluster state: removes dead nodes, claims the slots whose preferred owner is this node, and
    /// assigns new followers.
    pub fn set_cluster_state(&mut self, cluster: Arc<ClusterState>, now: Millis, out: &mut Output) {
        let me = self.node.me;
        let before = self.node.cluster.clone();
        for node in before.live.iter().copied().filter(|node| !cluster.is_live(*node)) {
            self.node.departures.record_departure(node, &before, now);
            self.slots.remove_requester(node, &mut self.node.context(now, out));
        }
        let joined = cluster.live.iter().filter(|node| !before.is_live(**node) && **node != me);
        let joined: Vec<Incarnation> = joined.copied().collect();
        self.node.departures.record_arrivals(&joined, &cluster, now);
        let owned = self.slots.iter().filter(|slot| slot.owner().is_some()).map(|slot| slot.id);
        self.slots.announce(Lane::Data, &joined, owned, false, out);
        self.node.departures.record_replication_factor(before.copies, cluster.copies, now);
        if before.view != cluster.view {
            self.claims.handle_view_change(cluster.view.len(), now);
            self.handovers.view_changed_at = now;
        }
        self.node.transit.set_peers(me, &cluster);
        let has_half = !cluster.is_minority || is_disabled(Rule::ResumeNeedsHalf);
        self.node.has_half_since = has_half.then(|| self.node.has_half_since.unwrap_or(now));
        if !has_half {
            self.node.registry.reset_waits();
        }
        self.node.cluster = cluster;
        let NodeState { cluster, abandoned, .. } = &mut self.node;
        abandoned.retain(|_, missing| are_still_missing(missing, cluster));
        self.update_registrations(&before);
        self.slots.invalidate_roles();
        self.update_claims(now, out);
        let (slots, cluster) = (&self.slots, &self.node.cluster);
        self.claims.handle_cluster_change(now, |slot| cluster.is_live(slots.promised(slot).owner));
        let is_ours =
            |slot| slots.owns(slot) || cluster.placement.preferred_owner(slot) == Some(me);
        self.orphans.retain(|node| cluster.is_live(node), is_ours);
        for state in self.slots.iter_mut() {
            state.reset_replicated_digest();
        }
        self.node.pending.orphan_report.schedule_soon(now);
        self.claim_due_slots(now, out);
        self.slots.all_owned().for_each(|mut slot| slot.assign_followers(now, &mut self.node));
        if is_disabled(Rule::KeepOrphans) {
            for slot in self.slots.iter_mut() {
                if !self.node.cluster.is_designated_replica(me, slot.id) {
                    slot.drop_data(&mut self.node);
                }
            }
        }
        self.check_handovers(now, out);
        self.learner.check_caught_up(&self.node, out);
        for slot in self.node.parked.slots() {
            let role = self.slots.get(slot).map(SlotState::role);
            if !matches!(role, Some(Role::Claimant(_))) {
                self.serve_parked(slot, now, out);
            }
        }
    }

    /// Runs all work that is due at `now`.
    pub fn tick(&mut self, now: Millis, out: &mut Output) {
        self.detect_stall(now);
        self.report_large_writes(now, out);
        self.expire_parked(now, out);
        self.node.refusals.expire(now);
        self.pulls.expire(&self.slots, &mut self.node.transit, now, out);
        self.check_claim_timeouts(now, out);
        self.check_handovers(now, out);
        self.claim_due_slots(now, out);
        let cx = &mut self.node.context(now, out);
        self.replication_timers.tick(&mut self.slots, &self.pulls.served, cx);
        self.continue_catch_ups(now, out);
        self.pull_snapshots(now, out);
        self.check_leases(now, out);
        self.schedule_reconciles(now);
        self.send_batches(now, out);
        self.learner.check_bootstrap(&self.node, now, out);
        self.announce_non_preferred(now, out);
        self.report_orphans(now, out);
        let cx = &mut self.node.context(now, out);
        self.slots.scan(cx);
        self.slots.remove_due_values(cx);
        self.slots.fire_offline_timers(cx);
        self.slots.recheck_connections(cx);
        self.dispatch_webhooks(now, out);
        self.slots.sweep_subscribers(&mut self.node.context(now, out));
        self.slots.measure_memory(now, &mut self.node);
        self.evict_for_replicas(now, out);
    }

    /// Sends what was buffered while an event was handled, such as changes for followers. The delivery state machine
    /// calls this after each event.
    pub fn flush(&mut self, now: Millis, out: &mut Output) {
        self.reconcile_replicas(now, out);
        self.evict_for_this_node(now, out);
        self.slots.send_tails(&mut self.node.context(now, out));
        if !self.node.pending.urgent_snapshots.is_empty() {
            let (urgent, served) =
                (std::mem::take(&mut self.node.pending.urgent_snapshots), &self.pulls.served);
            self.slots.request_snapshots_for(urgent, served, &mut self.node.context(now, out));
        }
        self.send_lease_requests(now, out);
        self.node.replies.flush(out);
        self.node.transit.flush(out);
    }

    /// Whether the last flush has created more work, so that another one is needed.
    pub fn needs_flush(&self) -> bool {
        !self.node.pending.to_reconcile.is_empty() || !self.node.pending.unsent.is_empty()
    }

    /// Handles a frame for an owner, claimant or replica. Returns any other frame unhandled.
    pub fn handle(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
        out: &mut Output,
    ) -> Option<PeerFrame> {
        self.detect_stall(now);
        match frame {
            PeerFrame::Operation(_)
            | PeerFrame::Query { .. }
            | PeerFrame::Unsubscribe { .. }
            | PeerFrame::Interest { .. } => self.handle_request(from, frame, now, out),
            PeerFrame::Inquiry(inquiry) => self.handle_inquiry(from, inquiry, out),
            PeerFrame::Probe { lane, sent_at } => {
                self.node.transit.handle_probe(from, lane, sent_at)
            }
            PeerFrame::ProbeReply { lane, sent_at } => {
                self.node.transit.handle_reply(from, lane, sent_at, now);
            }
            PeerFrame::Digest { slots } => {
                self.slots.compare_interest(from, &slots, &mut self.node.context(now, out));
            }
            PeerFrame::Promise(response) => self.handle_promise(from, response, now, out),
            PeerFrame::Pull { claim, pull, slots } => {
                self.count_pull(from, &slots);
                let cx = &mut self.node.context(now, out);
                self.pulls.served.start(from, PullId { claim, pull }, slots, &self.slots, cx);
            }
            PeerFrame::Pulled { claim, pull, number, snapshots, last } => {
                let part = PulledPart { id: PartId { pull, number }, claim, snapshots, last };
                self.handle_pulled(from, part, now, out);
            }
            PeerFrame::OrphanReport { slots } => self.handle_orphan_report(from, slots, now, out),
            PeerFrame::PulledAck { pull, number } => {
                self.pulls.served.acknowledge(from, PartId { pull, number }, &self.slots, now, out);
            }
            PeerFrame::Replicated { slots } => {
                self.slots.handle_acks(from, slots, &mut self.node.context(now, out));
            }
            PeerFrame::ComparePromises { slots } => self.compare_promises(from, &slots, now, out),
            PeerFrame::Fenced { slots } => self.handle_fenced(&slots, now, out),
            PeerFrame::Follow { slots } => self.handle_follow(from, &slots, now, out),
            PeerFrame::Followed { slots } => {
                self.slots.handle_snapshot_acks(from, &slots, &mut self.node.context(now, out));
            }
            // These are sent only beside a node that is too old, and this node serves in no such cluster.
            PeerFrame::Fanout { .. }
            | PeerFrame::LeaseRequest { .. }
            | PeerFrame::LeaseGrant { .. } => {}
            PeerFrame::NodeLeaseRequest { number, slots } => {
                self.handle_node_lease_request(from, number, &slots, now, out);
            }
            PeerFrame::NodeLeaseGrant { number, generation, rejected } => {
                self.handle_node_lease_grant(from, number, generation, &rejected, now, out);
            }
            PeerFrame::OrphanAck { slots } => {
                for AckedOrphan { slot, digest, is_full_replica } in slots {
                    if let Some(state) =
                        self.slots.get_mut(slot).filter(|it| it.promised().owner == from)
                    {
                        state.record_replicated(digest, is_full_replica, &mut self.node);
                    }
                }
            }
            PeerFrame::Register { number, sets } => {
                self.handle_register(from, number, &sets, now, out)
            }
            PeerFrame::Registered { number, rejected } => {
                self.handle_registered(from, number, &rejected, now, out);
            }
            PeerFrame::Handover { view_hash, held } => {
                self.handle_handover(from, view_hash, held, now, out);
            }
            PeerFrame::CaughtUp => self.learner.record_caught_up(from, &self.node, out),
            other => return Some(other),
        }
        None
    }

    /// Applies changes from an owner. `awaits_position` returns whether this node waits for the owner's response about
    /// a channel's position. If it does for a channel with a new publication, there is no early delivery: the owner
    /// delivers all of the slot's new publications.
    pub fn handle_replicate(
        &mut self,
        owner: Incarnation,
        tails: Vec<SlotTail>,
        awaits_position: impl Fn(Slot, &Channel) -> bool,
        now: Millis,
        out: &mut Output,
    ) {
        self.detect_stall(now);
        debug_assert_ne!(owner, self.node.me, "an owner doesn't follow itself");
        self.node.replies.reserve_acks(owner, tails.len());
        for tail in tails {
            let (slot, epoch) = (tail.slot, Epoch { term: tail.term, owner });
            if let Some(higher) = self.promise_to(slot, epoch, now) {
                self.node.replies.fence(owner, slot, higher);
            } else {
                self.slots[slot].apply_tail(
                    tail,
                    &awaits_position,
                    &mut self.node.context(now, out),
                );
            }
        }
    }

    /// Sets which webhook events the backend subscribes to. Call this before the first cluster state is set.
    pub fn set_webhook_filter(&mut self, filter: EventFilter) {
        self.node.webhook_filter = filter;
    }

    /// Sets how many bytes streams, records and waiting operations may use together.
    pub fn set_memory_limit(&mut self, bytes: u64) {
        self.node.memory.usage.max_bytes = bytes;
    }

    /// Sets how much memory values may use, and which of them may be evicted.
    pub fn set_value_settings(&mut self, settings: ValueSettings) {
        self.node.memory.value_settings = settings;
    }

    /// Sets the headroom of the other nodes that have little or none.
    pub fn set_peer_headroom(&mut self, headroom: BTreeMap<Incarnation, Headroom>) {
        self.node.memory.peers = headroom;
    }
}

// Read-only accessors.
impl Ownership {
    /// The highest epoch that this node has promised for a slot.
    pub fn promised(&self, slot: Slot) -> Epoch {
        self.slots.promised(slot)
    }

    /// Whether this node owns a slot.
    pub fn owns(&self, slot: Slot) -> bool {
        self.slots.owns(slot)
    }

    /// This node's data for a slot, if it has any.
    pub fn slot_data(&self, slot: Slot) -> Option<&SlotData> {
        self.slots.data(slot)
    }

    /// Whether an owned slot may be missing data: it was claimed recently, while a node was unreachable.
    pub fn is_incomplete(&self, slot: Slot, now: Millis) -> bool {
        let owned = self.slots.get(slot).and_then(SlotState::owner);
        owned.is_some_and(|owned: &OwnerState| owned.is_incomplete(now))
    }

    /// Whether members became unreachable recently without a graceful leave.
    pub fn has_missing_members(&self, now: Millis) -> bool {
        self.node.departures.has_recent_failures(now)
    }

    /// Whether this node is about to get slots, and doesn't have replicas of all of them yet.
    pub fn is_catching_up(&self) -> bool {
        self.learner.is_catching_up(&self.node)
    }

    /// The latest cluster state.
    pub fn cluster_state(&self) -> &ClusterState {
        &self.node.cluster
    }

    /// The slots that this node owns, and how many it is claiming.
    pub fn roles(&self) -> Roles {
        let NodeState { me, cluster, .. } = &self.node;
        self.slots.roles(|slot| cluster.placement.preferred_owner(slot) == Some(*me))
    }

    /// The number of requests that are parked (queued) until a claim finishes.
    pub fn parked_len(&self) -> u64 {
        self.node.parked.len() as u64
    }

    /// The number of slots that the periodic scan has yet to visit.
    pub fn active_slots(&self, now: Millis) -> usize {
        self.slots.active(now).count()
    }

    /// The counters of this node's slots since it started.
    pub fn counters(&self) -> SlotCounters {
        let (claims_started, refused_for_memory) =
            (self.claims.started(), self.node.memory.refused());
        SlotCounters { claims_started, refused_for_memory, ..self.node.counters }
    }

    /// The memory usage. The headroom also shows whether the disk has failed.
    pub fn usage(&self) -> MemoryUsage {
        let usage = self.node.memory.usage;
        let is_disk_failing = self.node.journal.unsynced.is_disk_failing();
        MemoryUsage {
            headroom: if is_disk_failing { Headroom::DiskFailed } else { usage.headroom },
            ..usage
        }
    }

    /// Whether the backend gets an event for each connection.
    pub fn reports_connections(&self) -> bool {
        self.node.webhook_filter.connections
    }
}
