//! A slot's list and register, as the protocol sees them: this is all that `Replicated` needs.
use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use orbweb_primitives::frames::{Lane, SNAPSHOT_PART_BYTES};
use orbweb_primitives::ids::{Incarnation, Slot, Stamp};
use orbweb_primitives::time::Millis;
use orbweb_replication::{
    CommitRule, DiskRule, Measured, MessageOf, NextPart, RegisteredData, Replicated, SummaryScope,
};

use crate::list::List;
use crate::register::{Content, Register, Version};
use crate::requests::{Operation, Request, Response, Server};

/// The snapshot of a large slot has this many parts. Each takes as long on a link as a full one.
const LARGE_PARTS: usize = 6;

#[derive(Clone, Debug, Default)]
pub(crate) struct Data {
    pub(crate) list: List,
    pub(crate) register: Register,
    /// Whether the slot stands for one with megabytes of data.
    pub(crate) is_large: bool,
}

#[derive(Clone, Debug)]
pub(crate) enum Change {
    Append(Vec<u64>),
    /// The next version of the register that has the digest `base`.
    Write {
        version: Version,
        base: u64,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) list: List,
    /// Only in the last part.
    pub(crate) register: Option<Register>,
    pub(crate) bytes: usize,
}

#[derive(Debug, Default)]
pub(crate) struct OwnerState {
    /// The version with which this owner took over the register.
    pub(crate) takeover: Option<Stamp>,
    /// Responses that wait for the confirmation of the replica set.
    pub(crate) held: Vec<Response>,
}

/// The changes that a follower has received, and has yet to apply or to commit. Each has its index in the log.
pub(crate) type Pending = VecDeque<(u64, Arc<Change>)>;

/// What a node does in one event.
#[derive(Default)]
pub(crate) struct Output {
    pub(crate) messages: Vec<(Incarnation, Lane, MessageOf<Server>)>,
    pub(crate) responses: Vec<Response>,
    /// The items and values that it has stored in memory.
    pub(crate) stored: Vec<u64>,
    pub(crate) won: Vec<Slot>,
    pub(crate) has_caught_up: bool,
}

impl Output {
    /// The writes of the register that are acknowledged.
    pub(crate) fn writes(&self) -> impl Iterator<Item = Request> {
        self.responses.iter().map(|it| it.request).filter(|it| it.operation == Operation::Write)
    }
}

impl Data {
    /// All items of the list, and all values of the register.
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.list.items().chain(self.register.values(None))
    }

    /// Applies a change, unless it doesn't continue the register. Returns whether the data has it now.
    pub(crate) fn apply(&mut self, change: &Change) -> bool {
        match change {
            Change::Append(items) => {
                for item in items {
                    self.list.add(*item);
                }
            }
            Change::Write { version, .. } if self.register.contains(version.stamp) => {}
            Change::Write { version, base } if *base == self.register.digest() => {
                self.register.push(*version)
            }
            Change::Write { .. } => return false,
        }
        true
    }

    pub(crate) fn commit(&mut self, change: &Change) {
        match change {
            Change::Append(items) => {
                for item in items {
                    self.list.commit(*item);
                }
            }
            // Any replicas commit a takeover. The register that it continues is committed once the set has it.
            Change::Write { version, .. } if version.content == Content::Takeover => {}
            Change::Write { version, .. } => self.register.commit(version.stamp),
        }
    }

    fn has(&self, change: &Change) -> bool {
        match change {
            Change::Append(items) => items.iter().all(|item| self.list.contains(*item)),
            Change::Write { version, .. } => self.register.contains(version.stamp),
        }
    }
}

impl Change {
    /// The items or the value that it stores.
    pub(crate) fn numbers(&self) -> &[u64] {
        match self {
            Self::Append(items) => items,
            Self::Write { version: Version { content: Content::Value(value), .. }, .. } => {
                std::slice::from_ref(value)
            }
            Self::Write { .. } => &[],
        }
    }
}

impl Replicated for Server {
    type Data = Data;
    type Change = Change;
    type Summary = BTreeSet<u64>;
    type Snapshot = VecDeque<Part>;
    type Part = Part;
    type Assembler = ();
    type Report = ();
    type Waiters = Option<Request>;
    type Owner = OwnerState;
    type Follower = Pending;
    type Output = Output;

    fn change_bytes(change: &Change) -> usize {
        size_of::<Change>() + size_of_val(change.numbers())
    }

    fn commit_rule(change: &Change) -> CommitRule {
        match change {
            Change::Write { version, .. } if version.content != Content::Takeover => {
                CommitRule::RegisteredSet
            }
            Change::Write { .. } | Change::Append(_) => CommitRule::AnyReplicas,
        }
    }

    fn disk_rule(change: &Change) -> DiskRule {
        match change {
            Change::Write { .. } => DiskRule::EveryDisk,
            Change::Append(_) => DiskRule::AnyDisk,
        }
    }

    fn digest(data: &Data) -> u64 {
        let mut hasher = DefaultHasher::new();
        data.register.digest().hash(&mut hasher);
        for item in data.list.items() {
            item.hash(&mut hasher);
        }
        hasher.finish()
    }

    fn is_empty(data: &Data) -> bool {
        data.list.is_empty() && data.register.is_empty()
    }

    fn registered(data: &Data) -> RegisteredData {
        data.register.state(data.is_large)
    }

    fn is_complete(data: Option<&Data>, pending: &Pending) -> bool {
        pending.iter().all(|(_, change)| data.is_some_and(|data| data.has(change)))
    }

    fn summary(_: Slot, data: Option<&Data>, scope: SummaryScope) -> Measured<BTreeSet<u64>> {
        let items =
            data.filter(|_| scope.has_other_data).into_iter().flat_map(|data| data.list.items());
        let value: BTreeSet<u64> = items.take(scope.entries_max).collect();
        Measured { size: value.len(), value }
    }

    /// A summary doesn't describe the register.
    fn has_diverged(_: &Data, _: &BTreeSet<u64>) -> bool {
        false
    }

    fn snapshot(data: &Data, known: BTreeSet<u64>, _: Incarnation, _: Millis) -> VecDeque<Part> {
        // A node that has nearly all of a large slot needs only a small snapshot.
        let is_large = data.is_large && 2 * known.len() <= data.list.items().count();
        let (count, bytes) =
            if is_large { (LARGE_PARTS, SNAPSHOT_PART_BYTES) } else { (1, size_of::<Part>()) };

        let lists = data.list.split(count, |item| !known.contains(&item));
        let mut parts: VecDeque<Part> =
            lists.into_iter().map(|list| Part { list, register: None, bytes }).collect();
        parts[count - 1].register = Some(data.register.clone());
        parts
    }

    fn next_part(parts: &mut VecDeque<Part>, _: Millis) -> NextPart<Part> {
        let part = parts.pop_front().expect("no part is asked for after the last");
        NextPart { bytes: part.bytes, part, is_last: parts.is_empty() }
    }

    fn send(out: &mut Output, to: &[Incarnation], lane: Lane, message: MessageOf<Self>) {
        out.messages.extend(to.iter().map(|to| (*to, lane, message.clone())));
    }
}
