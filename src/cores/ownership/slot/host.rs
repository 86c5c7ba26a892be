//! The node, as its slots see it. A slot gets this while it handles an event. Beside its own state, it may read and
//! change nothing else.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::ownership::cluster::departures::Departures;
use crate::ownership::cluster::outlook::Outlook;
use crate::ownership::slot::agenda::Agenda;
use crate::ownership::slot::attendance::Sessions;
use crate::ownership::slot::counts::Counts;
use crate::ownership::slot::headroom::SlotMemory;
use crate::ownership::slot::journal::Journal;
use crate::ownership::slot::out::Out;
use crate::ownership::slot::owed::Owed;
use crate::ownership::slot::parked::{OwnerRequest, Parked};
use crate::ownership::slot::refusals::Refusals;
use crate::ownership::slot::registry::Registry;
use crate::protocol::backend::Wanted;
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Incarnation, NodeId, Slot};
use crate::protocol::time::Millis;

/// For this long after it was held up, this process may still read frames that were sent to it during that
/// time.
const CATCHING_UP_MS: u64 = 1_000;

/// Everything that a slot may use while it handles an event.
pub(crate) struct SlotContext<'a> {
    /// When the event came.
    pub(crate) now: Millis,
    pub(crate) node: &'a mut SlotHost,
    /// Takes the frames to send.
    pub(crate) out: &'a mut Out,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct SlotHost {
    pub(crate) me: Incarnation,
    pub(crate) outlook: Arc<Outlook>,
    pub(crate) departures: Departures,
    pub(crate) sessions: Sessions,
    /// The events that the operator's backend wants.
    pub(crate) wanted: Wanted,
    pub(crate) memory: SlotMemory,
    pub(crate) journal: Journal,
    /// The slots of which this node has data.
    pub(crate) held: BTreeSet<Slot>,
    pub(crate) parked: Parked,
    pub(crate) counts: Counts,
    pub(crate) owed: Owed,
    pub(crate) refusals: Refusals,
    pub(crate) registry: Registry,
    /// Slots that have gone on without their latest values, with the replicas that are still missing.
    pub(crate) abandoned: BTreeMap<Slot, Vec<NodeId>>,
    pub(crate) agenda: Agenda,
    /// When this process was found to have been held up last.
    pub(crate) held_up: Option<Millis>,
}

impl SlotHost {
    /// A node that has just started.
    pub(crate) fn new(me: Incarnation, sessions: Sessions) -> Self {
        Self {
            me,
            outlook: Arc::default(),
            departures: Departures::default(),
            sessions,
            wanted: Wanted::default(),
            memory: SlotMemory::default(),
            journal: Journal::default(),
            held: BTreeSet::new(),
            parked: Parked::default(),
            counts: Counts::default(),
            owed: Owed::new(me),
            refusals: Refusals::default(),
            registry: Registry::default(),
            abandoned: BTreeMap::new(),
            agenda: Agenda::default(),
            held_up: None,
        }
    }

    /// Everything that slots may use for the event that is handled now.
    pub(crate) fn context<'a>(&'a mut self, now: Millis, out: &'a mut Out) -> SlotContext<'a> {
        SlotContext { now, node: self, out }
    }

    /// Whether this process was held up a moment ago. The frames that it reads may then be old, and their
    /// senders dead.
    pub(crate) fn was_held_up(&self, now: Millis) -> bool {
        self.held_up.is_some_and(|at| now.since(at) < CATCHING_UP_MS)
    }

    /// Takes out the requests that wait for a slot, in order, to serve them now.
    pub(crate) fn take_parked(&mut self, slot: Slot) -> Vec<OwnerRequest> {
        let mut waiting: Vec<OwnerRequest> = self.parked.take(slot).into();
        waiting.retain(|request| !self.departures.left_behind(request.from, request.since));
        self.counts.replayed += waiting.len() as u64;
        waiting
    }

    /// Whether the owner notes who is there: always for users, and for channels if the backend is told of it.
    pub(crate) fn tracks_presence(&self, subject: &Channel) -> bool {
        subject.inbox_user().is_some() || self.wanted.has(subject)
    }

    /// Whether the owner notes the connections of the user whose inbox this is.
    pub(crate) fn tracks_connections(&self, subject: &Channel) -> bool {
        self.wanted.connections && subject.inbox_user().is_some()
    }
}
