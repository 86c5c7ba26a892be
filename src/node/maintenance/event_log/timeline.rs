//! The measurements of the last hour, in periods of ten seconds.
use std::collections::VecDeque;

use orbweb_api::timeline::Sample;
use orbweb_protocol::histogram::{BUCKET_BOUNDS_US, DurationHistogram};

/// Periods start at multiples of this, so those of all nodes coincide.
const PERIOD_MS: u64 = 10_000;
/// How long a sample is kept.
const RETENTION_MS: u64 = 3_600_000;

/// The gauges and counters of a node at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    /// In Unix milliseconds.
    pub(super) time_ms: u64,
    pub(super) clients: u64,
    pub(super) memory_bytes: u64,
    /// The messages to clients since the node started, and their latencies.
    pub(super) messages: u64,
    pub(super) latencies: DurationHistogram,
}

#[derive(Debug, Default)]
pub(super) struct Timeline {
    samples: VecDeque<Sample>,
    /// The last reading before the period of the last sample, and the last of all.
    base: Reading,
    last: Option<Reading>,
}

impl Timeline {
    /// Updates the sample of the reading's period.
    pub(super) fn observe(&mut self, reading: Reading) {
        let time_ms = reading.time_ms - reading.time_ms % PERIOD_MS;
        // The clock may have been set back.
        self.samples.retain(|it| it.time_ms <= time_ms && time_ms - it.time_ms < RETENTION_MS);
        let before = self.samples.pop_back_if(|last| last.time_ms == time_ms);
        let previous = self.last.replace(reading).unwrap_or(reading);
        if before.is_none() || previous.time_ms > reading.time_ms {
            self.base = previous;
        }
        let before = before.unwrap_or_default();
        let elapsed_ms = reading.time_ms.saturating_sub(self.base.time_ms).max(1_000);
        self.samples.push_back(Sample {
            time_ms,
            clients: before.clients.max(reading.clients),
            messages_per_s: ((reading.messages - self.base.messages) * 1_000).div_ceil(elapsed_ms),
            memory_bytes: before.memory_bytes.max(reading.memory_bytes),
            latency_us: p99_us(&self.base.latencies, &reading.latencies),
        });
    }

    /// The samples that start at this time or later.
    pub(super) fn since(&self, time_ms: u64) -> Vec<Sample> {
        self.samples.iter().filter(|sample| sample.time_ms >= time_ms).copied().collect()
    }
}

/// The upper bound of the bucket with the 99th percentile of the durations that were recorded in between.
fn p99_us(before: &DurationHistogram, after: &DurationHistogram) -> Option<u64> {
    let counts = after.counts().iter().zip(before.counts()).map(|(after, before)| after - before);
    let (total, mut below) = (counts.clone().sum::<u64>(), 0);
    let bucket = counts.into_iter().position(|count| {
        below += count;
        total > 0 && below * 100 >= total * 99
    })?;
    BUCKET_BOUNDS_US.get(bucket).or(BUCKET_BOUNDS_US.last()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_the_peaks_the_rate_and_the_latency_of_its_period() {
        let (mut timeline, mut reading) = (Timeline::default(), Reading::default());
        for second in 0..30 {
            reading.time_ms = second * 1_000;
            reading.clients = if second == 13 { 50 } else { 5 };
            if (10..20).contains(&second) {
                reading.messages += 100;
                for message in 0..100 {
                    reading.latencies.record(if message < 2 { 40_000 } else { 100 });
                }
            }
            timeline.observe(reading);
        }
        let idle = Sample { clients: 5, ..Sample::default() };
        let busy = Sample { clients: 50, messages_per_s: 100, latency_us: Some(50_000), ..idle };
        assert_eq!(
            timeline.since(1),
            [Sample { time_ms: 10_000, ..busy }, Sample { time_ms: 20_000, ..idle }]
        );
    }

    #[test]
    fn only_the_last_hour_is_kept_even_if_the_clock_is_set_back() {
        let mut timeline = Timeline::default();
        let mut observe = |time_ms| {
            timeline.observe(Reading { time_ms, ..Reading::default() });
            timeline.since(0).iter().map(|sample| sample.time_ms).collect::<Vec<_>>()
        };
        let kept = (0..400).map(|period| observe(period * PERIOD_MS)).fold(vec![], |_, last| last);
        assert_eq!((kept.len(), kept[0]), (360, 400_000));
        assert_eq!(observe(415_000), [400_000, 410_000]);
    }
}
