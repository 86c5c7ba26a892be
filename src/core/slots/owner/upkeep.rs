//! Periodic work on the data and the subscribers of many slots.
use super::Ownership;
use crate::data::slot_data::SlotData;
use crate::slot::memory::MemoryUsage;
use crate::slot::node_state::{Log, NodeState, Slots};
use crate::slot::output::Output;
use crate::slot::owned::OwnedSlot;
use crate::slot::replica::AnySlot;
use crate::slot::values::KEYS_PER_CHANGE;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{Lane, PeerFrame, SlotDigest};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{CacheRule, GroupId, KeySpace};

/// How often the memory usage is measured. Changes of data in between are accounted for at once.
const MEASURE_INTERVAL_MS: u64 = 500;
/// How many expired values and tombstones one tick removes: about 160,000 per second.
const REMOVED_KEYS_PER_TICK: usize = 8_192;

impl Ownership {
    /// Compares the fingerprints of a requester's interest with this node's records for the slots that it owns.
    pub(super) fn compare_interest(
        &mut self,
        requester: Incarnation,
        digests: &[SlotDigest],
        now: Millis,
        out: &mut Output,
    ) {
        let cx = self.node.context(now, out);
        let compared = digests.iter().filter_map(|remote| {
            // This changes no data of the slot, so it isn't marked for the scan.
            let has_changed = self.replication.slots.has_changed(remote.slot);
            let mut owned =
                OwnedSlot::from(self.replication.slots.get_unmarked(remote.slot)?.owned()?);
            let comparison = owned.compare_interest(requester, remote.digest, has_changed, &cx);
            if comparison.equal {
                owned.state.unreported_requesters.retain(|node| *node != requester);
            }
            Some(comparison)
        });

        let slots: Vec<_> = compared.collect();
        if !slots.is_empty() {
            out.send(requester, Lane::Data, PeerFrame::DigestResponse { slots });
        }
    }

    /// Removes expired values and old tombstones, up to a limit. The next tick continues.
    pub(super) fn remove_due_values(&mut self, now: Millis, out: &mut Output) {
        let cx = &mut self.node.context(now, out);
        let mut removed = 0;
        // Each round visits every slot once, so that one slot with many keys delays no other.
        while !cx.node.app.pending.due_values.is_empty() {
            for slot in cx.node.app.pending.due_values.clone() {
                let count = AnySlot(&mut self.replication.slots[slot]).remove_due_values(cx);
                if count < KEYS_PER_CHANGE {
                    cx.node.app.pending.due_values.remove(&slot);
                }
                removed += count;
                if removed >= REMOVED_KEYS_PER_TICK {
                    return;
                }
            }
        }
    }

    /// Gives up the beginnings of streams that no missing node will bring back.
    pub(super) fn give_up_beginnings(&mut self, now: Millis, out: &mut Output) {
        let mut slots = std::mem::take(&mut self.node.app.pending.with_continuations);
        let cx = &mut self.node.context(now, out);
        slots.retain(|slot| {
            let owned = OwnedSlot::of(&mut self.replication.slots, *slot);
            owned.is_some_and(|mut it| !it.give_up_beginnings(cx))
        });
        cx.node.app.pending.with_continuations = slots;
    }

    /// Removes dead requesters that are still subscribed. A late frame can add a dead requester to the subscribers again.
    pub(super) fn sweep_subscribers(&mut self, now: Millis, out: &mut Output) {
        let NodeState { me, departures, cluster, app, .. } = &mut self.node;
        let requesters = app.pending.requesters.iter().copied().filter(|it| it != me);
        for requester in departures.sweep(requesters, cluster, now) {
            self.node.app.pending.requesters.remove(&requester);
            for slot in self.replication.slots.all_owned() {
                OwnedSlot::from(slot).remove_requester(requester, &mut self.node.context(now, out));
            }
        }
    }

    /// Measures the memory usage periodically, and updates the headroom.
    pub(super) fn measure_memory(&mut self, now: Millis) {
        let (slots, node) = (&self.replication.slots, &self.node);
        if now.since(node.app.memory.usage.measured_at) >= MEASURE_INTERVAL_MS {
            assert_memory_usage(slots, node);
            let logs = node.slots_with_changes().filter_map(|slot| slots.get(slot)?.log());
            let is_spare = |slot: &&Slot| {
                !slots.owns(**slot) && !node.cluster.is_designated_replica(node.me, **slot)
            };
            let spares =
                node.large_slots().iter().filter(is_spare).filter_map(|slot| slots.data(*slot));

            self.node.app.memory.usage = MemoryUsage {
                measured_at: now,
                queued_bytes: (logs.map(Log::bytes).sum::<usize>() + node.app.parked.bytes())
                    as u64,
                spare_bytes: spares.map(|it| it.values.bytes() as u64).sum(),
                largest_database: largest_database(slots, &node.app.memory.value_settings.caches),
                ..node.app.memory.usage
            };
        }

        let memory = &mut self.node.app.memory;
        memory.usage.update_headroom(&self.node.cluster, memory.value_settings.bytes_max);
    }
}

fn largest_database(slots: &Slots, caches: &[CacheRule]) -> Option<(u8, u64)> {
    let databases =
        (0..KeySpace::DATABASES).filter(|it| caches.iter().all(|cache| cache.database != *it));
    let sizes = databases.filter_map(|database| {
        let slot = Slot::for_bytes(&GroupId::of_database(database).to_bytes(), slots.count());
        let table = &slots.data(slot)?.values;
        let count = table.counts().get(&KeySpace::Database(database))?;
        (count.keys > 0).then(|| (database, table.bytes() as u64))
    });
    sizes.max_by_key(|(_, bytes)| *bytes)
}

/// Asserts that the running totals are the sums over all slots.
fn assert_memory_usage(slots: &Slots, node: &NodeState) {
    let usage = &node.app.memory.usage;
    let sum = |bytes: fn(&SlotData) -> usize| -> u64 {
        let data = node.slots_with_data().iter().filter_map(|slot| slots.data(*slot));
        data.map(|data| bytes(data) as u64).sum()
    };
    debug_assert_eq!(usage.stored_bytes, sum(SlotData::bytes) + usage.breakdown.presence);
    debug_assert_eq!(usage.breakdown.values, sum(|data| data.values.bytes()));
}
