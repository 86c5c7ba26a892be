//! The state that all slots of a node share. A slot gets it while it handles an event, and may access nothing else
//! besides its own state.
mod pending;
mod replies;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::counters::Counters;
use crate::disk::Disk;
use crate::lease::NodeLeases;
use crate::log::Entry;
use crate::registry::{LearnedSet, ReplicaSetRegistry, are_still_missing};
use crate::replicated::{MessageOf, Replicated};
use crate::timeouts::STALL_RECOVERY_MS;
use crate::transit::Transit;
use orbweb_members::departures::Departures;
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::Lane;
use orbweb_primitives::ids::{Epoch, Incarnation, NodeId, Slot};
use orbweb_primitives::queue_pool::QueuePool;
use orbweb_primitives::time::Millis;
pub(crate) use pending::OrphanReportTimer;
use pending::PendingWork;
use replies::PendingReplies;

/// Everything that a slot may use while it handles an event.
pub struct Context<'a, A: Replicated> {
    /// The time of the event.
    pub now: Millis,
    /// The state that all slots share.
    pub node: &'a mut Node<A>,
    /// Collects the messages to send.
    pub out: &'a mut A::Output,
}

impl<A: Replicated> Context<'_, A> {
    /// Sends a message to one node.
    pub(crate) fn send(&mut self, to: Incarnation, lane: Lane, message: MessageOf<A>) {
        A::send(self.out, &[to], lane, message);
    }

    /// Sends a message to several nodes. Does nothing if there are none.
    pub(crate) fn send_all(&mut self, to: &[Incarnation], lane: Lane, message: MessageOf<A>) {
        if !to.is_empty() {
            A::send(self.out, to, lane, message);
        }
    }
}

/// The state that all slots of a node share.
#[derive(Debug)]
pub struct Node<A: Replicated> {
    /// This run of the node.
    pub me: Incarnation,
    /// The latest cluster state. Only `Replication::set_cluster` replaces it.
    pub cluster: Arc<ClusterState>,
    /// The nodes that this node saw leave or become unreachable.
    pub departures: Departures,
    /// What waits for the disk.
    pub disk: Disk,
    /// How long a slot waits for its missing replicas before it reports the tracked changes on them as lost.
    pub replica_wait_ms: u64,
    /// The application's own state.
    pub app: A,
    pub(crate) counters: Counters,
    pub(crate) leases: NodeLeases,
    pub(crate) registry: ReplicaSetRegistry,
    pub(crate) transit: Transit,
    pub(crate) pending: PendingWork,
    pub(crate) replies: PendingReplies,
    pub(crate) entry_queues: QueuePool<Entry<A>>,
    pub(crate) slots_with_data: BTreeSet<Slot>,
    /// The slots that need spare replicas, judged by the data on this node.
    pub(crate) large_slots: BTreeSet<Slot>,
    /// Slots after an unclean failover, with the replicas whose data they still lack.
    pub(crate) abandoned: BTreeMap<Slot, Vec<NodeId>>,
    /// Since when this node has seen at least half of the members, if it does.
    pub(crate) has_half_since: Option<Millis>,
    /// When it last gained or lost the quorum, or else got its first cluster state.
    quorum_changed_at: Option<Millis>,
    /// When a stall of this process was last detected.
    pub(crate) stalled_at: Option<Millis>,
}

impl<A: Replicated> Node<A> {
    /// Creates the state of a node that has just started.
    pub fn new(me: Incarnation, replica_wait_ms: u64, app: A) -> Self {
        Self {
            me,
            cluster: Arc::default(),
            departures: Departures::default(),
            disk: Disk::default(),
            replica_wait_ms,
            app,
            counters: Counters::default(),
            leases: NodeLeases::default(),
            registry: ReplicaSetRegistry::default(),
            transit: Transit::default(),
            pending: PendingWork::default(),
            replies: PendingReplies::new(me),
            entry_queues: QueuePool::default(),
            slots_with_data: BTreeSet::new(),
            large_slots: BTreeSet::new(),
            abandoned: BTreeMap::new(),
            has_half_since: None,
            quorum_changed_at: None,
            stalled_at: None,
        }
    }

    /// The context for an event.
    pub fn context<'a>(&'a mut self, now: Millis, out: &'a mut A::Output) -> Context<'a, A> {
        Context { now, node: self, out }
    }

    /// What has happened since the start.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// The slots of which this node has a replica, even an empty one.
    pub fn slots_with_data(&self) -> &BTreeSet<Slot> {
        &self.slots_with_data
    }

