//! How an application reacts to the protocol. Each event is handled at once, in the middle of a protocol step, so the
//! application's messages keep their order among the protocol's. A handler may call any public method of what it gets.
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::disk::SyncedBatch;
use crate::log::Entry;
use crate::message::Measured;
use crate::node::Context;
use crate::replicated::Replicated;
use crate::slot::{FollowedSlot, OwnedSlot, Reports, SlotState};
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};

/// The part of an application that acts. A value of this type is its state for a whole node, `Node::app`.
pub trait Application: Replicated {
    /// Handles an event of a slot that this node owns.
    fn on_owner(
        slot: &mut OwnedSlot<'_, Self>,
        event: OwnerEvent<'_, Self>,
        cx: &mut Context<'_, Self>,
    );
    /// Handles an event of a slot that another node owns.
    fn on_replica(
        slot: &mut SlotState<Self>,
        event: ReplicaEvent<'_, Self>,
        cx: &mut Context<'_, Self>,
    );
    /// Handles an event that needs no slot's state.
    fn on_node(event: NodeEvent<'_, Self>, cx: &mut Context<'_, Self>);
    /// Merges a part of a snapshot into a replica. `None` if it doesn't continue the earlier parts. If that changes an
    /// owner's replica, its role ends in the same step.
    fn merge(
        slot: &mut SlotState<Self>,
        part: IncomingPart<'_, Self>,
        cx: &mut Context<'_, Self>,
    ) -> Option<Merged>;
    /// Applies some of the changes that have waited for a follower's snapshot. Returns whether none is left.
    fn catch_up(slot: &mut FollowedSlot<'_, Self>, cx: &mut Context<'_, Self>) -> bool;
    /// Whether requests wait until this node can serve a slot.
    fn has_waiting_requests(&self, slot: Slot) -> bool;
}

/// The application's clients on this node, as far as messages need them. `()` stands for a node without any.
pub trait LocalClients<A: Application> {
    /// The reports for the claimant of a slot, with their sizes in bytes.
    fn reports(&self, _slot: Slot) -> Vec<Measured<A::Report>> {
        Vec::new()
    }

    /// Nodes that the claimant must ask, too, even if they aren't live here.
    fn dependents(&self) -> BTreeSet<Incarnation> {
        BTreeSet::new()
    }

    /// Whether a request waits for the owner of one of the claimed slots.
    fn has_waiters(&self) -> bool {
        false
    }

    /// Offers the changes that a follower has just stored for *early delivery*: the follower knows before the owner that
    /// they are committed. It may act on all uncommitted changes as the owner would, and return true. Otherwise it must
    /// do nothing, and the owner acts.
    fn deliver_early(&self, _slot: &mut FollowedSlot<'_, A>, _cx: &mut Context<'_, A>) -> bool {
        false
    }
}

impl<A: Application> LocalClients<A> for () {}

/// What happens to an owned slot.
#[derive(Debug)]
pub enum OwnerEvent<'a, A: Replicated> {
    /// The claim ends, with these reports of its acceptors. They may prove that something is committed. This is the last
    /// chance to change the replica in another way than through the log.
    Reported(&'a Reports<A>),
    /// The log is open. Append again what isn't known to be committed.
    Adopted,
    /// The slot is won.
    Won {
        /// What the acceptors have reported.
        reports: Reports<A>,
        /// The nodes whose reports are missing.
        unreported: &'a [Incarnation],
    },
    /// The other nodes were told. The waiting requests are served next.
    Announced {
        /// The reports of these nodes are newer than their requests from before the claim.
        reported: &'a BTreeSet<Incarnation>,
    },
    /// A node has sent a report after the slot was won.
    LateReport(Incarnation, A::Report),
    /// A node has sent all of its reports after the slot was won.
    LatePromise(Incarnation),
    /// A node is no longer live.
    Departed(Incarnation),

    /// The next change is committed.
    Committed {
        /// The change, and what waits for it.
        entry: Entry<A>,
        /// How many nodes store it.
        replicas: u8,
    },
    /// `Log::caught_up` may have advanced. All commits so far were handled.
    Progress,
    /// The followers were told the commit index of the registered data. This node's disk should know it, too.
    CommitSent,
    /// Waiting requests may succeed now.
    Unblocked,

    /// Mark in the registered data that it goes on without having heard from a replica of the last set.
    UncleanFailover,
    /// Append the change that continues the registered data under this owner's epoch, or that creates it.
    TakeOver,
    /// The registered set has the data that this owner took over, so all of that is committed.
    SetReady,
    /// Append a change with [`CommitRule::RegisteredSet`](crate::CommitRule::RegisteredSet) that changes nothing.
    Confirm,
    /// Changes were committed while the set wasn't confirmed. Their results wait for `OwnedSlot::confirm_set`.
    Confirming,
}

