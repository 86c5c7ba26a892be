//! The data of a node's slots, and the requests for it. This crate combines streams, users and values, and is the
//! application of `orbweb_replication`: read that crate's page first. The delivery state machine passes in events and the
//! time, and gets back the frames to send (`slot/output.rs`). Nothing here reads a clock, opens a socket or spawns a task.
//!
//! Each directory depends only on itself and on those listed before it.
//!
//! | | |
//! | --- | --- |
//! | `data` | all that a node stores for one slot, with its changes, snapshots and merges |
//! | `slot` | what one slot does as an owner or a follower. `slot/replicated.rs` and `slot/application.rs` implement the protocol's traits |
//! | `owner` | the entry points, and the procedures that span many slots |
//!
//! **Changes.** The owner describes each change before it makes it (`Change`), and *proposes* it (`slot/changes.rs`). The
//! owner, its followers and a replay of the disk all *apply* it with one function, and later *commit* it with another
//! (`data/slot_data/changes.rs`). Only merges and expiry modify a slot's data without a change. The data is private to
//! `slot/replica.rs`, so the compiler allows no other way. Values and revocations are committed by the registered set, and
//! all else by any replicas.
//!
//! **Operations run once.** A requester numbers its operations, and retries each until it gets a response. Before that, it
//! asks the owner which are missing (`owner/inquiries.rs`). The numbers are replicated with the changes, so any owner can
//! tell whether one has run (`slot/outcomes.rs`).
//!
//! **Publication** to a channel with history.
//!
//! 1. The owner appends it to the channel's stream (`orbweb_streams`) and to the log (`slot/requests/operations.rs`).
//! 2. Once it is committed, the owner responds to the publisher's node, and delivers it to subscribers (`slot/commit.rs`).
//! 3. With a replication factor of 2, the follower knows that the publication is committed as soon as it has stored it. It
//!    delivers the publication to its own node's clients at once, and responds to the publisher if that is one of them
//!    (`slot/follower.rs`). The code calls this *early delivery*.
//!
//! A publication to a channel *without* history isn't replicated. The owner only relays it (`owner/fanout.rs`), and the
//! publisher's node keeps it until all nodes with subscribers have it (`delivery/fanout.rs`).
//!
//! **Resume.** A client that reconnects sends its position. Its node requests the later publications from the owner
//! (`delivery/router/subscriptions.rs`), and the owner reads them from the stream (`slot/requests/queries.rs`).
//!
//! **A new owner.** With its promise, each node reports what its clients subscribe to (`slot/takeover.rs`). The new owner
//! appends each publication to its own log again, unless it knows that it is committed. After a partition, a stream may
//! have two *branches*. The one with the higher epoch is kept (`streams/stream/merge.rs`), and the owner appends the
//! publications that only the other has (`data/slot_data/detached.rs`).
//!
//! **Values.** The owner executes a request (`values/execution.rs`), and logs the result together with the reply
//! (`slot/values.rs`). So the next owner can respond to a retry with the original reply. Jobs are values, too, and the
//! owner tracks the idle workers (`slot/values/workers.rs`). It also logs the removal of values that have expired
//! (`slot/values/removal.rs`), or that it evicts from a cache (`owner/eviction.rs`). A script runs outside the state
//! machines, on the owner's node, while other writes to its slot wait (`slot/values/scripts.rs`).
//!
//! **Webhooks.** The owner knows which users are online, which channels have subscribers (`slot/presence.rs`), and which
//! connections a user has (`slot/connections.rs`). If the backend subscribes to these events, each change creates an event
//! on all replicas of the slot, and so does each publication (`data/slot_data/events.rs`). The owner dispatches the event,
//! and all replicas delete it when the backend has acknowledged it (`owner/webhooks.rs`).
#![forbid(unsafe_code)]
#![deny(clippy::disallowed_methods)]

mod data;
pub mod mutant;
pub mod origin;
pub mod owner;
mod slot;
pub mod validate;

pub use data::slot_data;
pub use owner::{disk, fanout, replay, restore, webhooks};
pub use slot::{counters, journal, memory, output, parked, sessions};