    /// The slots that have spare replicas, because they are large.
    pub fn large_slots(&self) -> &BTreeSet<Slot> {
        &self.large_slots
    }

    /// The slots whose logs may retain changes.
    pub fn slots_with_changes(&self) -> impl Iterator<Item = Slot> {
        self.pending.unacked.iter()
    }

    /// Whether a follower of an owned slot has yet to pull a snapshot.
    pub fn awaits_snapshot(&self, slot: Slot) -> bool {
        self.pending.needs_snapshot.contains(&slot)
    }

    /// Whether the last flush has created more work, so that another one is needed.
    pub fn needs_flush(&self) -> bool {
        !self.pending.to_reconcile.is_empty() || !self.pending.unsent.is_empty()
    }

    /// Notifies a node that relies on an earlier epoch of a slot that this node has `promised` a later one.
    pub fn fence(&mut self, node: Incarnation, slot: Slot, promised: Epoch) {
        self.replies.fence(node, slot, promised);
    }

    /// Makes all owners choose replica sets from now on. A cluster without registered data needs none.
    pub fn use_replica_sets(&mut self) {
        self.registry.activate();
    }

    /// If the cluster has ever tracked losses: until when it does.
    pub fn tracks_losses_until(&self) -> Option<Millis> {
        self.registry.tracks_losses().then(|| self.registry.tracks_losses_until())
    }

    /// Whether a slot may be served without registered data that missing nodes have.
    pub fn has_missing_replicas(&self, slot: Slot) -> bool {
        let Some(LearnedSet { set, .. }) = self.registry.get(slot) else { return false };
        let is_missing = |replica: &NodeId| !self.cluster.is_live(replica.incarnation);
        !set.missing.is_empty() || !set.replicas.is_empty() && set.replicas.iter().all(is_missing)
    }

    /// Whether only an absent member may have acknowledged changes that are kept for `ttl_ms`. One disk suffices for an
    /// acknowledgement, so after a power loss the other replicas may lack the last ones.
    pub fn may_have_lost_unsynced(&self, ttl_ms: u64, now: Millis) -> bool {
        let is_recent = self.disk.crash_recovered_at.is_some_and(|at| now.since(at) < ttl_ms);
        is_recent && self.cluster.has_unseen_member
    }

    /// The nodes to which this node replicates a slot that it owns.
    pub fn replication_targets(&self, slot: Slot) -> Vec<Incarnation> {
        match self.large_slots.contains(&slot) {
            true => self.cluster.large_slot_targets(self.me, slot),
            false => self.cluster.replication_targets(self.me, slot),
        }
    }

    /// Whether the ring assigns a slot to this node.
    pub fn is_preferred_owner(&self, slot: Slot) -> bool {
        self.cluster.placement.preferred_owner(slot) == Some(self.me)
    }

    /// The slot's preferred owner, unless it is this node.
    pub fn remote_preferred_owner(&self, slot: Slot) -> Option<Incarnation> {
        self.cluster.placement.preferred_owner(slot).filter(|owner| *owner != self.me)
    }

    /// Replaces the cluster state, and adapts what depends on it alone.
    pub(crate) fn set_cluster(&mut self, cluster: Arc<ClusterState>, now: Millis) {
        self.transit.set_peers(self.me, &cluster);
        self.abandoned.retain(|_, missing| are_still_missing(missing, &cluster));

        // Time in a minority doesn't count as a wait for replicas: while a partition heals, other nodes may return first.
        if cluster.is_minority {
            self.has_half_since = None;
            self.registry.reset_waits();
        } else {
            self.has_half_since.get_or_insert(now);
        }

        if self.quorum_changed_at.is_none() || cluster.has_quorum != self.cluster.has_quorum {
            self.quorum_changed_at = Some(now);
        }
        self.cluster = cluster;
    }

    /// For how long this node has had a quorum, or none.
    pub fn ms_since_quorum_change(&self, now: Millis) -> u64 {
        self.quorum_changed_at.map_or(0, |at| now.since(at))
    }

    /// Whether this process has stalled recently. The messages that it reads may then be stale, and their senders dead.
    pub(crate) fn recently_stalled(&self, now: Millis) -> bool {
        self.stalled_at.is_some_and(|at| now.since(at) < STALL_RECOVERY_MS)
    }

    /// Whether a lease was requested after the last stall, which has ended all earlier ones.
    pub(crate) fn follows_stall(&self, requested_at: Millis) -> bool {
        self.stalled_at.is_none_or(|stalled_at| stalled_at <= requested_at)
    }
}
