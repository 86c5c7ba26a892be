//! A histogram of durations with fixed buckets. Each component has its own, so the message path needs no
//! synchronization. The metrics add them up.

/// The inclusive upper bound of each bucket, in microseconds. The last bucket is unbounded and isn't listed.
pub const BUCKET_BOUNDS_US: [u64; 14] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];

/// A histogram of durations, with the buckets of [`BUCKET_BOUNDS_US`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DurationHistogram {
    counts: [u64; BUCKET_BOUNDS_US.len() + 1],
    sum_us: u64,
}

impl DurationHistogram {
    /// Records a duration. Most are short, so the search starts at the lowest bucket.
    pub fn record(&mut self, us: u64) {
        let bucket = BUCKET_BOUNDS_US
            .iter()
            .position(|bound| us <= *bound)
            .unwrap_or(BUCKET_BOUNDS_US.len());
        self.counts[bucket] += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }

    /// Adds the samples of another histogram.
    pub fn merge(&mut self, other: &Self) {
        self.counts
            .iter_mut()
            .zip(other.counts)
            .for_each(|(count, other_count)| *count += other_count);
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
    }

    /// The number of samples in each bucket. The last bucket is unbounded.
    pub fn counts(&self) -> &[u64] {
        &self.counts
    }

    /// The sum of all samples, in microseconds.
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
