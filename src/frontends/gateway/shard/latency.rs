//! Measures delivery latency: the time from publishing on any node to the write to this shard's sockets. The start time
//! comes from the node that received the message, so the result includes clock skew between nodes.
use std::collections::VecDeque;

use super::large_channels::{LargeChannelQueue, SIZE_CLASSES};
use orbweb_client::traces::OpenSpan;
use orbweb_protocol::histogram::DurationHistogram;

/// Maximum number of samples in flight for each size class of large channels. Each sampled publication is also in its
/// subscribers' backlogs, which are bounded in bytes.
const SAMPLES_MAX: usize = 1_024;

/// One in this many publications is sampled, because reading the clock for each would be too expensive.
const SAMPLE_INTERVAL: u32 = 8;

/// A publication that was queued for its subscribers.
#[derive(Debug)]
pub(super) struct LatencySample {
    /// When a gateway or the API received it, in milliseconds since the Unix epoch.
    pub(super) received_ms: u64,
    /// Set if the publication is traced.
    pub(super) span: Option<Box<OpenSpan>>,
}

/// Tracks sampled publications until they are written to all subscribers.
#[derive(Debug, Default)]
pub(super) struct LatencyTracker {
    /// Samples that finish when the current batch is written.
    batch: Vec<LatencySample>,
    /// Samples of large channels, by size class. A sample finishes when the write count of its class reaches the stored
    /// number.
    large_channels: [VecDeque<(u64, LatencySample)>; SIZE_CLASSES],
    /// A bitmask of the size classes that have samples.
    non_empty_classes: u16,
    /// Counts publications, for sampling.
    publications: u32,
    /// The latencies measured since the last collection.
    pub(super) latencies: DurationHistogram,
}

impl LatencyTracker {
    /// Tracks a publication that was queued for its subscribers. `size_class` is set if its channel is large.
    pub(super) fn track(
        &mut self,
        sample: LatencySample,
        size_class: Option<usize>,
        large_channels: &LargeChannelQueue,
    ) {
        // A node's own messages, such as status changes, have no time.
        if sample.received_ms == 0 {
            return;
        }

        self.publications = self.publications.wrapping_add(1);
        if self.publications % SAMPLE_INTERVAL != 1 && sample.span.is_none() {
            return;
        }
        match size_class {
            None => self.batch.push(sample),
            Some(size_class) if self.large_channels[size_class].len() < SAMPLES_MAX => {
                self.large_channels[size_class]
                    .push_back((large_channels.enqueued(size_class), sample));
                self.non_empty_classes |= 1 << size_class;
            }
            Some(_) => {}
        }
    }

    /// Finishes the samples of channels that aren't large, after the batch is written. `now` is in microseconds.
    pub(super) fn batch_written(&mut self, now: impl FnOnce() -> u64) {
        if !self.batch.is_empty() {
            let now = now();
            for sample in self.batch.drain(..) {
                self.latencies.record(sample.finish(now));
            }
        }
    }

    /// Finishes the samples of large channels whose subscribers have all been written to.
    pub(super) fn large_channels_written(
        &mut self,
        large_channels: &LargeChannelQueue,
        now: impl Fn() -> u64,
    ) {
        let mut size_classes = self.non_empty_classes;
        while size_classes != 0 {
            let size_class = size_classes.trailing_zeros() as usize;
            size_classes &= size_classes - 1;
            let written = large_channels.written(size_class);
            while let Some((_, sample)) =
                self.large_channels[size_class].pop_front_if(|(at, _)| *at <= written)
            {
                self.latencies.record(sample.finish(now()));
            }
            if self.large_channels[size_class].is_empty() {
                self.non_empty_classes &= !(1 << size_class);
            }
        }
    }
}

impl LatencySample {
    /// Ends the span and returns the latency in microseconds; 0 if the publisher's clock is ahead.
    fn finish(self, now: u64) -> u64 {
        if let Some(span) = self.span {
            span.end(false);
        }
        now.saturating_sub(self.received_ms.saturating_mul(1_000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::ConnectionKey;

    #[test]
    fn a_message_without_a_time_has_no_latency() {
        let mut tracker = LatencyTracker::default();
        tracker.track(
            LatencySample { received_ms: 0, span: None },
            None,
            &LargeChannelQueue::default(),
        );
        tracker.batch_written(|| 1_000);
        assert_eq!(tracker.latencies.sum_us(), 0);
    }

    #[test]
    fn latency_in_a_large_channel_is_measured_at_the_last_write() {
        let (mut tracker, mut large_channels) =
            (LatencyTracker::default(), LargeChannelQueue::default());
        let enqueue = |large_channels: &mut LargeChannelQueue, subscribers: usize| {
            for index in 0..subscribers {
                large_channels.push(0, ConnectionKey { index, generation: 0 }, &mut 0)
            }
        };
        enqueue(&mut large_channels, 20);
        tracker.track(LatencySample { received_ms: 1_000, span: None }, Some(0), &large_channels);
        enqueue(&mut large_channels, 5);
        tracker.publications = 0;
        tracker.track(LatencySample { received_ms: 1_001, span: None }, None, &large_channels);
        tracker.batch_written(|| 1_003_000);
        assert_eq!(tracker.latencies.sum_us(), 2_000, "the publication to the small channel");
        for written in 1..=20 {
            assert!(large_channels.pop().is_some());
            tracker.large_channels_written(&large_channels, || 1_007_000);
            let expected_us = if written < 20 { 2_000 } else { 9_000 };
            assert_eq!(tracker.latencies.sum_us(), expected_us, "{written} of 20");
        }
    }
}
