//! A map keyed by channel that tracks its own memory usage. Values can only be mutated through a guard, which measures
//! their size before and after.
use std::ops::{Deref, DerefMut};

use orbweb_primitives::memory_size::{ALLOC_OVERHEAD, MemorySize};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::small_map::{Iter, SmallMap};

/// A map keyed by channel, with a running total of its memory usage.
#[derive(Clone, Debug)]
pub(super) struct SizedMap<V> {
    entries: SmallMap<Channel, V>,
    bytes: usize,
}

/// Mutable access to a value. Updates the map's total size when dropped.
pub(crate) struct SizeGuard<'a, V: MemorySize> {
    value: &'a mut V,
    bytes: &'a mut usize,
    before: usize,
}

impl<'a, V: MemorySize> SizeGuard<'a, V> {
    fn new(value: &'a mut V, bytes: &'a mut usize) -> Self {
        let before = value.memory_size();
        Self { value, bytes, before }
    }
}

impl<V: MemorySize> Deref for SizeGuard<'_, V> {
    type Target = V;

    fn deref(&self) -> &V {
        self.value
    }
}

impl<V: MemorySize> DerefMut for SizeGuard<'_, V> {
    fn deref_mut(&mut self) -> &mut V {
        self.value
    }
}

impl<V: MemorySize> Drop for SizeGuard<'_, V> {
    fn drop(&mut self) {
        *self.bytes = *self.bytes + self.value.memory_size() - self.before;
    }
}

/// The size of an entry excluding its value: the channel name and the map's own overhead.
fn entry_overhead(channel: &Channel) -> usize {
    channel.as_str().len() + ALLOC_OVERHEAD + 2 * size_of::<Channel>()
}

impl<V: MemorySize> SizedMap<V> {
    /// Total memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn iter(&self) -> Iter<'_, Channel, V> {
        self.entries.iter()
    }

    pub(super) fn iter_from(
        &self,
        after: Option<&Channel>,
    ) -> impl Iterator<Item = (&Channel, &V)> {
        self.entries.iter_from(after)
    }

    pub(super) fn get(&self, channel: &Channel) -> Option<&V> {
        self.entries.get(channel)
    }

    pub(super) fn get_mut(&mut self, channel: &Channel) -> Option<SizeGuard<'_, V>> {
        self.entries.get_mut(channel).map(|value| SizeGuard::new(value, &mut self.bytes))
    }

    pub(super) fn get_or_insert_with(
        &mut self,
        channel: &Channel,
        make: impl FnOnce() -> V,
    ) -> SizeGuard<'_, V> {
        let bytes = &mut self.bytes;
        let value = self.entries.get_or_insert_with(channel.clone(), || {
            let created = make();
            *bytes += created.memory_size() + entry_overhead(channel);
            created
        });
        SizeGuard::new(value, bytes)
    }

    /// Inserts a value for a channel that has none.
    pub(super) fn insert(&mut self, channel: Channel, value: V) {
        self.bytes += value.memory_size() + entry_overhead(&channel);
        let before = self.entries.insert(channel, value);
        debug_assert!(before.is_none(), "replacing a value would corrupt the tracked size");
    }

    pub(super) fn remove(&mut self, channel: &Channel) {
        if let Some(value) = self.entries.remove(channel) {
            self.bytes -= value.memory_size() + entry_overhead(channel);
        }
    }

    /// Keeps the entries for which `keep` is true.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(&V) -> bool) {
        let bytes = &mut self.bytes;
        self.entries.retain(|channel, value| {
            let keep = keep(value);
            if !keep {
                *bytes -= value.memory_size() + entry_overhead(channel);
            }
            keep
        });
    }

    /// Mutates all values.
    pub(super) fn for_each_mut(&mut self, mut change: impl FnMut(&mut V)) {
        for value in self.entries.values_mut() {
            change(&mut SizeGuard::new(value, &mut self.bytes));
        }
    }

    /// Whether the tracked size is correct. Slow: it measures every value.
    pub(super) fn is_size_consistent(&self) -> bool {
        let entries =
            self.entries.iter().map(|(channel, v)| v.memory_size() + entry_overhead(channel));
        self.bytes == entries.sum::<usize>()
    }
}

impl<V> Default for SizedMap<V> {
    fn default() -> Self {
        Self { entries: SmallMap::default(), bytes: 0 }
    }
}

/// Maps with equal entries are equal, regardless of their memory usage.
impl<V: PartialEq> PartialEq for SizedMap<V> {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use crate::data::slot_data::{NewPublication, SlotData};
    use orbweb_protocol::channel::{Channel, ChannelOptions};
    use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
    use orbweb_protocol::message::{Message, OperationId};
    use orbweb_protocol::time::Millis;
    use orbweb_protocol::user::{Stamp, StampedChange, UserChange};

