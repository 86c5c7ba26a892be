//! `Ownership`: this node's state in all slots, as owner, claimant and replica. It passes each event to the replication
//! protocol, to one slot, or to a procedure that spans several slots. Frames to send go into [`Output`].
//!
//! Each file in `owner` has the methods of one such procedure.
mod busy;
pub mod disk;
mod eviction;
pub mod fanout;
mod frames;
mod inquiries;
mod key_summary;
mod presence;
pub mod replay;
mod requests;
pub mod restore;
mod scan;
mod status;
mod upkeep;
pub mod webhooks;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::mutant::{Rule, is_disabled};
pub use crate::slot::counters::SlotCounters;
use crate::slot::node_state::{NodeState, Shared, SlotState};
use crate::slot::output::Output;
use crate::slot::replica::AnySlot;
use crate::slot::sessions::SessionSettings;
use eviction::Eviction;
pub use frames::LocalInterest;
use orbweb_members::state::ClusterState;
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::ValueSettings;
use orbweb_replication::Replication;
use scan::Scan;
use webhooks::WebhookDispatch;

/// The ownership state machine of one node.
#[derive(Debug)]
pub struct Ownership {
    replication: Replication<Shared>,
    node: NodeState,
    /// This node's `copies` setting. The replication factor in effect is the one in the cluster state.
    configured_replication_factor: u8,
    scan: Scan,
    webhooks: WebhookDispatch,
    eviction: Eviction,
    /// When the connections that couldn't be recorded were last rechecked.
    connections_rechecked_at: Millis,
    /// Whether this node has stopped handling events.
    is_closed: bool,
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
        let shared = Shared { sessions, ..Shared::default() };
        Self {
            replication: Replication::new(slots, seed),
            node: NodeState::new(me, shared.memory.value_settings.replica_wait_ms, shared),
            configured_replication_factor: replication_factor,
            scan: Scan::new(slots),
            webhooks: WebhookDispatch::default(),
            eviction: Eviction::default(),
            connections_rechecked_at: Millis(0),
            is_closed: false,
        }
    }

    /// Applies a new cluster state.
    pub fn set_cluster_state(&mut self, cluster: Arc<ClusterState>, now: Millis, out: &mut Output) {
        for departed in self.node.cluster.live.difference(&cluster.live) {
            self.node.app.pending.requesters.remove(departed);
        }

        let cx = &mut self.node.context(now, out);
        self.replication.set_cluster(cluster, cx);
        for slot in cx.node.app.parked.slots() {
            if !self.replication.slots.get(slot).is_some_and(SlotState::is_claimant) {
                self.replication.resume(slot, cx);
            }
        }

        if is_disabled(Rule::KeepOrphans) {
            for slot in self.replication.slots.iter_mut() {
                if !cx.node.cluster.is_designated_replica(cx.node.me, slot.id) {
                    AnySlot(slot).drop_data(cx.node);
                }
            }
        }
    }

    /// Runs all work that is due at `now`.
    pub fn tick(&mut self, now: Millis, out: &mut Output) {
        self.detect_stall(now);
        self.report_large_writes(now, out);
        self.expire_parked(now, out);
        self.node.app.refusals.expire(now);

        self.replication.tick(&mut self.node.context(now, out));

        self.scan.tick(&mut self.replication.slots, &mut self.node.context(now, out));
        self.remove_due_values(now, out);
        self.give_up_beginnings(now, out);
        self.fire_offline_timers(now, out);
        self.recheck_connections(now, out);
        self.dispatch_webhooks(now, out);
        self.sweep_subscribers(now, out);
        self.measure_memory(now);
        self.evict_for_replicas(now, out);
    }

    /// Sends what was buffered while an event was handled, such as changes for followers. The delivery state machine
    /// calls this after each event.
    pub fn flush(&mut self, now: Millis, out: &mut Output) {
        self.replication.reconcile(&mut self.node.context(now, out));
        self.evict_for_this_node(now, out);
        self.replication.flush(&mut self.node.context(now, out));
    }

    /// Whether the last flush has created more work, so that another one is needed.
    pub fn needs_flush(&self) -> bool {
        self.node.needs_flush()
    }

    fn detect_stall(&mut self, now: Millis) {
        self.replication.detect_stall(now, &mut self.node);
    }

    /// Records that frames of a node have arrived. Call this before handling them.
    #[inline]
    pub fn record_frames(&mut self, from: Incarnation, now: Millis) {
        self.node.departures.record_frames(from, now);
    }

    /// Handles a new link to a node. Frames on the old link are lost.
    pub fn handle_reconnect(&mut self, node: Incarnation, now: Millis, out: &mut Output) {
        self.replication.handle_reconnect(node, &mut self.node.context(now, out));
    }

    /// Whether changes that have waited for snapshots are yet to be applied.
    #[inline]
    pub fn has_catch_ups(&self) -> bool {
        self.replication.has_catch_ups()
    }

    /// Applies one step of those changes for each slot.
    pub fn continue_catch_ups(&mut self, now: Millis, out: &mut Output) {
        self.replication.continue_catch_ups(&mut self.node.context(now, out));
    }

    /// Records that this node is leaving.
    pub fn leave(&mut self) {
        self.replication.leave(&mut self.node);
    }

    /// Forces an unclean failover of all slots that wait for missing replicas, and stops reporting earlier ones.
    pub fn abandon_missing_values(&mut self, now: Millis) {
        self.replication.abandon_missing_data(now, &mut self.node);
    }

    /// Accepts the tokens again that the owned slots refuse because they have lost revocations.
    pub fn abandon_lost_revocations(&mut self) {
        for mut owned in self.replication.slots.all_owned() {
            owned.accept_loss(&mut self.node);
        }
    }

    /// Sets which webhook events the backend subscribes to. Call this before the first cluster state is set.
    pub fn set_webhook_filter(&mut self, filter: EventFilter) {
        self.node.app.webhook_filter = filter;
    }

    /// Sets how many bytes streams, records and waiting operations may use together.
    pub fn set_memory_limit(&mut self, bytes: u64) {
        self.node.app.memory.usage.max_bytes = bytes;
    }

    /// Sets how much memory values may use, and which of them may be evicted.
    pub fn set_value_settings(&mut self, settings: ValueSettings) {
        self.node.replica_wait_ms = settings.replica_wait_ms;
        self.node.app.memory.value_settings = settings;
    }

    /// Sets the headroom of the other nodes that have little or none.
    pub fn set_peer_headroom(&mut self, headroom: BTreeMap<Incarnation, Headroom>) {
        self.node.app.memory.peers = headroom;
    }
}
