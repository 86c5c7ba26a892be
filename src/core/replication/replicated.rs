//! What the protocol knows of the data that it replicates: sizes, digests and snapshots, and never their meaning.
use std::fmt::Debug;

use crate::message::{Measured, Message};
use orbweb_primitives::frames::Lane;
use orbweb_primitives::ids::{Epoch, Incarnation, Slot, Stamp};
use orbweb_primitives::time::Millis;

/// The data of an application. The protocol calls these functions only to ask; `Application` has those that act.
pub trait Replicated: Sized + Debug {
    /// One node's replica of a slot.
    type Data: Default + Debug;
    /// An entry of a slot's log.
    type Change: Debug;
    /// What a replica has, so that a snapshot for it can omit that.
    type Summary: Debug;
    /// A snapshot that is being sent, and one of its parts.
    type Snapshot: Debug;
    /// See [`Self::Snapshot`].
    type Part: Debug;
    /// The parts of a pull that can't be merged until later ones arrive.
    type Assembler: Default + Debug;
    /// What a node tells a new owner together with its promise.
    type Report: Debug;
    /// What waits for the commit of a change.
    type Waiters: Default + Debug;
    /// The application's state in the role of an owner. It is dropped with that role.
    type Owner: Default + Debug;
    /// The same for the role of a follower.
    type Follower: Default + Debug;
    /// Collects the messages of an event.
    type Output;

    /// The approximate size of a change.
    fn change_bytes(change: &Self::Change) -> usize;
    /// Which nodes must store a change.
    fn commit_rule(change: &Self::Change) -> CommitRule;
    /// Which disks need a change.
    fn disk_rule(change: &Self::Change) -> DiskRule;
    /// Equal on two nodes if their replicas are.
    fn digest(data: &Self::Data) -> u64;
    /// Whether a replica has nothing that another node could lack.
    fn is_empty(data: &Self::Data) -> bool;
    /// The state of the data that only registered sets commit.
    fn registered(data: &Self::Data) -> RegisteredData;
    /// Whether a follower's replica has applied all the changes that it has received.
    fn is_complete(data: Option<&Self::Data>, follower: &Self::Follower) -> bool;
    /// Describes a replica for a pull. The size is the number of its entries.
    fn summary(
        slot: Slot,
        data: Option<&Self::Data>,
        scope: SummaryScope,
    ) -> Measured<Self::Summary>;
    /// Whether another replica has commits that this one lacks, so that it would refuse every snapshot.
    fn has_diverged(data: &Self::Data, other: &Self::Summary) -> bool;
    /// Starts a snapshot of what a node lacks. It has at least one part.
    fn snapshot(
        data: &Self::Data,
        known: Self::Summary,
        to: Incarnation,
        now: Millis,
    ) -> Self::Snapshot;
    /// Builds the next part of a snapshot.
    fn next_part(snapshot: &mut Self::Snapshot, now: Millis) -> NextPart<Self::Part>;
    /// Queues a message for one or more nodes.
    fn send(out: &mut Self::Output, to: &[Incarnation], lane: Lane, message: MessageOf<Self>);
}

/// The messages of an application.
pub type MessageOf<A> = Message<
    <A as Replicated>::Change,
    <A as Replicated>::Summary,
    <A as Replicated>::Part,
    <A as Replicated>::Report,
>;

/// Which nodes must store a change before it is committed. One log has changes of both kinds, in one order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CommitRule {
    /// Any nodes, as many as the replication factor. A follower that fails is substituted at once, so writes go on.
    /// But the next owner can't know where the latest changes are, and must merge whatever it finds, whenever it does.
    AnyReplicas,
    /// All nodes of the slot's replica set, which a majority has registered. Writes wait while the set changes. In
    /// return, the next owner knows whether it has every commit.
    RegisteredSet,
}

/// How much a disk needs a change. With the [`crate::SyncPolicy`], it decides whether the commit waits for the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskRule {
    /// The change is never written: nothing depends on it once all its replicas have restarted.
    Volatile,
    /// It is written, and one disk is enough: the next owner merges whatever it finds.
    AnyDisk,
    /// It changes the registered data. The next owner relies on any one replica of the set, also a restarted one, so each
    /// needs it on its disk.
    EveryDisk,
}

/// The state of the *registered data* of a replica: what changes with [`CommitRule::RegisteredSet`] have written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegisteredData {
    /// Whether there is none, and never was any.
    pub is_empty: bool,
    /// Whether copying it takes so long that nothing may wait for that.
    pub is_large: bool,
    /// The epoch of the last owner that has taken it over, if any has.
    pub taken_over_in: Option<Epoch>,
    /// The last change that the replica knows to be committed.
    pub committed: Stamp,
}

impl RegisteredData {
    /// The state of a slot that has none.
    pub const NONE: Self = Self {
        is_empty: true,
        is_large: false,
        taken_over_in: None,
        committed: Stamp { epoch: Epoch::NONE, index: 0 },
    };
}

/// How much of a replica a summary describes. The snapshot has all of the rest.
#[derive(Clone, Copy, Debug)]
pub struct SummaryScope {
    /// Whether it describes the registered data. It doesn't after a snapshot has omitted too much of that.
    pub has_registered_data: bool,
    /// Whether it describes the other data. It doesn't after a snapshot has failed to continue the replica.
    pub has_other_data: bool,
    /// The limit for its size.
    pub entries_max: usize,
}

/// A part of a snapshot.
#[derive(Debug)]
pub struct NextPart<P> {
    /// The protocol only carries this.
    pub part: P,
    /// Its approximate size.
    pub bytes: usize,
    /// Whether it ends the snapshot.
    pub is_last: bool,
}