    const OPTIONS: ChannelOptions = ChannelOptions {
        history_size: 5,
        history_ttl_ms: 10_000,
        presence: false,
        join_leave: false,
    };

    /// A step that changes the data of one of two nodes.
    #[derive(Clone, Debug)]
    enum Step {
        Publish { channel: u8, bytes: usize, has_key: bool },
        Commit,
        Wait { ms: u64, is_owner: bool },
        Pull,
        Set { user: u8, bytes: usize },
        Delete { user: u8 },
        TakeDetached,
    }

    fn step() -> impl Strategy<Value = (bool, Step)> {
        let step = prop_oneof![
            6 => (0..3_u8, 0..2_000_usize, any::<bool>())
                .prop_map(|(channel, bytes, has_key)| Step::Publish { channel, bytes, has_key }),
            2 => Just(Step::Commit),
            2 => (0..200_000_u64, any::<bool>()).prop_map(|(ms, is_owner)| Step::Wait { ms, is_owner }),
            2 => Just(Step::Pull),
            2 => (0..3_u8, 0..100_usize).prop_map(|(user, bytes)| Step::Set { user, bytes }),
            1 => (0..3_u8).prop_map(|user| Step::Delete { user }),
            1 => Just(Step::TakeDetached),
        ];
        (any::<bool>(), step)
    }

    fn numbered_channel(kind: &str, number: u8) -> Channel {
        Channel::parse(&format!("{kind}{number}")).expect("a name")
    }

    /// Two nodes that change independently and may pull snapshots from each other.
    #[derive(Default)]
    struct Pair {
        replicas: [SlotData; 2],
        number: u64,
        now: Millis,
    }

    impl Pair {
        fn apply(&mut self, node: usize, step: &Step) {
            self.number += 1;
            let (number, now) = (self.number, self.now);
            let epoch = Epoch { term: 1 + number / 10, owner: Incarnation(node as u128) };
            let operation = OperationId { requester: Incarnation(9), number };
            let parts = self.replicas[1 - node].snapshot_parts(Slot(0), &[], now);
            let slot_data = &mut self.replicas[node];
            match step {
                Step::Publish { channel, bytes, has_key } => {
                    let data = vec![b'x'; *bytes].into();
                    let message = Arc::new(Message { data, ..Message::default() });
                    let key = has_key.then(|| format!("key-{}", bytes % 7).into());
                    let new = NewPublication::new(
                        numbered_channel("c", *channel),
                        OPTIONS,
                        operation,
                        message,
                    );
                    slot_data.append(
                        NewPublication { key, ..new },
                        Stamp { epoch, index: number },
                        now,
                    );
                }
                Step::Commit => slot_data.commit_all(Epoch::NONE),
                Step::Wait { ms, is_owner } => {
                    self.now = now + *ms;
                    slot_data.expire(self.now, *is_owner);
                    for (channel, position) in slot_data.idle_streams(self.now) {
                        slot_data.remove_stream(&channel, position);
                    }
                    for (user, up_to) in slot_data.purgeable_user_tombstones(self.now) {
                        slot_data.purge_user_tombstones(&user, up_to);
                    }
                }
                Step::Pull => {
                    for part in parts {
                        let _is_complete = slot_data.merge_from(part, false, now);
                    }
                }
                Step::Set { user, bytes } => {
                    let (key, value) = ("key".into(), vec![b'1'; *bytes].into());
                    let change = UserChange::Set { key, value };
                    let stamped = StampedChange { stamp: Stamp { epoch, index: number }, change };
                    slot_data.update_user(
                        &numbered_channel("#u", *user),
                        1_000,
                        None,
                        stamped,
                        now,
                    );
                }
                Step::Delete { user } => {
                    let change = UserChange::Delete { key: "key".into() };
                    let stamped = StampedChange { stamp: Stamp { epoch, index: number }, change };
                    slot_data.update_user(
                        &numbered_channel("#u", *user),
                        1_000,
                        None,
                        stamped,
                        now,
                    );
                }
                Step::TakeDetached => drop(slot_data.take_detached(now)),
            }
        }
    }

    proptest! {
        #[test]
        fn memory_accounting_is_correct_after_any_steps(steps in prop::collection::vec(step(), 1..60)) {
            let mut pair = Pair::default();
            for (first, step) in steps {
                pair.apply(usize::from(first), &step);
                prop_assert!(pair.replicas.iter().all(SlotData::is_size_consistent), "after {step:?}");
            }
        }
    }
}
