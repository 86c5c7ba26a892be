//! Deduplication: the numbers of the operations applied to a slot. A requester retries an operation until it gets a
//! response, so an owner must know whether it was applied, even if no other trace of it is left.
use std::collections::BTreeMap;

use orbweb_primitives::lazy_box::{HasEmpty, LazyBox};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::small_map::SmallMap;

/// Maximum number of requesters whose last operation number a slot tracks. Above it, the numbers of requesters that have
/// left the cluster are discarded immediately.
const REQUESTERS_MAX: usize = 1_024;
/// Maximum number of gaps in operation numbers (see `Gaps`) that are tracked per slot. Above it, a requester's oldest gap
/// is evicted, along with the numbers before it.
pub const GAPS_MAX: usize = 256;
/// Size of one gap entry. B-tree nodes are one third empty.
const GAP_BYTES: usize = size_of::<(OperationId, u64)>() / 2 * 3;

/// The range of a requester's operation numbers that are known to be applied, except for those in gaps.
#[derive(Clone, Copy, Debug, Default)]
struct NumberRange {
    first: u64,
    last: u64,
}

/// Replicas with the same data may know ranges of different lengths.
impl PartialEq for NumberRange {
    fn eq(&self, other: &Self) -> bool {
        self.last == other.last
    }
}

/// Operations within the ranges that may not have been applied: an owner refused them, or they changed nothing, such as
/// a retry with a known idempotency key. Maps the first operation of each gap to the number of the last.
#[derive(Clone, PartialEq, Debug, Default)]
struct Gaps(BTreeMap<OperationId, u64>);

impl HasEmpty for Gaps {
    const EMPTY: &'static Self = &Self(BTreeMap::new());
}

impl Gaps {
    fn contains(&self, operation: OperationId) -> bool {
        let before = self.0.range(..=operation).next_back();
        before.is_some_and(|(first, last)| {
            first.requester == operation.requester && operation.number <= *last
        })
    }

    /// The gaps of one requester in order, each as its first and last number.
    fn of_requester(&self, requester: Incarnation) -> impl Iterator<Item = (u64, u64)> {
        let all =
            OperationId { requester, number: 0 }..=OperationId { requester, number: u64::MAX };
        self.0.range(all).map(|(first, last)| (first.number, *last))
    }

    /// Removes the numbers from `first` to `last` from a requester's gaps.
    fn fill(&mut self, requester: Incarnation, first: u64, last: u64) {
        let overlapping =
            self.of_requester(requester).filter(|(from, to)| *from <= last && first <= *to);
        for (from, to) in overlapping.collect::<Vec<_>>() {
            self.0.remove(&OperationId { requester, number: from });
            for (from, to) in [(from, first.saturating_sub(1)), (last + 1, to)] {
                if from <= to {
                    self.0.insert(OperationId { requester, number: from }, to);
                }
            }
        }
    }

    /// Approximate memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.len() * GAP_BYTES
    }
}

/// The operation numbers applied to a slot, per requester. Equality compares only the last operations, because an owner
/// may know gaps that other nodes don't.
#[derive(Clone, Debug, Default)]
pub struct AppliedOperations {
    ranges: SmallMap<Incarnation, NumberRange>,
    gaps: LazyBox<Gaps>,
}

impl PartialEq for AppliedOperations {
    fn eq(&self, other: &Self) -> bool {
        self.ranges == other.ranges
    }
}

