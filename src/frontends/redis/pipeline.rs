//! Pipelining. A connection collects the commands that it has received, and runs them in *rounds*. A round has the next
//! commands on one slot, as one *batch*: the owner runs them in order, and commits them together. Reads, and plain
//! `SET`s, needn't wait for those on other slots, so their round may have a batch for each slot.
//!
//! `command.rs` has what a batch consists of, and `batch.rs` sends it. A command that is too large for a batch, or that
//! needs several slots, is left to the session, which runs it *alone*.
mod batch;
mod command;

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::future::join_all;
use smallvec::{SmallVec, smallvec};

use super::errors::AFTER_REFUSED_READ;
use super::remote::{BATCH_BYTES, BATCH_LEN_MAX};
use super::resp::Resp;
use super::service::RedisService;
use batch::{Batch, BatchResult, Outcome};
pub(crate) use command::Command;
use command::{Access, Profile};
use orbweb_client::bus::Bus;
use orbweb_client::store::Withdrawal;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::ClusterLayout;
use orbweb_runtime::memory::{MemoryCategory, MemoryTracker};

/// Memory for each command and for each of its keys, in addition to the arguments.
const ENTRY_BYTES: usize = 256;
/// Memory is reserved in such steps. That of a connection covers the first.
const RESERVATION_BYTES: usize = 16 << 10;
/// The number of entries that an idle connection has room for.
const RETAINED_CAPACITY: usize = 16;
/// The initial limit for the slots of a round. It doubles while the replies are small.
const SLOTS_MIN: usize = 16;
/// The maximum number of slots in a round.
const SLOTS_MAX: usize = 128;
/// Reads beyond this size are repeated later, so that a client that doesn't read its replies holds little memory.
const UNREAD_BYTES_MAX: usize = 2 << 20;

/// The commands of one connection that have no reply yet.
pub(super) struct RedisPipeline {
    /// In request order.
    entries: VecDeque<Entry>,
    /// The layout that has placed their keys.
    layout: Option<Arc<ClusterLayout>>,
    bytes: usize,
    memory: Option<MemoryTracker>,
    /// Whether further commands must wait until all entries have their replies.
    is_sealed: bool,
    /// The limit for the commands of the next round. It falls when an owner runs only some.
    len_max: usize,
    slots_max: usize,
    /// Whether there are subscription changes that other nodes may not know yet.
    needs_sync: bool,
}

enum Entry {
    Waiting(Command, Profile),
    Settled(Settled),
}

/// A command that needs no further round.
pub(super) enum Settled {
    Reply(Resp),
    /// It hasn't run. No later command on its slot has.
    Alone(Command),
    /// A blocking pop has found no member.
    Blocked(Command),
}

/// The indexes of the entries of one batch.
type Indexes = SmallVec<[usize; 4]>;

impl Default for RedisPipeline {
    fn default() -> Self {
        Self {
            entries: VecDeque::new(),
            layout: None,
            bytes: 0,
            memory: None,
            is_sealed: false,
            len_max: BATCH_LEN_MAX,
            slots_max: SLOTS_MIN,
            needs_sync: false,
        }
    }
}

impl std::fmt::Debug for RedisPipeline {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedisPipeline").field("len", &self.entries.len()).finish_non_exhaustive()
    }
}

impl RedisPipeline {
    /// Whether all earlier commands have their replies.
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether, in addition, all nodes know the connection's subscriptions.
    pub(super) fn is_idle(&self) -> bool {
        self.entries.is_empty() && !self.needs_sync
    }

    /// Whether a command or a reply may be pushed.
    pub(super) fn has_room(&self) -> bool {
        !self.is_sealed && !self.needs_sync
    }

