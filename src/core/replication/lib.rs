//! Primary-backup replication of many small logs, for any data. This crate decides which node may change a slot, and when
//! a change is committed. It never learns what a change means.
//!
//! It does no I/O and reads no clock. An application passes in messages, cluster states and the time, and sends the
//! messages that it gets back. It describes its data with [`Replicated`], and handles events with [`Application`].
//! `simulations/replication` is a small, complete one.
//!
//! # The model
//!
//! The data is divided into *slots*. Each has its own log and its own *owner*. From its view of the cluster, each node
//! computes a slot's *preferred owner* and the *followers* after it on the ring (`orbweb_members`). Views may differ and
//! be wrong, so they only say who should act. Safety comes from *epochs*: a term, and the run of the node that picked it.
//!
//! For each slot, a node keeps the highest epoch that it has *promised*, and one role (`slot.rs`):
//!
//! ```text
//!            claims                    wins
//!   Idle ────────────▶ Claimant ────────────────▶ Owner
//!     │                    │                        │
//!     │                    └── promises a higher ───┘
//!     ▼                        epoch: Idle again
//!   Follower, when an owner sends it changes. A follower may claim, too.
//! ```
//!
//! A node rejects everything from a lower epoch, and tells the sender so. That *fences* a former owner.
//!
//! All nodes count a majority of the same members, so at most one side of a partition has a *quorum*. Another side may
//! still claim slots, and change the data that needs none.
//!
//! # Becoming the owner
//!
//! There is one way, after a start, a crash, a join, a leave or a partition: the *claim* (`procedures/claim.rs`). It is
//! like phase 1 of Paxos, with all live nodes as acceptors, and covers many slots at once.
//!
//! 1. The preferred owner promises a new epoch to itself, and sends `Prepare` to every live node.
//! 2. Each promises that epoch, too, and responds with the digests of its replicas (`procedures/acceptor.rs`).
//! 3. The claimant pulls each replica that differs from its own, and the application merges it (`procedures/pull.rs`).
//! 4. It wins once all have responded. After a second, it stops waiting for the silent ones, if it has as many promises as
//!    a change needs replicas (`claims/claim.rs`).
//!
//! `schedule.rs` delays a claim until the view is stable, and backs off after a lost one.
//!
//! From then on, the data changes only through the owner's log. A node that had no part in the claim may turn up with
//! another replica, as when a partition heals. The owner pulls that. If it adds nothing, the owner goes on. Otherwise the
//! slot has *diverged*: the owner steps down before it serves another request, and claims the slot again.
//!
//! # Committing a change
//!
//! The owner applies a change to its data, and appends it to the log (`log.rs`). The followers store it, and acknowledge
//! it (`roles/follower.rs`). The owner commits changes in order (`roles/owner.rs`), each by its [`CommitRule`]:
//!
//! | | [`CommitRule::AnyReplicas`] | [`CommitRule::RegisteredSet`] |
//! | --- | --- | --- |
//! | committed when | any nodes store it, as many as the replication factor | all nodes of the slot's *replica set* store it |
//! | when a follower fails | a *substitute* takes its place at once | writes wait until a new set is registered |
//! | the next owner | merges what it finds, and claims again if it finds more | waits until it provably has every commit |
//! | after a partition | both sides may have written | only the side with the quorum has |
//!
//! While the view has two zones, both rules need a replica in each. A log is short: it keeps a change only until the
//! followers have it. All that is older reaches a new follower as a snapshot (`procedures/snapshots.rs`). Only a follower
//! with both is a *full replica*.
//!
//! # Disks
//!
//! The meaning of "a node stores it" depends on the node's [`SyncPolicy`] and the change's [`DiskRule`]. By default, a node
//! counts as a replica of registered data only once its disk has that. Any other change is committed from memory, so that
//! readers get it at once, and the application holds back only its acknowledgement ([`AfterSync`]). The one disk that
//! then has the change drops it only when another has it: acknowledgements of snapshots and of orphans wait, too.
//!
//! # Why a registered set loses no commit
//!
//! This is Vertical Paxos, with the cluster's own majority as the master of configurations.
//!
//! 1. An owner relies on a set only once a majority has registered it, and each of these nodes has promised the owner's
//!    epoch (`procedures/registration.rs`). So a claimant that hears from a majority learns of the latest set, and no
//!    former owner can register a later one.
//! 2. Each node of a set has every commit, because the owner picks only full replicas (`slot/set_choice.rs`), and
//!    then waits for all of them.
//! 3. So the promise of one such node is enough. It hands the claimant every commit, and it keeps the former owner from
//!    making another. The claimant serves nothing before that (`claims/evidence.rs`).
//! 4. The new owner *takes over* the data under its epoch, and serves it once a set of its own has that
//!    (`slot/replica_set.rs`). So a change that it has served can't be replaced by an older one.
//!
//! An owner without a quorum serves no registered data. Its claim stays open until step 3 is done, so its epoch may fence
//! the other side's owner when the partition heals, and still loses nothing.
//!
//! # Reads
//!
//! An owner may have been replaced without knowing it. So it serves a read only under a *lease*: other nodes have
//! confirmed its epoch within the last [`LEASE_MS`] (`lease.rs`). For registered data, these are the nodes of the set.
//! Each tells a claimant how long its grant lasts, and the new owner commits nothing until then. This assumes that clocks
//! run at about the same rate, and nothing about their offsets.
//!
//! # Moving a slot
//!
//! A slot moves after its copy. A joining node follows the owners before it enters the view (`learner.rs`). A leaving
//! owner keeps serving until its successor is a full replica: that is the *handover* of its role (`handovers.rs`).
//!
//! No node drops a replica because the ring has changed. It reports the replica to the owner, until that and its followers
//! have all of it: that is the *handoff* of its data (`procedures/orphans.rs`). The same report reunites the data of a
//! partition's sides.
//!
//! # Restarts and lost messages
//!
//! A restarted node is a new incarnation, and counts for nothing that its predecessor has promised or stored, unless its
//! disk proves it (`procedures/disk.rs`). Otherwise it recalls the members' promises before it votes (`voter.rs`).
//! Each node does so again when members were removed (`former_members.rs`).
//!
//! Any message may be lost, so each is retried. But a node sends nothing large again until a probe shows that it is no
//! longer in transit (`transit.rs`). `timeouts.rs` has all timeouts and intervals.
//!
//! # The files
//!
//! | | |
//! | --- | --- |
//! | `replicated.rs`, `application.rs`, `message.rs` | the interface |
//! | `slot`, `log` | the state of one slot |
//! | `node` | what all slots share; a slot borrows it in a [`Context`] |
//! | `roles` | the steps of one slot's owner and followers |
//! | `procedures` | the methods of [`Replication`], each file for both sides of an exchange; `dispatch.rs` takes all messages |
//! | the others | the state and the decisions of one procedure each |
#![forbid(unsafe_code)]
#![deny(clippy::disallowed_methods)]