impl AppliedOperations {
    /// Approximate memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        let gaps = if self.gaps.is_unallocated() { 0 } else { self.gaps.bytes() };
        self.ranges.len() * 2 * size_of::<(Incarnation, NumberRange)>() + gaps
    }

    /// Whether no operation is recorded.
    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// The last operation of each requester.
    pub(crate) fn last_operations(&self) -> impl Iterator<Item = OperationId> {
        let last = |(requester, range): (&Incarnation, &NumberRange)| (*requester, range.last);
        self.ranges.iter().map(last).map(|(requester, number)| OperationId { requester, number })
    }

    /// The highest applied operation number of a requester, or 0 if there is none.
    pub fn last(&self, requester: Incarnation) -> u64 {
        self.ranges.get(&requester).map_or(0, |range| range.last)
    }

    /// Whether an operation is known to be applied. Its publication may have been dropped since.
    pub fn contains(&self, operation: OperationId) -> bool {
        let range = self.ranges.get(&operation.requester);
        range.is_some_and(|range| (range.first..=range.last).contains(&operation.number))
            && !self.gaps.contains(operation)
    }

    /// Records that an operation was applied.
    pub(super) fn record(&mut self, operation: OperationId) {
        let range = self.ranges.get_or_default(operation.requester);
        let before = range.last;
        range.last = operation.number.max(before);
        if operation.number > before + 1 {
            self.record_gap(operation, before);
        } else if operation.number < before && self.gaps.contains(operation) {
            self.gaps.fill(operation.requester, operation.number, operation.number);
        }
    }

    /// Records that the operations between `before` and this one are unknown.
    #[cold]
    fn record_gap(&mut self, OperationId { requester, number }: OperationId, before: u64) {
        if before == 0 {
            // This is the first known operation of this requester.
            return self.set_range_start(requester, number);
        }
        self.gaps.0.insert(OperationId { requester, number: before + 1 }, number - 1);
        self.evict_old_gaps();
    }

    fn evict_old_gaps(&mut self) {
        while self.gaps.0.len() > GAPS_MAX
            && let Some((OperationId { requester, .. }, last)) = self.gaps.0.pop_first()
        {
            self.set_range_start(requester, last + 1);
        }
    }

    /// Encodes the applied operations for a snapshot: for each requester, the first and last number of each contiguous
    /// range.
    pub(super) fn to_snapshot(&self) -> Vec<OperationId> {
        let mut bounds = Vec::with_capacity(2 * self.ranges.len());
        for (&requester, range) in &self.ranges {
            let mut push = |number| bounds.push(OperationId { requester, number });
            push(range.first.max(1));
            for (first, last) in self.gaps.of_requester(requester) {
                push(first - 1);
                push(last + 1);
            }
            push(range.last);
        }
        bounds
    }

    /// Records the operations that a snapshot lists as applied. A node of an earlier version sends only the last one of
    /// each requester.
    pub(super) fn merge_snapshot(&mut self, bounds: &[OperationId]) {
        for of_requester in bounds.chunk_by(|one, next| one.requester == next.requester) {
            for range in of_requester.chunks(2) {
                let (first, last) = (range[0], range[range.len() - 1]);
                self.record_range(first.requester, first.number, last.number);
            }
        }
    }

    fn record_range(&mut self, requester: Incarnation, first: u64, last: u64) {
        let range = self.ranges.get_or_default(requester);
        let before = *range;
        if before.last == 0 {
            *range = NumberRange { first, last };
            return;
        }
        *range = NumberRange { first: before.first.min(first), last: before.last.max(last) };
        let between = match () {
            () if first > before.last + 1 => Some((before.last + 1, first - 1)),
            () if last + 1 < before.first => Some((last + 1, before.first - 1)),
            () => None,
        };
        if let Some((from, to)) = between {
            self.gaps.0.insert(OperationId { requester, number: from }, to);
            self.evict_old_gaps();
        } else if !self.gaps.is_unallocated() {
            self.gaps.fill(requester, first, last);
        }
    }

    fn set_range_start(&mut self, requester: Incarnation, first: u64) {
        if let Some(range) = self.ranges.get_mut(&requester) {
            range.first = first;
        }
    }

    /// Discards the numbers of dead requesters, if too many requesters are tracked. Returns whether the limit was exceeded.
    pub(super) fn prune_requesters(&mut self, is_live: impl Fn(Incarnation) -> bool) -> bool {
        let too_many = self.ranges.len() > REQUESTERS_MAX;
        if too_many {
            self.retain(is_live);
        }
        too_many
    }

    /// Keeps only the numbers of the requesters that satisfy the predicate.
    pub(super) fn retain(&mut self, keep: impl Fn(Incarnation) -> bool) {
        self.ranges.retain(|requester, _| keep(*requester));
        if !self.gaps.is_unallocated() {
            self.gaps.0.retain(|gap, _| keep(gap.requester));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUESTER: Incarnation = Incarnation(7);

    fn known(applied: &AppliedOperations, numbers: std::ops::RangeInclusive<u64>) -> Vec<u64> {
        let is_known =
            |number: &u64| applied.contains(OperationId { requester: REQUESTER, number: *number });
        numbers.filter(is_known).collect()
    }

    fn record(applied: &mut AppliedOperations, numbers: impl IntoIterator<Item = u64>) {
        let operations =
            numbers.into_iter().map(|number| OperationId { requester: REQUESTER, number });
        operations.for_each(|operation| applied.record(operation));
    }

    #[test]
    fn operations_around_a_gap_count_as_applied_and_those_in_it_do_not() {
        let mut applied = AppliedOperations::default();
        record(&mut applied, [4, 5, 8, 9, 11]);
        assert_eq!(known(&applied, 0..=12), [4, 5, 8, 9, 11]);
        assert_eq!(applied.last(REQUESTER), 11);
    }

    #[test]
    fn the_oldest_gaps_are_evicted_with_the_numbers_before_them() {
        let mut applied = AppliedOperations::default();
        record(&mut applied, (0..=GAPS_MAX as u64 + 1).map(|n| 1 + 2 * n));
        assert_eq!(known(&applied, 1..=7), [3, 5, 7]);
        assert_eq!(applied.gaps.0.len(), GAPS_MAX);
    }

    #[test]
    fn a_snapshot_carries_all_known_operations() {
        let (mut one, mut other) = (AppliedOperations::default(), AppliedOperations::default());
        record(&mut one, [4, 5, 8, 9, 11]);
        other.merge_snapshot(&one.to_snapshot());
        assert_eq!(known(&other, 0..=12), [4, 5, 8, 9, 11]);
        let mut third = AppliedOperations::default();
        record(&mut third, [1, 2, 7, 8, 14]);
        third.merge_snapshot(&one.to_snapshot());
        assert_eq!(known(&third, 1..=15), [1, 2, 4, 5, 7, 8, 9, 11, 14]);
        other.merge_snapshot(&third.to_snapshot());
        assert_eq!(known(&other, 1..=15), known(&third, 1..=15));
    }

    #[test]
    fn an_earlier_version_sends_only_the_last_number() {
        let mut applied = AppliedOperations::default();
        let last = |number| [OperationId { requester: REQUESTER, number }];
        applied.merge_snapshot(&last(6));
        assert_eq!(known(&applied, 0..=7), [6]);
        applied.merge_snapshot(&last(9));
        assert_eq!(known(&applied, 0..=10), [6, 9]);
    }
}
