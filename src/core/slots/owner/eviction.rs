//! Evicts cached values when values use up their share of the memory. Like Redis, it approximates LRU: it takes a sample
//! of the cached keys that this node owns, and evicts those that were unused for longest. Each sample continues where
//! the last one ended.
use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::Ownership;
use crate::slot::node_state::{SlotContext, Slots};
use crate::slot::output::Output;
use crate::slot::owned::OwnedSlot;
use crate::slot::values::{KEYS_PER_CHANGE, OwnedValues};
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::ValueKey;
use orbweb_replication::DiskRule;

/// The number of cached keys in a sample.
const SAMPLE_KEYS: usize = 512;
/// At most one in this many keys of a sample is evicted.
const SAMPLE_DIVISOR: usize = 8;
const _: () = assert!(SAMPLE_KEYS / SAMPLE_DIVISOR <= KEYS_PER_CHANGE);
/// The maximum number of slots and keys that one sample examines.
const VISITS_MAX: usize = 8_192;
/// The maximum number of samples per event. That evicts more keys than a batch of requests adds.
const SAMPLES_MAX: usize = 8;
/// Eviction starts at this many eighths of the values' share, so that writes succeed meanwhile.
const THRESHOLD_EIGHTHS: u64 = 7;
/// Eviction frees this fraction of the share at once, beyond what is necessary.
const BATCH_DIVISOR: u64 = 256;

/// The position of the next sample.
#[derive(Debug, Default)]
pub(crate) struct Eviction {
    slot: Slot,
    after: Option<ValueKey>,
    /// Whether the last sample found nothing to evict. The next one then waits for a tick.
    is_exhausted: bool,
}

/// A cached key. The least recently used one sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    idle_ms: Reverse<u64>,
    slot: Slot,
    key: ValueKey,
    bytes: usize,
}

impl Ownership {
    /// Evicts values if this node's values are above the threshold.
    pub(crate) fn evict_for_this_node(&mut self, now: Millis, out: &mut Output) {
        let usage = &self.node.app.memory.usage;
        let threshold = usage.values_max_bytes / 8 * THRESHOLD_EIGHTHS;
        if usage.breakdown.values > threshold && !self.eviction.is_exhausted {
            let bytes = usage.breakdown.values - threshold + usage.values_max_bytes / BATCH_DIVISOR;
            self.eviction.evict(
                bytes,
                |_, _| true,
                &mut self.replication.slots,
                &mut self.node.context(now, out),
            );
        }
    }

    /// Evicts a batch of the values that are stored on a node without headroom. Such a node can't evict the values of
    /// which it is only a follower. Call this once per tick.
    pub(crate) fn evict_for_replicas(&mut self, now: Millis, out: &mut Output) {
        self.eviction.is_exhausted = false;
        let needs_memory = |it: Headroom| (Headroom::ValuesLow..Headroom::DiskFailed).contains(&it);
        let memory = &self.node.app.memory;
        if !needs_memory(memory.usage.headroom)
            && !memory.peers.values().any(|it| needs_memory(*it))
        {
            return;
        }
        let is_affected = |slot, cx: &SlotContext<'_>| {
            let replicas = || cx.node.replication_targets(slot);
            needs_memory(cx.node.app.memory.least_headroom(replicas, DiskRule::EveryDisk))
        };
        let bytes = memory.usage.values_max_bytes / BATCH_DIVISOR;
        self.eviction.evict(
            bytes,
            is_affected,
            &mut self.replication.slots,
            &mut self.node.context(now, out),
        );
    }
}

impl Eviction {
    /// Evicts about `bytes` from the slots for which `is_eligible` returns true.
    fn evict(
        &mut self,
        mut bytes: u64,
        is_eligible: impl Fn(Slot, &SlotContext<'_>) -> bool,
        slots: &mut Slots,
        cx: &mut SlotContext<'_>,
    ) {
        for _ in 0..SAMPLES_MAX {
            if bytes == 0 || cx.node.app.memory.value_settings.caches.is_empty() {
                return;
            }
            let mut sample = self.sample(&is_eligible, slots, cx);
            self.is_exhausted = sample.is_empty();
            if self.is_exhausted {
                return;
            }
            sample.sort_unstable();
            sample.truncate(sample.len().div_ceil(SAMPLE_DIVISOR));
            let mut by_slot = BTreeMap::<Slot, Vec<ValueKey>>::new();
            for candidate in sample {
                if bytes > 0 {
                    bytes = bytes.saturating_sub(candidate.bytes as u64);
                    by_slot.entry(candidate.slot).or_default().push(candidate.key);
                }
            }
            for (slot, keys) in by_slot {
                let evicted = OwnedSlot::of(slots, slot)
                    .map_or(0, |mut it| OwnedValues(&mut it).remove(keys, cx));
                cx.node.app.counters.values_evicted += evicted as u64;
            }
        }
    }

    /// Collects the next cached keys. It wraps around after the last slot, and visits each key at most once.
    fn sample(
        &mut self,
        is_eligible: impl Fn(Slot, &SlotContext<'_>) -> bool,
        slots: &mut Slots,
        cx: &SlotContext<'_>,
    ) -> Vec<Candidate> {
        let (with_data, caches) =
            (cx.node.slots_with_data(), &cx.node.app.memory.value_settings.caches);
        let (first, start) = (self.slot, self.after.take());
        let (mut sample, mut visits) = (Vec::new(), 0);
        // The first slot comes twice: with its keys after the start, and finally with those up to it.
        let later =
            with_data.range(first..).map(|it| (*it, start.as_ref().filter(|_| *it == first), None));
        let earlier = with_data.range(..first).map(|it| (*it, None, None));
        let rest = start.as_ref().map(|start| (first, None, Some(start)));
        for (slot, after, last) in later.chain(earlier).chain(rest) {
            (self.slot, visits) = (slot, visits + 1);
            if visits > VISITS_MAX {
                break;
            }
            let Some(mut owned) = OwnedSlot::of(slots, slot) else { continue };
            if !OwnedValues(&mut owned).can_remove(cx) || !is_eligible(slot, cx) {
                continue;
            }
            let keys = owned.data().map(|data| data.values.usage_after(after, cx.now));
            let keys = keys.into_iter().flatten();
            for (key, idle_ms, bytes) in
                keys.take_while(|(key, ..)| last.is_none_or(|it| *key <= it))
            {
                if caches.iter().any(|cache| cache.matches(key)) {
                    sample.push(Candidate {
                        idle_ms: Reverse(idle_ms),
                        slot,
                        key: key.clone(),
                        bytes,
                    });
                }
                visits += 1;
                if sample.len() == SAMPLE_KEYS || visits > VISITS_MAX {
                    self.after = Some(key.clone());
                    return sample;
                }
            }
        }
        sample
    }
}
