//! The numbers of the operations that were applied to a slot. A gateway sends an operation again until it is answered,
//! so an owner must know whether it was applied, even if nothing else is left of it.
use std::collections::BTreeMap;

use crate::ownership::data::rare::{HasNothing, Rare};
use crate::protocol::ids::Incarnation;
use crate::protocol::message::OperationId;
use crate::small_map::SmallMap;

/// Gateways whose last operation number is remembered for a slot. Above it, the numbers of gateways that have
/// left the cluster are forgotten at once.
const GATEWAYS_MAX: usize = 1_024;
/// Gaps remembered for a slot. Above it, the oldest gap of a gateway is forgotten, and so are the numbers before it.
pub const GAPS_MAX: usize = 256;
/// Bytes of a gap. A third of a map's nodes is empty.
const GAP_BYTES: usize = size_of::<(OperationId, u64)>() / 2 * 3;

/// The first and last of a gateway's operations that are known to be applied, except those in the gaps.
#[derive(Clone, Copy, Debug, Default)]
struct Row {
    first: u64,
    last: u64,
}

/// Nodes that hold the same may know rows of different lengths.
impl PartialEq for Row {
    fn eq(&self, other: &Self) -> bool {
        self.last == other.last
    }
}

/// Operations amid the rows that may not have been applied: an owner has refused them, or they changed nothing, such as
/// a repeat with a known idempotency key. Each gap is the first of them, and the number of the last.
#[derive(Clone, PartialEq, Debug, Default)]
struct Gaps(BTreeMap<OperationId, u64>);

impl HasNothing for Gaps {
    const NOTHING: &'static Self = &Self(BTreeMap::new());
}

impl Gaps {
    fn has(&self, operation: OperationId) -> bool {
        let before = self.0.range(..=operation).next_back();
        before.is_some_and(|(first, last)| {
            first.gateway == operation.gateway && operation.number <= *last
        })
    }

    /// The gaps of one gateway, in order: the first and the last number of each.
    fn of(&self, gateway: Incarnation) -> impl Iterator<Item = (u64, u64)> {
        let all = OperationId { gateway, number: 0 }..=OperationId { gateway, number: u64::MAX };
        self.0.range(all).map(|(first, last)| (first.number, *last))
    }

    /// Takes the numbers from `first` to `last` out of the gaps of a gateway.
    fn fill(&mut self, gateway: Incarnation, first: u64, last: u64) {
        let touched = self.of(gateway).filter(|(from, to)| *from <= last && first <= *to);
        for (from, to) in touched.collect::<Vec<_>>() {
            self.0.remove(&OperationId { gateway, number: from });
            for (from, to) in [(from, first.saturating_sub(1)), (last + 1, to)] {
                if from <= to {
                    self.0.insert(OperationId { gateway, number: from }, to);
                }
            }
        }
    }

    /// Roughly the bytes that they take.
    pub(super) fn bytes(&self) -> usize {
        self.0.len() * GAP_BYTES
    }
}

/// See the module. Two of them are equal if they have the same last operations: an owner may know gaps that others don't.
#[derive(Clone, Debug, Default)]
pub struct Applied {
    rows: SmallMap<Incarnation, Row>,
    gaps: Rare<Gaps>,
}

impl PartialEq for Applied {
    fn eq(&self, other: &Self) -> bool {
        self.rows == other.rows
    }
}

impl Applied {
    /// Roughly the bytes that they take.
    pub(super) fn bytes(&self) -> usize {
        let gaps = if self.gaps.is_bare() { 0 } else { self.gaps.bytes() };
        self.rows.len() * 2 * size_of::<(Incarnation, Row)>() + gaps
    }

    /// Whether none is known.
    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The last operation of each gateway.
    pub(crate) fn all_last(&self) -> impl Iterator<Item = OperationId> {
        let last = |(gateway, row): (&Incarnation, &Row)| (*gateway, row.last);
        self.rows.iter().map(last).map(|(gateway, number)| OperationId { gateway, number })
    }

    /// The highest number applied of a gateway's operations; 0 = none.
    pub fn last(&self, gateway: Incarnation) -> u64 {
        self.rows.get(&gateway).map_or(0, |row| row.last)
    }

    /// Whether an operation is known to be applied. Its publication may have been dropped since.
    pub fn has(&self, operation: OperationId) -> bool {
        let row = self.rows.get(&operation.gateway);
        row.is_some_and(|row| (row.first..=row.last).contains(&operation.number))
            && !self.gaps.has(operation)
    }

    /// Notes that an operation was applied.
    pub(super) fn note(&mut self, operation: OperationId) {
        let row = self.rows.get_or_default(operation.gateway);
        let before = row.last;
        row.last = operation.number.max(before);
        if operation.number > before + 1 {
            self.note_gap(operation, before);
        }
    }

    /// Notes that nothing is known of the operations between `before` and this one.
    #[cold]
    fn note_gap(&mut self, OperationId { gateway, number }: OperationId, before: u64) {
        if before == 0 {
            // Nothing earlier is known of this gateway.
            return self.begin_row(gateway, number);
        }
        self.gaps.0.insert(OperationId { gateway, number: before + 1 }, number - 1);
        self.forget_old_gaps();
    }

