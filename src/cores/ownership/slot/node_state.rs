//! The node, as its slots see it. A slot gets this while it handles an event. Beside its own state, it may read and
//! change nothing else.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::ownership::cluster::departures::Departures;
use crate::ownership::cluster::state::ClusterState;
use crate::ownership::slot::counters::SlotCounters;
use crate::ownership::slot::headroom::SlotMemory;
use crate::ownership::slot::journal::Journal;
use crate::ownership::slot::output::Output;
use crate::ownership::slot::parked::{OwnerRequest, Parked};
use crate::ownership::slot::pending::PendingWork;
use crate::ownership::slot::pending_replies::PendingReplies;
use crate::ownership::slot::presence::SessionTimeouts;
use crate::ownership::slot::refusals::Refusals;
use crate::ownership::slot::registry::ReplicaSetRegistry;
use crate::protocol::backend::EventFilter;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Incarnation, NodeId, Slot};
use crate::protocol::time::Millis;

/// For this long after it was held up, this process may still read frames that were sent to it during that
/// time.
const STALL_RECOVERY_MS: u64 = 1_000;

/// Everything that a slot may use while it handles an event.
pub(crate) struct SlotContext<'a> {
    /// When the event came.
    pub(crate) now: Millis,
    pub(crate) node: &'a mut NodeState,
    /// Takes the frames to send.
    pub(crate) out: &'a mut Output,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct NodeState {
    pub(crate) me: Incarnation,
    pub(crate) cluster: Arc<ClusterState>,
    pub(crate) departures: Departures,
    pub(crate) sessions: SessionTimeouts,
    /// The events that the operator's backend wants.
    pub(crate) webhook_filter: EventFilter,
    pub(crate) memory: SlotMemory,
    pub(crate) journal: Journal,
    /// The slots of which this node has data.
    pub(crate) slots_with_data: BTreeSet<Slot>,
    pub(crate) parked: Parked,
    pub(crate) counters: SlotCounters,
    pub(crate) replies: PendingReplies,
    pub(crate) refusals: Refusals,
    pub(crate) registry: ReplicaSetRegistry,
    /// Slots that have gone on without their latest values, with the replicas that are still missing.
    pub(crate) abandoned: BTreeMap<Slot, Vec<NodeId>>,
    pub(crate) pending: PendingWork,
    /// When this process was found to have been held up last.
    pub(crate) stalled_at: Option<Millis>,
}

impl NodeState {
    /// A node that has just started.
    pub(crate) fn new(me: Incarnation, sessions: SessionTimeouts) -> Self {
        Self {
            me,
            cluster: Arc::default(),
            departures: Departures::default(),
            sessions,
            webhook_filter: EventFilter::default(),
            memory: SlotMemory::default(),
            journal: Journal::default(),
            slots_with_data: BTreeSet::new(),
            parked: Parked::default(),
            counters: SlotCounters::default(),
            replies: PendingReplies::new(me),
            refusals: Refusals::default(),
            registry: ReplicaSetRegistry::default(),
            abandoned: BTreeMap::new(),
            pending: PendingWork::default(),
            stalled_at: None,
        }
    }

    /// Everything that slots may use for the event that is handled now.
    pub(crate) fn context<'a>(&'a mut self, now: Millis, out: &'a mut Output) -> SlotContext<'a> {
        SlotContext { now, node: self, out }
    }

    /// Whether this process was held up a moment ago. The frames that it reads may then be old, and their
    /// senders dead.
    pub(crate) fn recently_stalled(&self, now: Millis) -> bool {
        self.stalled_at.is_some_and(|at| now.since(at) < STALL_RECOVERY_MS)
    }

    /// Takes out the requests that wait for a slot, in order, to serve them now.
    pub(crate) fn unpark(&mut self, slot: Slot) -> Vec<OwnerRequest> {
        let mut waiting: Vec<OwnerRequest> = self.parked.take(slot).into();
        waiting
            .retain(|request| !self.departures.departed_since(request.from, request.received_at));
        self.counters.requests_unparked += waiting.len() as u64;
        waiting
    }

    /// Whether the owner notes who is there: always for users, and for channels if the backend is told of it.
    pub(crate) fn tracks_presence(&self, subject: &Channel) -> bool {
        subject.inbox_user().is_some() || self.webhook_filter.includes_subject(subject)
    }

    /// Whether the owner notes the connections of the user whose inbox this is.
    pub(crate) fn tracks_connections(&self, subject: &Channel) -> bool {
        self.webhook_filter.connections && subject.inbox_user().is_some()
    }
}
