//! Ownership: which node is responsible for a channel or a user, and how several nodes keep the data. The
//! delivery core passes in events and the time (`owner.rs`), and gets frames to send (`slot/output.rs`). Nothing here
//! reads a clock, opens a socket or starts a task. This is the protocol, in the order in which things happen.
//!
//! **Slots.** A hash puts each channel and each user into one of 16384 *slots*, unless configured otherwise.
//! Each node computes from its view of the cluster to which node a slot belongs, and which nodes come next
//! (`cluster/placement.rs`). The node to which a slot belongs, its *home*, must claim it. Then it is the *owner*.
//!
//! **Folders.** Each folder knows only itself and those before it; a test sees to that.
//!
//! | | |
//! | --- | --- |
//! | `data` | streams, records of users, and values: what a node holds of one slot |
//! | `cluster` | who is in the cluster, who has gone, and where slots belong |
//! | `slot` | one slot (`state.rs`): the promise, this node's role, the data, and how far others have it. An owner's log, a follower's notes and the like are a part of the role, so they are gone when the role ends. A slot decides by itself. With each event, it gets the things that it shares with others (`node_state.rs`) |
//! | `procedures` | procedures that span slots: claims, pulls, promises |
//! | `owner.rs` | passes on frames, ticks and outlooks, and decides nothing |
//!
//! **Claim** (`procedures/claim.rs`).
//!
//! 1. Promise: the claimant picks an *epoch* above every one that it knows for the slot, and promises it to itself
//!    first (`slot/state.rs`).
//! 2. Prepare: it asks every living node to promise this epoch, too. A node that does so refuses everything
//!    from lower epochs; if it was the owner, it steps down (`procedures/promise.rs`). It also says what it holds of the
//!    slot, and what its clients want there (`procedures/claim/acceptor.rs`).
//! 3. Pull: the claimant copies what it lacks from the nodes that have it (`procedures/pull.rs`).
//! 4. Win: it becomes the owner when it has copied what it lacked, and enough nodes have promised: as many as
//!    must hold a publication (`procedures/claim/win.rs`). It doesn't wait for a node that was silent for a second
//!    (`procedures/claim/timeouts.rs`).
//!
//! **Publication** to a channel with history.
//!
//! 1. The publisher's gateway numbers it and sends it to the owner, again and again if no answer comes. The
//!    owner takes each number only once (`slot/requests/operations.rs`).
//! 2. The owner appends it to the channel's stream (`data/stream.rs`) and to the slot's log (`slot/log.rs`), and sends
//!    it to its *followers*, the next nodes of the placement (`slot/replication.rs`).
//! 3. Each follower stores it and tells the owner so (`slot/follower.rs`).
//! 4. It is *committed* once `copies` nodes hold it, the owner included. A standalone or degraded owner needs
//!    only as many nodes as it sees (`cluster/serving.rs`). Only then the owner answers the publisher's gateway, and
//!    sends the publication to subscribers (`slot/replication.rs`).
//! 5. With two copies, the owner and one follower are enough. So the follower knows that the publication is
//!    committed as soon as it has stored it. It shows it to its own node's clients at once, and answers the publisher
//!    if that is one of them (`slot/follower.rs`).
//! 6. The gateway of the publisher passes the answer on to the client (`src/gateway/session/requests.rs`).
//!
//! A publication to a channel *without* history is acknowledged by the publisher's gateway, before the owner
//! has it (`delivery/router/submit.rs`). The owner only sends it on (`slot/requests.rs`).
//!
//! **Resume.** A client that comes back shows its position. Its gateway asks the owner for what follows
//! (`delivery/router/subscriptions.rs`), and the owner reads it from the stream (`slot/requests/queries.rs`,
//! `data/stream/read.rs`).
//!
//! **Number of copies.** Nodes may be set to different `copies`, because an operator changes the setting node by
//! node. All of them go by the least number that a live node is set to (`cluster/state.rs`). For a moment
//! after a change, nodes may go by different numbers. An acknowledgement then has at least as many copies as the lesser
//! number says.
//!
//! **Values.** The owner runs a request on a slot's values (`slot/values/execution.rs`), and logs the result together with the
//! reply (`slot/values.rs`). So the next owner can give a request that comes again its first reply
//! (`data/values/replies.rs`). Only a replica set that a majority knows can commit values (`slot/values/replicas.rs`), and
//! the next owner waits for one of these replicas (`procedures/claim/values.rs`). Of two tables, usually one wins as a
//! whole (`data/values/merge.rs`). Jobs are values, too, and the owner knows the free workers (`slot/values/workers.rs`).
//!
//! **Backend.** The owner knows which users are online, which channels have subscribers (`slot/presence.rs`), and which
//! connections a user has (`slot/connections.rs`). If the operator's backend wants to know it, each change makes an event on
//! all nodes that hold the slot, and so does each publication (`data/slot_data/events.rs`). The owner tells the event, and
//! all forget it when the backend has confirmed it (`procedures/webhooks.rs`).
//!
//! **Death of an owner.** Its slots now belong to the next nodes, which have copies already. They claim the
//! slots. A new owner puts each change into its own log again, unless it knows that the change is committed
//! (`slot/replication/changes.rs`). Gateways send again what wasn't answered, and the new owner knows by the numbers
//! what it has already.
//!
//! **Split.** If a network fault cuts the cluster in two, both parts may own a slot and append to the same
//! stream. Its *lines* then part. Here, `E1:2` is offset 2 in epoch E1:
//!
//! ```text
//! left part     E1:1 hello   E1:2 left
//! right part    E1:1 hello   E2:2 right
//! afterwards    E1:1 hello   E2:2 right   E3:3 left
//! ```
//!
//! When the parts meet again, the owner with the lower epoch steps down (`procedures/claim/announce.rs`). The line with the
//! higher epoch stays (`data/stream/merge.rs`). The owner appends to it, under a new epoch, the publications
//! that only the other line has (`data/slot_data/detached.rs`). The stream remembers the old names, so the clients of
//! both parts can go on (`data/stream/forks.rs`).
//!
//! **Why no acknowledged publication is lost.** Several nodes hold it before it is acknowledged. Each new
//! owner asks all living nodes for what it lacks. A node that has promised a higher epoch doesn't help an old
//! owner to commit anything. And a node keeps its copy until the publications in it expire, and reports it
//! until the owner has everything that is in it (`procedures/orphans.rs`). `docs/guarantees.md` says where this ends.
#![deny(clippy::disallowed_methods)]

mod cluster;
mod data;
pub mod owner;
mod procedures;
mod slot;
pub mod validate;

pub use cluster::{placement, quorum, serving, state, view};
pub use data::{slot_data, stream, user, values};
pub use procedures::claim::MissingValues;
pub(crate) use procedures::claim::{IncomingPrepare, LocalInterest};
pub use procedures::{disk, pull, replay, replication_report, restore, webhooks};
pub use slot::log::{UNCOMMITTED_BYTES_MAX, UNCOMMITTED_MAX};
pub use slot::{counters, headroom, journal, output, parked, presence, replication, subscribers};

#[cfg(test)]
mod tests;
