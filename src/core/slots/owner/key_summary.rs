//! Reports on the values of all slots of this node: which slots have keys, and how much memory they use.
use std::collections::BTreeMap;

use super::Ownership;
use crate::slot::node_state::SlotState;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{KeyCount, KeySpace, KeySummary, ValueUsage};
use orbweb_replication::SetPhase;
use orbweb_values::table::SpaceUsage;

/// The maximum number of expired keys that one summary examines. The counts include further ones until they are
/// removed, as in Redis.
const EXPIRED_KEYS_MAX: usize = 16_384;
/// One step of [`Ownership::add_space_usage`] examines about this many slots and keys.
const USAGE_STEP_SIZE: usize = 8_192;

impl Ownership {
    /// Summarises this node's keys. The work doesn't depend on their number.
    pub fn key_summary(&self, space: KeySpace, now: Millis) -> KeySummary {
        let served = self.replication.slots.iter().filter(|slot| self.serves_values(slot, now));
        let mut summary =
            KeySummary { served: served.map(|slot| slot.id).collect(), ..KeySummary::default() };
        let (mut with_keys, mut budget) = (Vec::new(), EXPIRED_KEYS_MAX);
        let mut counts = BTreeMap::<KeySpace, KeyCount>::new();
        for slot in self.node.slots_with_data() {
            let table = &self.replication.slots.data(*slot).expect("the slot has data").values;
            with_keys.extend(table.counts().get(&space).filter(|it| it.keys > 0).map(|_| *slot));
            if !summary.served.contains(*slot) {
                continue;
            }
            for (space, it) in table.counts() {
                *counts.entry(*space).or_default() += *it;
            }
            for key in table.expired_keys(now).take(budget) {
                let count = counts.entry(key.space()).or_default();
                (count.keys, count.with_ttl, budget) =
                    (count.keys - 1, count.with_ttl - 1, budget - 1);
            }
        }
        counts.retain(|_, count| count.keys > 0);
        (summary.with_keys, summary.counts) = (with_keys.into_iter().collect(), counts);
        summary
    }

    /// The served slots that have recently had keys of [`KeySpace::MOVES`].
    pub fn slots_with_moves(&self, now: Millis) -> Vec<Slot> {
        self.scan
            .with_moves()
            .filter(|slot| self.serves_values(&self.replication.slots[*slot], now))
            .collect()
    }

    fn serves_values(&self, slot: &SlotState, now: Millis) -> bool {
        let phase = slot
            .owner()
            .filter(|owned| !owned.may_miss_registered_data(&self.node, now))
            .map(|owned| owned.set_phase(&self.node, now));
        self.node.cluster.required_replicas() > 0
            && matches!(phase, Some(SetPhase::Unused | SetPhase::Serving))
    }

    /// Adds the keys and the memory of each key space, for some of the owned slots from `first` on. Returns the slot
    /// at which the next step starts.
    pub fn add_space_usage(
        &self,
        first: Slot,
        usage: &mut BTreeMap<KeySpace, SpaceUsage>,
    ) -> Option<Slot> {
        let mut examined = 0;
        for slot in self.node.slots_with_data().range(first..).filter(|slot| self.owns(**slot)) {
            if examined >= USAGE_STEP_SIZE {
                return Some(*slot);
            }
            examined += 1 + self
                .replication
                .slots
                .data(*slot)
                .expect("the slot has data")
                .values
                .add_usage(usage);
        }
        None
    }

    /// The memory usage of values, and the numbers of removed keys.
    pub fn value_usage(&self) -> ValueUsage {
        let (memory, counters) = (&self.node.app.memory, &self.node.app.counters);
        ValueUsage {
            bytes: memory.usage.breakdown.values,
            bytes_max: memory.usage.values_max_bytes,
            expired: counters.values_expired,
            evicted: counters.values_evicted,
        }
    }
}
