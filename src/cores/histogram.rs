//! Counts how long something took, in classes of fixed length. Each part that measures keeps its own, so that
//! nobody waits for anybody on the way of a message; metrics add them up.

/// The longest duration of each class, in microseconds. The last class, which isn't here, has no end.
pub const BUCKET_BOUNDS_US: [u64; 14] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];

/// See the module.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DurationHistogram {
    counts: [u64; BUCKET_BOUNDS_US.len() + 1],
    sum_us: u64,
}

impl DurationHistogram {
    /// Counts a duration. Most are short, so the search begins with the shortest class.
    pub fn record(&mut self, us: u64) {
        let bucket = BUCKET_BOUNDS_US
            .iter()
            .position(|bound| us <= *bound)
            .unwrap_or(BUCKET_BOUNDS_US.len());
        self.counts[bucket] += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }

    /// Adds what another part has counted.
    pub fn merge(&mut self, other: &Self) {
        self.counts
            .iter_mut()
            .zip(other.counts)
            .for_each(|(count, other_count)| *count += other_count);
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
    }

    /// How many durations each class has; the last class has no end.
    pub fn counts(&self) -> &[u64] {
        &self.counts
    }

    /// All durations together, in microseconds.
    pub fn sum_us(&self) -> u64 {
        self.sum_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_in_the_first_bucket_that_covers_it() {
        let mut histogram = DurationHistogram::default();
        for us in [0, 250, 251, 5_000_000, 5_000_001] {
            histogram.record(us);
        }
        let mut merged = histogram;
        merged.merge(&histogram);
        assert_eq!((merged.counts()[0], merged.counts()[1]), (4, 2));
        assert_eq!(merged.counts()[BUCKET_BOUNDS_US.len() - 1..], [2, 2]);
        assert_eq!(merged.sum_us(), 2 * 10_000_502);
    }
}