    /// Appends a command whose keys `layout` has placed, like those of the others.
    pub(super) fn push(
        &mut self,
        command: Command,
        layout: &Arc<ClusterLayout>,
        service: &RedisService,
    ) {
        let Some(profile) = command.profile(&service.context.store) else {
            self.is_sealed = true;
            return self.entries.push_back(Entry::Settled(Settled::Alone(command)));
        };

        self.layout.get_or_insert_with(|| layout.clone());
        self.is_sealed = command.may_block();
        self.entries.push_back(Entry::Waiting(command, profile));
        self.reserve(profile.bytes + profile.parts * ENTRY_BYTES, service);
    }

    /// Appends a reply that must follow those of the earlier commands.
    pub(super) fn push_reply(&mut self, reply: Resp, service: &RedisService) {
        self.reserve(reply.encoded_size() + ENTRY_BYTES, service);
        self.entries.push_back(Entry::Settled(Settled::Reply(reply)));
    }

    /// Counts the memory of an entry. If there is too little, the entry is the last.
    fn reserve(&mut self, bytes: usize, service: &RedisService) {
        let steps = (self.bytes + bytes) / RESERVATION_BYTES - self.bytes / RESERVATION_BYTES;
        self.bytes += bytes;
        if self.bytes >= BATCH_BYTES {
            self.is_sealed = true;
        } else if steps > 0 {
            let new_tracker = || service.context.memory.tracker(MemoryCategory::Ports);
            let memory = self.memory.get_or_insert_with(new_tracker);
            self.is_sealed |= !memory.try_add(steps * RESERVATION_BYTES);
        }
    }

    /// Takes the first entry, unless it needs a round.
    pub(super) fn pop(&mut self) -> Option<Settled> {
        let first = self.entries.pop_front_if(|entry| matches!(entry, Entry::Settled(_)));
        let Some(Entry::Settled(settled)) = first else { return None };

        self.is_sealed = true;
        if self.entries.is_empty() {
            self.clear();
        }
        Some(settled)
    }

    /// Gives an error to each command that may write and hasn't run.
    pub(super) fn refuse_writes(&mut self) {
        for entry in &mut self.entries {
            if let Entry::Waiting(command, _) | Entry::Settled(Settled::Alone(command)) = entry
                && command.may_write()
            {
                *entry = Entry::Settled(Settled::Reply(AFTER_REFUSED_READ));
            }
        }
    }

