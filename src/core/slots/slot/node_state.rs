//! The state that all slots of a node share, and the types of `orbweb-replication` for this crate's data.
use super::counters::SlotCounters;
use super::journal::Journal;
use super::memory::SlotMemory;
use super::parked::{OwnerRequest, Parked};
use super::pending::PendingWork;
use super::refusals::RefusedOperations;
use super::results::UnsyncedResult;
use super::sessions::SessionSettings;
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::PeerFrame;
use orbweb_replication::AfterSync;

/// The state that all slots of a node share: that of the replication protocol, and [`Shared`] as its `app`.
pub(crate) type NodeState = orbweb_replication::Node<Shared>;
/// Everything that a slot may use while it handles an event.
pub(crate) type SlotContext<'a> = orbweb_replication::Context<'a, Shared>;
pub(crate) type Slots = orbweb_replication::Slots<Shared>;
pub(crate) type SlotState = orbweb_replication::SlotState<Shared>;
/// The protocol's state in an owned slot.
pub(crate) type Owner = orbweb_replication::OwnerState<Shared>;
pub(crate) type Log = orbweb_replication::Log<Shared>;
pub(crate) type UncommittedChange = orbweb_replication::Entry<Shared>;

/// What the slots of a node share besides the replication protocol.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub(crate) sessions: SessionSettings,
    /// The webhook events that the backend subscribes to.
    pub(crate) webhook_filter: EventFilter,
    pub(crate) memory: SlotMemory,
    pub(crate) journal: Journal,
    pub(crate) unsynced_results: AfterSync<UnsyncedResult>,
    /// Requests that wait until this node can serve their slot.
    pub(crate) parked: Parked,
    pub(crate) counters: SlotCounters,
    /// Responses to requests that have waited for a slot that this node has lost. They are sent after the event.
    pub(crate) redirects: Vec<(Incarnation, PeerFrame)>,
    /// Refused operations on values, so that their duplicates are refused, too.
    pub(crate) refusals: RefusedOperations,
    pub(crate) pending: PendingWork,
}

impl Shared {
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

/// Removes the parked requests of a slot and returns them in order, to be served.
pub(crate) fn unpark(slot: Slot, node: &mut NodeState) -> Vec<OwnerRequest> {
    let mut waiting: Vec<OwnerRequest> = node.app.parked.take(slot).into();
    waiting.retain(|request| !node.departures.departed_since(request.from, request.received_at));
    node.app.counters.requests_unparked += waiting.len() as u64;
    waiting
}