    fn forget_old_gaps(&mut self) {
        while self.gaps.0.len() > GAPS_MAX
            && let Some((OperationId { gateway, .. }, last)) = self.gaps.0.pop_first()
        {
            self.begin_row(gateway, last + 1);
        }
    }

    /// The operations that are known to be applied, as copies tell them: for each gateway, the first and the last
    /// number of each row without a gap.
    pub(super) fn all(&self) -> Vec<OperationId> {
        let mut told = Vec::with_capacity(2 * self.rows.len());
        for (&gateway, row) in &self.rows {
            let mut tell = |number| told.push(OperationId { gateway, number });
            tell(row.first.max(1));
            for (first, last) in self.gaps.of(gateway) {
                tell(first - 1);
                tell(last + 1);
            }
            tell(row.last);
        }
        told
    }

    /// Notes the operations that a copy tells as applied. A node of an earlier version tells only the last one of each
    /// gateway.
    pub(super) fn note_all(&mut self, told: &[OperationId]) {
        for of_one in told.chunk_by(|one, next| one.gateway == next.gateway) {
            for row in of_one.chunks(2) {
                let (first, last) = (row[0], row[row.len() - 1]);
                self.note_row(first.gateway, first.number, last.number);
            }
        }
    }

    fn note_row(&mut self, gateway: Incarnation, first: u64, last: u64) {
        let row = self.rows.get_or_default(gateway);
        let before = *row;
        if before.last == 0 {
            *row = Row { first, last };
            return;
        }
        *row = Row { first: before.first.min(first), last: before.last.max(last) };
        let between = match () {
            () if first > before.last + 1 => Some((before.last + 1, first - 1)),
            () if last + 1 < before.first => Some((last + 1, before.first - 1)),
            () => None,
        };
        if let Some((from, to)) = between {
            self.gaps.0.insert(OperationId { gateway, number: from }, to);
            self.forget_old_gaps();
        } else if !self.gaps.is_bare() {
            self.gaps.fill(gateway, first, last);
        }
    }

    fn begin_row(&mut self, gateway: Incarnation, first: u64) {
        if let Some(row) = self.rows.get_mut(&gateway) {
            row.first = first;
        }
    }

    /// Forgets the numbers of gateways that aren't `live`, if there are too many. Returns whether it did so.
    pub(super) fn forget_gateways(&mut self, live: impl Fn(Incarnation) -> bool) -> bool {
        let too_many = self.rows.len() > GATEWAYS_MAX;
        if too_many {
            self.retain(live);
        }
        too_many
    }

    /// Forgets the numbers of all gateways but those that `stay`.
    pub(super) fn retain(&mut self, stay: impl Fn(Incarnation) -> bool) {
        self.rows.retain(|gateway, _| stay(*gateway));
        if !self.gaps.is_bare() {
            self.gaps.0.retain(|gap, _| stay(gap.gateway));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GATEWAY: Incarnation = Incarnation(7);

    fn known(applied: &Applied, numbers: std::ops::RangeInclusive<u64>) -> Vec<u64> {
        let is_known =
            |number: &u64| applied.has(OperationId { gateway: GATEWAY, number: *number });
        numbers.filter(is_known).collect()
    }

    fn note(applied: &mut Applied, numbers: impl IntoIterator<Item = u64>) {
        let operations = numbers.into_iter().map(|number| OperationId { gateway: GATEWAY, number });
        operations.for_each(|operation| applied.note(operation));
    }

    #[test]
    fn what_was_applied_before_a_gap_is_known_and_the_gap_is_not() {
        let mut applied = Applied::default();
        note(&mut applied, [4, 5, 8, 9, 11]);
        assert_eq!(known(&applied, 0..=12), [4, 5, 8, 9, 11]);
        assert_eq!(applied.last(GATEWAY), 11);
    }

    #[test]
    fn the_oldest_gaps_are_forgotten_with_what_was_before() {
        let mut applied = Applied::default();
        note(&mut applied, (0..=GAPS_MAX as u64 + 1).map(|n| 1 + 2 * n));
        assert_eq!(known(&applied, 1..=7), [3, 5, 7]);
        assert_eq!(applied.gaps.0.len(), GAPS_MAX);
    }

    #[test]
    fn a_copy_tells_all_that_is_known() {
        let (mut one, mut other) = (Applied::default(), Applied::default());
        note(&mut one, [4, 5, 8, 9, 11]);
        other.note_all(&one.all());
        assert_eq!(known(&other, 0..=12), [4, 5, 8, 9, 11]);
        let mut third = Applied::default();
        note(&mut third, [1, 2, 7, 8, 14]);
        third.note_all(&one.all());
        assert_eq!(known(&third, 1..=15), [1, 2, 4, 5, 7, 8, 9, 11, 14]);
        other.note_all(&third.all());
        assert_eq!(known(&other, 1..=15), known(&third, 1..=15));
    }

    #[test]
    fn an_earlier_version_tells_only_the_last() {
        let mut applied = Applied::default();
        let last = |number| [OperationId { gateway: GATEWAY, number }];
        applied.note_all(&last(6));
        assert_eq!(known(&applied, 0..=7), [6]);
        applied.note_all(&last(9));
        assert_eq!(known(&applied, 0..=10), [6, 9]);
    }
}