    /// Drops all entries.
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.entries.shrink_to(RETAINED_CAPACITY);
        self.layout = None;
        self.bytes = 0;
        self.memory = None;
        self.is_sealed = false;
        self.len_max = BATCH_LEN_MAX;
    }

    /// Runs the next round. Returns the unsupported commands that its scripts have called.
    pub(super) async fn run_round(
        &mut self,
        service: &RedisService,
        withdrawal: &Withdrawal,
    ) -> Vec<String> {
        let layout = self.layout.as_ref().expect("a waiting command has a layout");
        // Most clients wait for each reply, so there is nothing to group or to adapt.
        if self.entries.len() == 1 {
            let commands = SmallVec::from_buf([self.entries[0].waiting()]);
            let mut result = Batch { service, layout, withdrawal, commands }.run().await;
            self.entries[0].settle(result.outcomes.pop().expect("a single command has an outcome"));
            return result.unknown_commands;
        }

        let round = self.next_round();
        let batch = |indexes: &Indexes| {
            let commands = indexes.iter().map(|index| self.entries[*index].waiting()).collect();
            Batch { service, layout, withdrawal, commands }
        };

        let mut results: SmallVec<[_; 1]> = match &round[..] {
            [(_, indexes)] => smallvec![batch(indexes).run().await],
            _ => {
                let batches: Vec<_> =
                    round.iter().map(|(_, indexes)| batch(indexes).run()).collect();
                join_all(batches).await.into()
            }
        };
        let unknown_commands =
            results.iter_mut().flat_map(|result| result.unknown_commands.drain(..)).collect();
        self.settle(&round, results);
        unknown_commands
    }

    /// The batches that may run at the same time.
    fn next_round(&self) -> SmallVec<[(Slot, Indexes); 1]> {
        let mut round = SmallVec::<[(Slot, Indexes); 1]>::new();
        let first = self.entries[0].waiting().1;
        let mut is_unordered = matches!(first.access, Access::Read | Access::PlainSet);
        let mut bytes = 0;

        let entries = self.entries.iter().enumerate();
        let unanswered =
            entries.filter(|(_, entry)| !matches!(entry, Entry::Settled(Settled::Reply(_))));
        for (index, entry) in unanswered.take(self.len_max) {
            let Entry::Waiting(_, profile) = entry else { break };
            let position = round.iter().position(|(slot, _)| *slot == profile.slot);
            is_unordered &= profile.access == first.access;
            bytes += profile.bytes;

            let slots = round.len() + usize::from(position.is_none());
            let slots_max = if is_unordered { self.slots_max } else { 1 };
            match position {
                _ if slots > slots_max || index > 0 && bytes > BATCH_BYTES => break,
                Some(position) => round[position].1.push(index),
                None => round.push((profile.slot, smallvec![index])),
            }
        }
        round
    }

    /// Records the outcomes of a round, and adapts the size of the next one to them.
    fn settle(&mut self, round: &[(Slot, Indexes)], results: SmallVec<[BatchResult; 1]>) {
        let has_failed = results.iter().any(|result| result.has_failed);
        let mut read_bytes = 0;
        let mut settled = 0;
        for ((_, indexes), result) in round.iter().zip(results) {
            for (index, outcome) in indexes.iter().zip(result.outcomes) {
                if result.is_repeatable
                    && let Outcome::Reply(reply) = &outcome
                {
                    read_bytes += reply.encoded_size();
                }
                // All later reads are repeated, too, so that none returns an older value than an earlier one.
                if settled == 0 || read_bytes <= UNREAD_BYTES_MAX {
                    self.entries[*index].settle(outcome);
                    settled += 1;
                }
            }
        }

        let sent: usize = round.iter().map(|(_, indexes)| indexes.len()).sum();
        self.len_max = match (settled == sent, has_failed) {
            (true, false) => 2 * self.len_max,
            (true, true) => self.len_max,
            (false, false) => 2 * settled,
            (false, true) => sent / 2,
        }
        .clamp(1, BATCH_LEN_MAX);

        if read_bytes > UNREAD_BYTES_MAX {
            self.slots_max = self.slots_max.min(settled);
        } else if round.len() == self.slots_max {
            self.slots_max = SLOTS_MAX.min(2 * self.slots_max);
        }
    }

    /// Returns whether subscriptions may change. They may not while key-value commands have no reply.
    pub(super) fn try_start_subscription_change(&mut self) -> bool {
        self.needs_sync |= self.is_idle();
        self.needs_sync
    }

    /// Waits until all nodes know the subscriptions. Confirmations may be sent only after that.
    pub(super) async fn sync_subscriptions(&mut self, bus: &Bus) {
        if std::mem::take(&mut self.needs_sync) {
            Box::pin(bus.sync()).await;
        }
    }
}

impl Entry {
    fn waiting(&self) -> (&Command, &Profile) {
        let Self::Waiting(command, profile) = self else {
            unreachable!("a round has only waiting commands")
        };
        (command, profile)
    }

    fn settle(&mut self, outcome: Outcome) {
        let Self::Waiting(command, _) =
            std::mem::replace(self, Self::Settled(Settled::Reply(Resp::Nil)))
        else {
            unreachable!("a round has only waiting commands")
        };
        *self = Self::Settled(match outcome {
            Outcome::Reply(Resp::Nil | Resp::NilArray) if command.may_block() => {
                Settled::Blocked(command)
            }
            Outcome::Reply(reply) => Settled::Reply(reply),
            Outcome::Alone => Settled::Alone(command),
        });
    }
}
