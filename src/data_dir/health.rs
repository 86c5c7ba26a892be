//! How the disk keeps up, for the status, for Prometheus, and for the node, which may need it.
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use tokio::sync::watch;

use super::cluster_clock::ClusterClock;
use crate::protocol::ids::NodeName;
use crate::tasks::lock;

/// The result of the last write.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
enum LastWrite {
    /// Nothing was written since the start.
    #[default]
    None,
    Done,
    /// It failed, or hangs, for this reason.
    Failed(String),
}

/// See the module.
#[derive(Debug)]
pub struct DiskHealth {
    /// The age of the cluster.
    pub clock: Arc<ClusterClock>,
    /// The name of the node that wrote it before, if that isn't this node's.
    pub former_name: Option<NodeName>,
    /// How often it is written. Zero: the node acknowledges only what is there.
    sync_interval: Duration,
    last_write: watch::Sender<LastWrite>,
    /// The age at which the disk last had everything.
    synced_ms: AtomicU64,
    written_bytes: AtomicU64,
    failures: AtomicU64,
    /// Why the data isn't used yet.
    restore_blocker: Mutex<Option<String>>,
}

impl DiskHealth {
    /// Of a disk to which nothing was written yet, but will be so often; zero: the node acknowledges only what is there.
    pub fn new(
        clock: Arc<ClusterClock>,
        sync_interval: Duration,
        former_name: Option<NodeName>,
    ) -> Self {
        let [synced_ms, written_bytes, failures] = [0; 3].map(AtomicU64::new);
        let (last_write, restore_blocker) = (watch::Sender::default(), Mutex::default());
        Self {
            clock,
            former_name,
            sync_interval,
            last_write,
            synced_ms,
            written_bytes,
            failures,
            restore_blocker,
        }
    }

    /// Notes that the disk had everything when the cluster was so old, and how many bytes were written since the start.
    pub fn record_sync(&self, cluster_time_ms: u64, written_bytes: u64) {
        self.synced_ms.fetch_max(cluster_time_ms, Ordering::Relaxed);
        self.written_bytes.store(written_bytes, Ordering::Relaxed);
    }

    /// Notes that a write is done. Returns whether the one before it had failed.
    pub fn record_success(&self) -> bool {
        matches!(self.last_write.send_replace(LastWrite::Done), LastWrite::Failed(_))
    }

    /// Notes that a write has failed.
    pub fn record_failure(&self, cause: &dyn fmt::Display) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.last_write.send_replace(LastWrite::Failed(cause.to_string()));
    }

    /// Notes that a write hangs. It may still be done.
    pub fn record_hang(&self) {
        self.last_write.send_replace(LastWrite::Failed("a write doesn't return".to_owned()));
    }

    /// The disk has everything that was held so many seconds ago.
    pub fn lag_s(&self) -> u64 {
        self.clock.now_ms().saturating_sub(self.synced_ms.load(Ordering::Relaxed)) / 1_000
    }

    /// How many seconds more it is behind than it may be.
    pub fn excess_lag_s(&self) -> u64 {
        self.lag_s().saturating_sub(self.sync_interval.as_secs())
    }

    /// Why the node can't acknowledge anything new, if that is the disk's fault.
    pub fn blocking_error(&self) -> Option<String> {
        match &*self.last_write.borrow() {
            LastWrite::Failed(cause) if self.sync_interval.is_zero() => {
                Some(format!("`data_dir` can't be written: {cause}"))
            }
            _ => None,
        }
    }

    /// Notes why the data of an earlier start isn't used yet; `None` = it is.
    pub fn set_restore_blocker(&self, reason: Option<String>) {
        *lock(&self.restore_blocker) = reason;
    }

    /// Says for which nodes this one waits before it uses the data of an earlier start.
    pub fn restore_blocker(&self) -> Option<String> {
        lock(&self.restore_blocker).clone()
    }

    /// Waits until the disk was written, if the node needs it.
    pub async fn wait_until_writable(&self) {
        if self.sync_interval.is_zero() {
            let mut last = self.last_write.subscribe();
            // This holds the sender, so the wait ends only then.
            let _written = last.wait_for(|last| *last == LastWrite::Done).await;
        }
    }
}

/// Tells Prometheus of a node's disk.
#[derive(Debug)]
pub struct HealthMetrics(pub Arc<DiskHealth>);

impl Collector for HealthMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let counters = [
            (
                "orbweb_data_written_bytes",
                "bytes that the node has written to data_dir since its start",
                &self.0.written_bytes,
            ),
            (
                "orbweb_data_failures",
                "writes to data_dir that failed; if it grows, the disk is full or broken: the log names the cause",
                &self.0.failures,
            ),
        ];
        for (name, help, value) in counters {
            let counter = ConstCounter::new(value.load(Ordering::Relaxed));
            let kind = counter.metric_type();
            counter.encode(encoder.encode_descriptor(name, help, None, kind)?)?;
        }
        let lag = ConstGauge::new(i64::try_from(self.0.lag_s()).unwrap_or(i64::MAX));
        let (name, help) = (
            "orbweb_data_behind_seconds",
            "seconds since data_dir last had everything; over 10: the node can't write",
        );
        lag.encode(encoder.encode_descriptor(name, help, None, lag.metric_type())?)
    }
}
