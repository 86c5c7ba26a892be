//! Latency histograms for metrics. Threads that handle very many messages record into a local histogram and merge it
//! periodically.
use std::fmt;
use std::sync::{Arc, Mutex};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};

use crate::tasks::lock;
use orbweb_protocol::histogram::{BUCKET_BOUNDS_US, DurationHistogram};

const MICROS_PER_SECOND: f64 = 1e6;

/// A shared latency histogram. Clones record into the same histogram.
#[derive(Clone, Debug, Default)]
pub struct LatencyHistogram(Arc<Mutex<DurationHistogram>>);

impl LatencyHistogram {
    /// Records one duration, in microseconds.
    pub fn record(&self, us: u64) {
        lock(&self.0).record(us);
    }

    /// Merges a thread's local histogram into this one, and resets it.
    pub fn merge_from(&self, local: &mut DurationHistogram) {
        if *local != DurationHistogram::default() {
            lock(&self.0).merge(&std::mem::take(local));
        }
    }

    /// Returns a copy of everything recorded so far.
    pub fn snapshot(&self) -> DurationHistogram {
        *lock(&self.0)
    }
}

impl From<DurationHistogram> for LatencyHistogram {
    fn from(durations: DurationHistogram) -> Self {
        Self(Arc::new(Mutex::new(durations)))
    }
}

impl TypedMetric for LatencyHistogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for LatencyHistogram {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        let durations = self.snapshot();
        let bounds = BUCKET_BOUNDS_US
            .map(|bound| bound as f64 / MICROS_PER_SECOND)
            .into_iter()
            .chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(durations.counts().iter().copied()).collect();
        let count = durations.counts().iter().sum();
        let sum = durations.sum_us() as f64 / MICROS_PER_SECOND;
        encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}
