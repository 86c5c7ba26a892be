//! Tracks which changes to attributes, subscriptions and idempotency keys a replica has applied, as index ranges per
//! epoch. These *change ranges* outlive expired data, so replicas can compare them and distinguish "deleted" from
//! "never received".
use xxhash_rust::xxh3::Xxh3;

use orbweb_primitives::lazy_box::HasEmpty;
use orbweb_protocol::peer::ChangeRange;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::StampedChange;

/// Maximum number of change ranges per slot. There is usually one for each owner that made such changes. Above the
/// limit, the oldest are evicted, and a field from such an epoch counts as never received.
pub const RANGES_MAX: usize = 32;

/// The change ranges of one replica.
#[derive(Clone, Debug, Default)]
pub struct ChangeRanges {
    /// Sorted. Ranges of one epoch neither overlap nor adjoin.
    ranges: Vec<ChangeRange>,
    /// When this node was last the slot's owner or a designated replica.
    pub touched_at: Millis,
}

impl HasEmpty for ChangeRanges {
    const EMPTY: &'static Self = &Self { ranges: Vec::new(), touched_at: Millis(0) };
}

impl PartialEq for ChangeRanges {
    fn eq(&self, other: &Self) -> bool {
        self.ranges == other.ranges
    }
}

/// Whether a replica with these change ranges has applied a record change.
pub fn covers(ranges: &[ChangeRange], StampedChange { stamp, change }: &StampedChange) -> bool {
    change.is_tracked() && ranges.iter().any(|range| range.contains(*stamp))
}

impl ChangeRanges {
    /// The ranges, in order.
    pub fn all(&self) -> &[ChangeRange] {
        &self.ranges
    }

    /// Approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(self.all())
    }

    /// Adds the ranges to a fingerprint.
    pub fn hash_into(&self, hash: &mut Xxh3) {
        let numbers = self.ranges.iter().flat_map(|it| [it.term, it.owner, it.after, it.last]);
        numbers.for_each(|number| hash.update(&number.to_le_bytes()));
    }

    /// Adds a range, and joins it with those that it touches.
    pub fn add(&mut self, mut new: ChangeRange, now: Millis) {
        self.touched_at = now;
        self.ranges.retain(|known| {
            let is_same_epoch = (known.term, known.owner) == (new.term, new.owner);
            let is_adjoining = is_same_epoch && known.after <= new.last && new.after <= known.last;
            if is_adjoining {
                (new.after, new.last) = (new.after.min(known.after), new.last.max(known.last));
            }
            !is_adjoining
        });
        self.ranges.reserve_exact(1);
        self.ranges.insert(self.ranges.partition_point(|known| *known < new), new);
        if self.ranges.len() > RANGES_MAX {
            self.ranges.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn added(ranges: impl IntoIterator<Item = (u64, u64, u64)>) -> Vec<(u64, u64, u64)> {
        let mut all = ChangeRanges::default();
        for (term, after, last) in ranges {
            all.add(ChangeRange { term, owner: 1, after, last }, Millis(0));
        }
        all.all().iter().map(|it| (it.term, it.after, it.last)).collect()
    }

    #[test]
    fn ranges_of_one_epoch_are_coalesced_once_their_gap_is_filled() {
        let disjoint = [(2, 7, 9), (1, 3, 5), (2, 0, 4)];
        assert_eq!(added(disjoint), [(1, 3, 5), (2, 0, 4), (2, 7, 9)]);
        assert_eq!(added(disjoint.into_iter().chain([(2, 4, 7)])), [(1, 3, 5), (2, 0, 9)]);
    }

    #[test]
    fn the_oldest_epochs_are_evicted() {
        let kept = added((1..=RANGES_MAX as u64 + 2).rev().map(|term| (term, 0, 1)));
        assert_eq!((kept.len(), kept[0].0), (RANGES_MAX, 3));
    }
}