mod application;
mod backoff;
mod claims;
mod counters;
mod disk;
mod former_members;
mod handovers;
mod learner;
mod lease;
mod log;
mod message;
pub mod mutant;
mod node;
mod orphans;
mod procedures;
mod pulls;
mod registrations;
mod registry;
mod replicated;
mod replication;
mod roles;
mod schedule;
mod slot;
mod slots;
mod snapshots;
#[cfg(test)]
mod testing;
mod timeouts;
mod transit;
mod voter;

pub use application::{
    Application, ClaimEvent, ClaimStep, IncomingPart, LocalClients, LostSlot, Merged, NodeEvent,
    OwnerEvent, ReplicaEvent, Route,
};
pub use backoff::Backoff;
pub use counters::Counters;
pub use disk::{AfterSync, Disk, DiskBatch, SyncPolicy, SyncedBatch};
pub use log::{Entry, Log, UNCOMMITTED_BYTES_MAX, UNCOMMITTED_MAX};
pub use message::{ForSlot, Measured, Message};
pub use node::{Context, Node};
pub use procedures::{EARLY_DELIVERY_REPLICAS, MissingData, REPORT_PART_BYTES, ReplicationReport};
pub use pulls::PARTS_IN_FLIGHT;
pub use replicated::{
    CommitRule, DiskRule, MessageOf, NextPart, RegisteredData, Replicated, SummaryScope,
};
pub use replication::Replication;
pub use slot::{
    Completeness, FollowedSlot, FollowerState, OwnedSlot, OwnerState, Recovery, Replica, Reports,
    SetPhase, SlotState,
};
pub use slots::{Roles, Slots};
pub use timeouts::LEASE_MS;
