//! How long messages take, as metrics show it. Threads that handle very many messages count on their own and
//! bring together what they have counted from time to time.
use std::fmt;
use std::sync::{Arc, Mutex};

use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::{MetricType, TypedMetric};

use crate::histogram::{BUCKET_BOUNDS_US, DurationHistogram};
use crate::tasks::lock;

/// Microseconds of a second.
const MICROS_PER_SECOND: f64 = 1e6;

/// See the module. A clone counts together with the original.
#[derive(Clone, Debug, Default)]
pub struct LatencyHistogram(Arc<Mutex<DurationHistogram>>);

impl LatencyHistogram {
    /// Counts one duration.
    pub fn record(&self, us: u64) {
        lock(&self.0).record(us);
    }

    /// Takes over what a thread has counted since the last time.
    pub fn merge_from(&self, local: &mut DurationHistogram) {
        if *local != DurationHistogram::default() {
            lock(&self.0).merge(&std::mem::take(local));
        }
    }

    /// Everything until now.
    pub fn snapshot(&self) -> DurationHistogram {
        *lock(&self.0)
    }
}

impl TypedMetric for LatencyHistogram {
    const TYPE: MetricType = MetricType::Histogram;
}

impl EncodeMetric for LatencyHistogram {
    fn encode(&self, encoder: MetricEncoder<'_>) -> fmt::Result {
        encode(&self.snapshot(), encoder)
    }

    fn metric_type(&self) -> MetricType {
        Self::TYPE
    }
}

/// Writes durations as a histogram in seconds.
pub fn encode(durations: &DurationHistogram, mut encoder: MetricEncoder<'_>) -> fmt::Result {
    let bounds = BUCKET_BOUNDS_US
        .map(|bound| bound as f64 / MICROS_PER_SECOND)
        .into_iter()
        .chain([f64::INFINITY]);
    let buckets: Vec<(f64, u64)> = bounds.zip(durations.counts().iter().copied()).collect();
    let count = durations.counts().iter().sum();
    let sum = durations.sum_us() as f64 / MICROS_PER_SECOND;
    encoder.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)
}
