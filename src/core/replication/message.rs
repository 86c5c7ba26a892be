//! The messages that the protocol sends. The application encodes them in its own frames, and passes those that arrive
//! to `Replication::handle`.
use orbweb_primitives::frames::{
    AckedOrphan, ClaimResponse, FollowAck, FollowRequest, KnownReplicaSet, Lane, RangeTerm,
    Registration, SlotDigest, SlotEpoch, SlotRange, SlotTail, TailAck,
};
use orbweb_primitives::ids::Slot;
use orbweb_primitives::membership::PromisedSlots;
use orbweb_primitives::time::Millis;

/// The maximum number of slots in one message. That keeps it under about 100 KiB.
pub(crate) const SLOTS_PER_MESSAGE: usize = 2_048;

/// A message to another node, or to this one. Any of them may be lost, duplicated or late.
///
/// `C` is a change, `S` the summary of a replica, `P` a part of a snapshot, and `R` a report for a new owner.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Message<C, S, P, R> {
    /// A claimant asks for promises. `live_hash` lets an acceptor that sees the same live nodes omit their list.
    Prepare { claim: u64, attempt: u32, slots: Vec<RangeTerm>, live_hash: u64 },
    /// One part of an acceptor's response.
    Promise(ClaimResponse<ForSlot<R>>),
    /// The sender owns these slots. `is_preferred_owner`: in its view, the receiver should own them instead.
    Owned { slots: Vec<RangeTerm>, is_preferred_owner: bool },
    /// The sender has promised these epochs, which are higher than the receiver's.
    Fenced(Vec<SlotEpoch>),

    /// An owner's newest changes, and its commit index.
    Replicate(Vec<SlotTail<C>>),
    /// A follower has stored changes.
    Replicated(Vec<TailAck>),
    /// An owner asks a node to pull snapshots, and so to become a full replica.
    Follow(Vec<FollowRequest>),
    /// A follower has those snapshots.
    Followed(Vec<FollowAck>),
    /// A joining node has all the snapshots that it needs from the sender.
    CaughtUp,

    /// Asks for the data that the summaries lack. `claim` is 0 if no claim waits for it.
    Pull { claim: u64, pull: u64, slots: Vec<ForSlot<S>> },
    /// The part of a pull with this `number`, counted from 1. It has no `parts` if no data was left.
    Pulled { claim: u64, pull: u64, number: u64, parts: Vec<ForSlot<P>>, last: bool },
    /// The parts up to this `number` have arrived. 0 cancels the pull.
    PulledAck { pull: u64, number: u64 },

    /// An owner's replica sets, up to the batch with this `number`.
    Register { number: u64, sets: Vec<Registration> },
    /// The sender has stored these sets, except for the slots that it has promised to other epochs.
    Registered { number: u64, rejected: Vec<SlotEpoch> },
    /// The sender asks for all promises and replica sets of a member, before it registers any set.
    Recall,
    /// The response. `is_voter`: the sender doesn't lack any promise itself.
    Recalled { promises: Vec<PromisedSlots>, is_voter: bool, replica_sets: Vec<KnownReplicaSet> },

    /// An owner asks for a read lease. Without `slots`, it renews the lease for its last list.
    LeaseRequest { number: u64, slots: Vec<RangeTerm> },
    /// The response. `generation` grows whenever the sender changes a promise.
    LeaseGrant { number: u64, generation: u64, rejected: Vec<SlotEpoch> },

    /// The sender has replicas that the receiver, their preferred owner, may lack.
    OrphanReport(Vec<SlotDigest>),
    /// The sender and its followers have the data of these replicas.
    OrphanAck(Vec<AckedOrphan>),
    /// The sender keeps serving these slots until their next owners have replicas.
    Handover { view_hash: u64, held: Vec<SlotRange> },

    /// Asks whether all that was sent earlier on this lane has arrived or is lost.
    Probe { lane: Lane, sent_at: Millis },
    /// The response, on the same lane.
    ProbeReply { lane: Lane, sent_at: Millis },
}

/// Something of the application's that concerns one slot.
#[derive(Clone, Debug)]
pub struct ForSlot<T> {
    /// All that the protocol knows of it.
    pub slot: Slot,
    /// The protocol only carries this.
    pub value: T,
}

/// Something of the application's with its size, by which the protocol fills its messages.
#[derive(Debug)]
pub struct Measured<T> {
    /// The protocol only carries this.
    pub value: T,
    /// An estimate. The method that returns it names the unit.
    pub size: usize,
}
