//! Ownership: which node is responsible for a channel or a user, and how its data is replicated. The delivery state
//! machine passes in events and the time (`owner.rs`), and gets back the frames to send (`slot/output.rs`). Nothing here
//! reads a clock, opens a socket or spawns a task. This page describes the protocol, in the order in which things
//! happen.
//!
//! **Slots.** A hash maps each channel and each user to one of 16384 *slots*, unless configured otherwise. Each node
//! computes from its view of the cluster the *preferred owner* of a slot, and the nodes that come next on the ring
//! (`cluster/placement.rs`). The preferred owner must claim the slot. Then it is the *owner*.
//!
//! **Directories.** Each directory depends only on itself and on those listed before it.
//!
//! | | |
//! | --- | --- |
//! | `data` | streams, user records and values: the data that a node stores for one slot |
//! | `cluster` | the members, the nodes that have departed, and the placement of slots |
//! | `slot` | one slot (`slot/state.rs`): the promise, this node's role, the data, and its handoff state. The owner's replication log and the follower's progress are part of the role, so they are dropped when the role ends. A slot makes its own decisions. With each event, it gets the state that all slots share (`slot/node_state.rs`) |
//! | `procedures` | procedures that span many slots: claims, pulls, promises |
//! | `owner.rs` | dispatches frames, ticks and cluster states, and decides nothing |
//!
//! **Changes.** The owner describes each change before it makes it (`Change`), and *proposes* it (`slot/replica.rs`). The
//! owner, its followers and a replay of the disk all *apply* it with one function, and later *commit* it with another
//! (`data/slot_data/changes.rs`). Only merges and expiry modify a slot's data without a change. The data is private to
//! `slot/replica.rs`, so the compiler allows no other way.
//!
//! **Claim** (`procedures/claim.rs`). A claim is like phase 1 of Paxos: the *claimant* is the proposer, the epoch is the
//! ballot number, and all live nodes are *acceptors*.
//!
//! 1. Promise: the claimant picks an *epoch* above every epoch that it knows for the slot, and first promises it to
//!    itself (`slot/state.rs`).
//! 2. Prepare: it asks every live node to promise this epoch, too. A node that promises rejects everything from lower
//!    epochs. If it was the owner, it steps down (`procedures/promise.rs`). It also reports which data it has for the slot,
//!    and what its clients subscribe to (`procedures/claim/acceptor.rs`).
//! 3. Pull: the claimant pulls the data that it is missing from the nodes that have it (`procedures/pull.rs`).
//! 4. Win: the claimant becomes the owner when the pulls are complete and enough nodes have promised: as many as must
//!    store a publication (`procedures/claim/win.rs`). It doesn't wait for a node that has not responded for a second
//!    (`procedures/claim/timeouts.rs`).
//!
//! **Publication** to a channel with history.
//!
//! 1. The publisher's node gives it a sequence number and sends it to the owner. It retries until it gets a
//!    response. The owner applies each number only once (`slot/requests/operations.rs`).
//! 2. The owner appends it to the channel's stream (`data/stream.rs`) and to the slot's log (`slot/log.rs`), and sends
//!    it to its *followers*, the next nodes on the ring (`slot/replication.rs`).
//! 3. Each follower stores it and acknowledges it to the owner (`slot/follower.rs`).
//! 4. It is *committed* once `copies` nodes store it, including the owner. A standalone or degraded owner needs only as
//!    many nodes as it sees (`cluster/serving.rs`). Only then does the owner respond to the publisher's node and
//!    deliver the publication to subscribers (`slot/replication.rs`).
//! 5. With a replication factor of 2, the owner and one follower are enough. So the follower knows that the publication
//!    is committed as soon as it has stored it. It delivers the publication to its own node's clients at once, and
//!    responds to the publisher if that is one of them (`slot/follower.rs`). The code calls this *early delivery*.
//! 6. The gateway forwards the response to the client (`src/frontends/gateway/session/requests.rs`).
//!
//! A publication to a channel *without* history isn't replicated. The owner only relays it (`procedures/fanout.rs`), and
//! the publisher's node keeps it until all nodes with subscribers have it (`delivery/fanout.rs`).
//!
//! **Incomplete replicas.** A new follower gets the owner's changes at once, and everything earlier as a snapshot. It is a
//! *full replica* once it has both. If it can't apply a change or drops data, it *revokes* its snapshot, and the owner
//! asks it to pull a new one (`slot/follower.rs`).
//!
//! **Retries.** Frames can be lost, but a node sends nothing again that is still in transit. A requester first asks the
//! owner which of its requests are missing (`procedures/inquiries.rs`). For changes, snapshots and claims, a node probes
//! the lane that carries them (`slot/transit.rs`).
//!
//! **Resume.** A client that reconnects sends its position. Its node requests the later publications from the owner
//! (`delivery/router/subscriptions.rs`), and the owner reads them from the stream (`slot/requests/queries.rs`,
//! `data/stream/read.rs`).
//!
//! **Replication factor.** Nodes may have different values for `copies`, because an operator changes the setting node
//! by node. All nodes use the smallest value of any live node (`cluster/state.rs`). For a moment after a change, they
//! may use different values. An acknowledged change then has at least as many replicas as the smaller value requires.
//!
//! **Zones.** Nodes may name their zone (`cluster/zones.rs`). If an owner and its followers are all in one zone, the next
//! node on the ring from another zone is a follower, too (`cluster/state.rs`). While the view has two zones, a change is
//! committed only when nodes of two zones store it (`slot/zones.rs`). Zones move no owner.
//!
//! **Restarts.** With `partition = "majority"`, the nodes agree on the membership (`cluster/quorum.rs`), and a node with a
//! disk stores each promise and replica set before it confirms them (`slot/votes.rs`). Its next run restores them
//! (`procedures/stored_votes.rs`), and so counts at once.
//!
//! **Standby.** A member that can't do its part stays in the view, so it counts towards every quorum. But it comes last
//! in each preference list (`cluster/placement.rs`), so the others claim its slots. Before it returns, it catches up like
//! a joining node (`procedures/learner.rs`).
//!
//! **Values.** The owner executes a request on a slot's values (`slot/values/execution.rs`), and logs the result together
//! with the reply (`slot/values.rs`). So the next owner can respond to a retry with the original reply
//! (`data/values/replies.rs`). Only a replica set that is registered with a majority can commit values
//! (`slot/values/replicas.rs`), and the next owner waits for one of these replicas (`procedures/claim/values.rs`). When two
//! tables are merged, one of them usually wins as a whole (`data/values/merge.rs`). Jobs are values, too, and the
//! owner tracks the idle workers (`slot/values/workers.rs`). The owner also logs the removal of values that have expired
//! (`slot/values/removal.rs`), or that it evicts from a cache (`procedures/eviction.rs`).
//!
//! A value may be a collection. The owner logs only the members that change, and two collections are merged member by
//! member (`data/values/collections.rs`). A script runs outside the state machines, on the owner's node, while other
//! writes to its slot wait (`slot/values/scripts.rs`).
//!
//! **Webhooks.** The owner knows which users are online, which channels have subscribers (`slot/presence.rs`), and
//! which connections a user has (`slot/connections.rs`). If the backend subscribes to these events, each change creates
//! an event on all replicas of the slot, and so does each publication (`data/slot_data/events.rs`). The owner dispatches
//! the event, and all replicas delete it when the backend has acknowledged it (`procedures/webhooks.rs`).
//!
//! **Joining and leaving.** A slot moves after its copy. A joining node follows the owners before it enters the view
//! (`procedures/learner.rs`). A leaving owner serves each slot until its successor is a full replica
//! (`procedures/handover.rs`). A claimant that must still pull data wins each slot when it has that slot
//! (`procedures/claim/split.rs`).
//!
//! **Failure of an owner.** The next nodes on the ring become the preferred owners of its slots. They already have
//! replicas, and claim the slots. A new owner appends each change to its own log again, unless it knows that the change
//! is committed (`slot/replication/changes.rs`). Requesters retry the operations that got no response, and the new owner
//! detects duplicates by their sequence numbers.
//!
//! **Network partition.** During a partition, both sides may own a slot and append to the same stream. The stream then
//! diverges into two *branches*. Here, `E1:2` is offset 2 in epoch E1:
//!
//! ```text
//! left side     E1:1 hello   E1:2 left
//! right side    E1:1 hello   E2:2 right
//! merged        E1:1 hello   E2:2 right   E3:3 left
//! ```
//!
//! When the partition heals, the owner with the lower epoch steps down (`procedures/claim/announce.rs`). The branch with
//! the higher epoch is kept (`data/stream/merge.rs`). Under a new epoch, the owner appends the publications that only
//! the other branch has (`data/slot_data/detached.rs`). The stream remembers their old positions, so the clients of both
//! sides can resume (`data/stream/forks.rs`).
//!
//! **Why no acknowledged publication is lost.** Several nodes store it before it is acknowledged. Each new owner pulls
//! what it is missing from all live nodes. A node that has promised a higher epoch doesn't help an old owner to commit
//! anything. And a node keeps its replica until the publications in it expire, and reports it until the owner has all
//! of its data (`procedures/orphans.rs`). `docs/explanations/guarantees.md` describes the limits of this guarantee.
#![forbid(unsafe_code)]
#![deny(clippy::disallowed_methods)]

mod data;
pub mod mutant;
pub mod owner;
mod procedures;
mod slot;
pub mod validate;

pub use data::slot_data;
pub use procedures::claim::{IncomingPrepare, LocalInterest};
pub use procedures::{disk, fanout, pull, replay, replication_report, restore, webhooks};
pub use slot::log::{UNCOMMITTED_BYTES_MAX, UNCOMMITTED_MAX};
pub use slot::{backoff, counters, headroom, journal, output, parked, presence};
