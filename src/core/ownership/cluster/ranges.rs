//! Encodes sets of slots as ranges for transfer between nodes.
use std::collections::BTreeMap;

use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::{RangeTerm, SlotRange};

/// Coalesces sorted slots into ranges that each have one term.
pub(crate) fn ranges_by_term(slots: impl IntoIterator<Item = (Slot, u64)>) -> Vec<RangeTerm> {
    let mut terms: BTreeMap<u64, Vec<Slot>> = BTreeMap::new();
    for (slot, term) in slots {
        terms.entry(term).or_default().push(slot);
    }
    let to_ranges =
        |(term, slots)| ranges(slots).into_iter().map(move |slots| RangeTerm { slots, term });
    terms.into_iter().flat_map(to_ranges).collect()
}

/// Coalesces sorted slots into ranges.
pub(crate) fn ranges(slots: impl IntoIterator<Item = Slot>) -> Vec<SlotRange> {
    let mut ranges: Vec<SlotRange> = Vec::new();
    for slot in slots {
        match ranges.last_mut() {
            Some(range) if range.last.0.checked_add(1) == Some(slot.0) => range.last = slot,
            _ => ranges.push(SlotRange { first: slot, last: slot }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_slots_are_coalesced() {
        let range = |first, last| SlotRange { first: Slot(first), last: Slot(last) };
        let slots = [1, 2, 3, 7, 9, 10].map(Slot);
        assert_eq!(ranges(slots), [range(1, 3), range(7, 7), range(9, 10)]);
    }
}