/// What happens to the replica of a slot that another node owns. The node is a follower, except for the last event.
#[derive(Debug)]
pub enum ReplicaEvent<'a, A: Replicated> {
    /// The next changes don't continue the earlier ones.
    Restarted,
    /// Apply these changes, or buffer them until a snapshot arrives. There may be none.
    Stored {
        /// The index of the first.
        first: u64,
        /// They are consecutive.
        changes: &'a [Arc<A::Change>],
    },
    /// The follower's commit index may have advanced.
    Committed,
    /// The owner has the same data, and has committed all of it.
    Verified,
    /// A snapshot from the owner is merged. It includes the changes up to this index.
    SnapshotMerged(u64),
    /// The owner has all that this replica had before it followed, and this replica has all of the owner's data. So
    /// whatever it has kept only for the owner to merge can go.
    Absorbed,
}

/// What happens on a node.
#[derive(Debug)]
pub enum NodeEvent<'a, A: Replicated> {
    /// This node starts to claim a slot.
    Claiming(Slot),
    /// A claim has made progress, for a diagnostic log.
    Claim(ClaimEvent),
    /// This node has promised a slot to another node that is claiming it.
    Promised(Slot, Incarnation),
    /// This node no longer owns a slot.
    Lost(LostSlot<A>),
    /// The waiting requests of a slot belong elsewhere, or must keep waiting. The route is never `Route::Serve`.
    Rerouted(Slot, Route),
    /// This joining node has replicas of all slots that it will own or follow.
    CaughtUp,
    /// A batch is on the disk. Send the messages that it releases from an [`AfterSync`](crate::AfterSync).
    Synced(&'a SyncedBatch),
    /// Send what was buffered during the event. Only probes follow, so they also cover that.
    Flushing,
}

/// The remains of an owner's role.
#[derive(Debug)]
pub struct LostSlot<A: Replicated> {
    /// The slot's number.
    pub slot: Slot,
    /// The node to which it is promised now. `None` if this node has released it.
    pub new_owner: Option<Incarnation>,
    /// The application's state.
    pub app: A::Owner,
    /// These changes may still be committed by the new owner, or never.
    pub uncommitted: VecDeque<Entry<A>>,
}

/// Where a request for a slot can be served. That depends on who owns the slot, never on the request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// On this node, at once.
    Serve,
    /// Probably on this node, but not yet.
    Wait,
    /// On this other node, if one is known.
    Redirect(Option<Incarnation>),
}

/// A part of a snapshot that has arrived.
#[derive(Debug)]
pub struct IncomingPart<'a, A: Replicated> {
    /// Its sender, which needn't be the owner.
    pub from: Incarnation,
    /// The data.
    pub part: A::Part,
    /// What was kept of the earlier parts of its pull.
    pub assembler: &'a mut A::Assembler,
}

/// The result of a merge.
#[derive(Clone, Copy, Debug)]
pub struct Merged {
    /// Whether the replica has changed.
    pub has_changed: bool,
    /// Whether all of the part could be applied.
    pub is_complete: bool,
    /// Whether the sender has omitted registered data that this replica lacks.
    pub lacks_registered_data: bool,
    /// Set if a node that neither owns nor claims the slot has refused the part's registered data: it isn't from the
    /// owner, or this replica has commits that the owner must merge first. The replica is reported under this digest.
    pub refused_as: Option<u64>,
    /// Whether the part has something that no owner's replica has.
    pub is_from_non_owner: bool,
    /// The highest epoch in the data that the part concerns.
    pub epoch: Option<Epoch>,
}

/// A step of one of this node's claims.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClaimEvent {
    /// The number of the claim on this node.
    pub claim: u64,
    /// How far the claim has come.
    pub step: ClaimStep,
    /// How many slots the step concerns.
    pub slots: usize,
}

/// The kinds of [`ClaimEvent`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClaimStep {
    /// All live nodes are asked to promise the slots.
    Started,
    /// The given node has promised a higher epoch for the slots.
    RejectedBy(Incarnation),
    /// The slots are won.
    Won {
        /// The time since the claim started.
        elapsed_ms: u64,
        /// Whether every node has responded.
        is_complete: bool,
    },
}
