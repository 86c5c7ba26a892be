//! A sorted set of slots for the message path: a bitmap with an index. Inserting and removing take constant time, and
//! iterating skips the empty parts.
use std::fmt;

use smallvec::SmallVec;

use crate::ids::Slot;

const WORD_BITS: usize = u64::BITS as usize;
/// Enough for every `u16`.
const INDEX_WORDS: usize = (1 << u16::BITS) / WORD_BITS / WORD_BITS;

/// A set of slots that iterates in ascending order.
#[derive(Clone, Default)]
pub struct SlotSet {
    /// One bit for each slot.
    words: Vec<u64>,
    /// One bit for each word, set if the word isn't zero.
    index: [u64; INDEX_WORDS],
}

impl SlotSet {
    /// Adds a slot. The bitmap grows up to the highest slot that was ever added.
    #[inline]
    pub fn insert(&mut self, slot: Slot) {
        let word = slot.index() / WORD_BITS;
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= bit(slot.index());
        self.index[word / WORD_BITS] |= bit(word);
    }

    /// Adds the first `count` slots.
    pub fn insert_all(&mut self, count: usize) {
        for word in 0..count.div_ceil(WORD_BITS) {
            self.insert(Slot((word * WORD_BITS) as u16));
            self.words[word] |= u64::MAX >> ((word + 1) * WORD_BITS).saturating_sub(count);
        }
    }

    /// Whether the set has a slot.
    pub fn contains(&self, slot: Slot) -> bool {
        self.words.get(slot.index() / WORD_BITS).is_some_and(|bits| bits & bit(slot.index()) != 0)
    }

    /// Removes a slot if the set has it.
    pub fn remove(&mut self, slot: Slot) {
        let word = slot.index() / WORD_BITS;
        let Some(bits) = self.words.get_mut(word) else { return };
        *bits &= !bit(slot.index());
        if *bits == 0 {
            self.index[word / WORD_BITS] &= !bit(word);
        }
    }

    /// The number of slots.
    pub fn len(&self) -> usize {
        self.words.iter().map(|bits| bits.count_ones() as usize).sum()
    }

    /// Whether the set is empty.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.index.iter().all(|bits| *bits == 0)
    }

    /// The slots in order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> {
        let words = self.index.iter().enumerate().flat_map(|(word, bits)| ones(word, *bits));
        words.flat_map(|word| ones(word, self.words[word])).map(|slot| Slot(slot as u16))
    }

    /// Empties the set, and returns its slots in order.
    pub fn take(&mut self) -> SmallVec<[Slot; 32]> {
        let mut slots = SmallVec::new();
        let used = self.words.len().div_ceil(WORD_BITS);
        for (position, bits) in self.index[..used].iter_mut().enumerate() {
            for word in ones(position, std::mem::take(bits)) {
                ones(word, std::mem::take(&mut self.words[word]))
                    .for_each(|slot| slots.push(Slot(slot as u16)));
            }
        }
        slots
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// The mask of a position within its word.
fn bit(position: usize) -> u64 {
    1 << (position % WORD_BITS)
}

/// The positions of the set bits of a word, counted from the start of the bitmap.
fn ones(word: usize, mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let position = word * WORD_BITS + bits.trailing_zeros() as usize;
        bits &= bits.checked_sub(1)?;
        Some(position)
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn it_can_hold_all_slots() {
        for count in [0, 1, 63, 64, 65, 16_384] {
            let mut set = SlotSet::default();
            set.insert_all(count.into());
            assert!(set.iter().eq((0..count).map(Slot)));
        }
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_sorted_set(
            steps in prop::collection::vec((prop_oneof![60..70_u16, 4090..4100_u16, 65_530_u16..], any::<bool>()), 0..60),
        ) {
            let (mut set, mut model) = (SlotSet::default(), BTreeSet::new());
            for (slot, inserts) in steps {
                if inserts {
                    set.insert(Slot(slot));
                    model.insert(Slot(slot));
                } else {
                    set.remove(Slot(slot));
                    model.remove(&Slot(slot));
                }
                prop_assert_eq!((set.len(), set.is_empty()), (model.len(), model.is_empty()));
                prop_assert_eq!(set.contains(Slot(slot)), inserts);
            }
            prop_assert!(set.iter().eq(model.iter().copied()));
            prop_assert!(set.take().into_iter().eq(model));
            prop_assert!(set.is_empty() && set.words.iter().all(|bits| *bits == 0));
        }
    }
}
