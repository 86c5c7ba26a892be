//! The state that all slots of a node share. A slot gets it while it handles an event, and may access nothing else
//! besides its own state.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::counters::SlotCounters;
use super::headroom::SlotMemory;
use super::journal::Journal;
use super::log::UncommittedChange;
use super::node_lease::NodeLeases;
use super::output::Output;
use super::parked::{OwnerRequest, Parked};
use super::pending::PendingWork;
use super::pending_replies::PendingReplies;
use super::presence::SessionSettings;
use super::refusals::RefusedOperations;
use super::registry::{LearnedSet, ReplicaSetRegistry};
use super::transit::Transit;
use super::votes::VoteJournal;
use orbweb_members::departures::Departures;
use orbweb_members::state::ClusterState;
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, NodeId, Slot};
use orbweb_protocol::queue_pool::QueuePool;
use orbweb_protocol::time::Millis;

/// For this long after a stall, the process may still read frames that were sent to it during the stall.
const STALL_RECOVERY_MS: u64 = 1_000;

/// Everything that a slot may use while it handles an event.
pub(crate) struct SlotContext<'a> {
    /// The time of the event.
    pub(crate) now: Millis,
    pub(crate) node: &'a mut NodeState,
    /// Collects the frames to send.
    pub(crate) out: &'a mut Output,
}

/// The state that all slots of a node share.
#[derive(Debug)]
pub(crate) struct NodeState {
    pub(crate) me: Incarnation,
    pub(crate) cluster: Arc<ClusterState>,
    /// The nodes that this node saw leave or become unreachable.
    pub(crate) departures: Departures,
    pub(crate) sessions: SessionSettings,
    /// The webhook events that the backend subscribes to.
    pub(crate) webhook_filter: EventFilter,
    pub(crate) memory: SlotMemory,
    pub(crate) journal: Journal,
    pub(crate) votes: VoteJournal,
    pub(crate) leases: NodeLeases,
    pub(crate) slots_with_data: BTreeSet<Slot>,
    /// The slots that need spare replicas, judged by the values on this node.
    pub(crate) large_slots: BTreeSet<Slot>,
    /// The requests that wait until this node can serve their slot.
    pub(crate) parked: Parked,
    pub(crate) counters: SlotCounters,
    pub(crate) replies: PendingReplies,
    pub(crate) transit: Transit,
    /// Refused operations on values, so that their duplicates are refused, too.
    pub(crate) refusals: RefusedOperations,
    pub(crate) registry: ReplicaSetRegistry,
    /// Slots after an unclean failover, which serve without their latest values, with the replicas that are still
    /// missing.
    pub(crate) abandoned: BTreeMap<Slot, Vec<NodeId>>,
    pub(crate) pending: PendingWork,
    pub(crate) uncommitted_queues: QueuePool<UncommittedChange>,
    /// Since when this node has seen at least half of the members, if it does.
    pub(crate) has_half_since: Option<Millis>,
    /// When a stall of this process was last detected.
    pub(crate) stalled_at: Option<Millis>,
}

impl NodeState {
    /// Creates the state of a node that has just started.
    pub(crate) fn new(me: Incarnation, sessions: SessionSettings) -> Self {
        Self {
            me,
            cluster: Arc::default(),
            departures: Departures::default(),
            sessions,
            webhook_filter: EventFilter::default(),
            memory: SlotMemory::default(),
            journal: Journal::default(),
            votes: VoteJournal::default(),
            leases: NodeLeases::default(),
            slots_with_data: BTreeSet::new(),
            large_slots: BTreeSet::new(),
            parked: Parked::default(),
            counters: SlotCounters::default(),
            replies: PendingReplies::new(me),
            transit: Transit::default(),
            refusals: RefusedOperations::default(),
            registry: ReplicaSetRegistry::default(),
            abandoned: BTreeMap::new(),
            pending: PendingWork::default(),
            uncommitted_queues: QueuePool::default(),
            has_half_since: None,
            stalled_at: None,
        }
    }

    /// The context for the current event.
    pub(crate) fn context<'a>(&'a mut self, now: Millis, out: &'a mut Output) -> SlotContext<'a> {
        SlotContext { now, node: self, out }
    }

    /// Whether a slot may be served without values that missing nodes have.
    pub(crate) fn has_missing_replicas(&self, slot: Slot) -> bool {
        let Some(LearnedSet { set, .. }) = self.registry.get(slot) else { return false };
        let is_missing = |replica: &NodeId| !self.cluster.is_live(replica.incarnation);
        !set.missing.is_empty() || !set.replicas.is_empty() && set.replicas.iter().all(is_missing)
    }

    /// The nodes to which this node replicates a slot that it owns.
    pub(crate) fn replication_targets(&self, slot: Slot) -> Vec<Incarnation> {
        match self.large_slots.contains(&slot) {
            true => self.cluster.large_slot_targets(self.me, slot),
            false => self.cluster.replication_targets(self.me, slot),
        }
    }

    /// Whether this process has stalled recently. The frames that it reads may then be stale, and their senders dead.
    pub(crate) fn recently_stalled(&self, now: Millis) -> bool {
        self.stalled_at.is_some_and(|at| now.since(at) < STALL_RECOVERY_MS)
    }

    /// Removes the parked requests of a slot and returns them in order, to be served.
    pub(crate) fn unpark(&mut self, slot: Slot) -> Vec<OwnerRequest> {
        let mut waiting: Vec<OwnerRequest> = self.parked.take(slot).into();
        waiting
            .retain(|request| !self.departures.departed_since(request.from, request.received_at));
        self.counters.requests_unparked += waiting.len() as u64;
        waiting
    }

    /// Whether the owner tracks presence: always for users, and for channels if the backend subscribes to their events.
    /// `subject` is an inbox, a channel or a presence entry.
    pub(crate) fn tracks_presence(&self, subject: &Channel) -> bool {
        subject.inbox_user().is_some() || self.webhook_filter.includes_subject(subject)
    }

    /// Whether the owner tracks the connections of the user with this inbox.
    pub(crate) fn tracks_connections(&self, subject: &Channel) -> bool {
        self.webhook_filter.connections && subject.inbox_user().is_some()
    }
}
