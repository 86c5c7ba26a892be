//! The health of disk writes, for the status, for Prometheus, and for the readiness of a node that depends on its disk.
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

use super::cluster_clock::ClusterClock;
use orbweb_protocol::ids::NodeName;
use orbweb_runtime::metrics::{Counter, Encoder, Metrics, gauge};
use orbweb_runtime::tasks::lock;

/// A disk's latency is that of the fastest of this many last writes, so that a single slow one doesn't count.
const LATENCY_SAMPLES: usize = 4;
/// A larger write says more about the load of a node than about its disk.
const SAMPLE_BYTES_MAX: u64 = 1 << 20;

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

/// The state and statistics of a node's disk writes.
#[derive(Debug)]
pub struct DiskHealth {
    /// Measures cluster time: the total uptime of the cluster.
    pub clock: Arc<ClusterClock>,
    /// The name of the node that wrote the directory before, if it differs from this node's.
    pub former_name: Option<NodeName>,
    /// The sync interval. If it is zero, the node acknowledges only what is on disk.
    sync_interval: Duration,
    last_write: watch::Sender<LastWrite>,
    /// Whether the current or the last write has taken so long that requests which wait for it may time out.
    is_slow: AtomicBool,
    /// The durations of the last small writes.
    write_times: Mutex<[Duration; LATENCY_SAMPLES]>,
    /// The cluster time at which the disk was last up to date.
    synced_ms: AtomicU64,
    stats: DiskStats,
    /// Why the data of an earlier run isn't restored yet.
    restore_blocker: Mutex<Option<String>>,
}

impl DiskHealth {
    /// Creates the state for a disk that hasn't been written yet. If the sync interval is zero, the node acknowledges
    /// only what is on disk.
    pub fn new(
        clock: Arc<ClusterClock>,
        sync_interval: Duration,
        former_name: Option<NodeName>,
    ) -> Self {
        Self {
            clock,
            former_name,
            sync_interval,
            last_write: watch::Sender::default(),
            is_slow: AtomicBool::new(false),
            write_times: Mutex::default(),
            synced_ms: AtomicU64::new(0),
            stats: DiskStats::default(),
            restore_blocker: Mutex::default(),
        }
    }

    /// Records the cluster time at which the disk was up to date, and the bytes written since the start.
    pub fn record_sync(&self, cluster_time_ms: u64, written_bytes: u64) {
        self.synced_ms.fetch_max(cluster_time_ms, Ordering::Relaxed);
        self.stats.written_bytes.set(written_bytes);
    }

    /// Records a successful write. Returns whether the previous one had failed.
    pub fn record_success(&self) -> bool {
        matches!(self.last_write.send_replace(LastWrite::Done), LastWrite::Failed(_))
    }

    /// Records a failed write.
    pub fn record_failure(&self, cause: &dyn fmt::Display) {
        self.stats.failures.add(1);
        self.last_write.send_replace(LastWrite::Failed(cause.to_string()));
    }

    /// Records that a write hangs. It may still complete.
    pub fn record_hang(&self) {
        self.last_write.send_replace(LastWrite::Failed("a write hangs".to_owned()));
    }

    /// Records whether a write is slow.
    pub fn set_slow(&self, is_slow: bool) {
        self.is_slow.store(is_slow, Ordering::Relaxed);
    }

    /// Records how long a successful write has taken.
    pub fn record_write(&self, bytes: u64, duration: Duration) {
        if (1..=SAMPLE_BYTES_MAX).contains(&bytes) {
            let mut times = lock(&self.write_times);
            times.rotate_left(1);
            times[LATENCY_SAMPLES - 1] = duration;
        }
    }

    /// How long a write takes at least, if acknowledgements wait for this disk.
    pub fn latency(&self) -> Option<Duration> {
        lock(&self.write_times).iter().copied().min().filter(|_| self.sync_interval.is_zero())
    }

    /// Whether acknowledgements wait for this disk, and its writes are slow or fail.
    pub fn blocks_acknowledgements(&self) -> bool {
        let has_failed = matches!(*self.last_write.borrow(), LastWrite::Failed(_));
        self.sync_interval.is_zero() && (has_failed || self.is_slow.load(Ordering::Relaxed))
    }

    /// How many seconds the disk lags behind memory.
    pub fn lag_s(&self) -> u64 {
        self.clock.now_ms().saturating_sub(self.synced_ms.load(Ordering::Relaxed)) / 1_000
    }

    /// By how many seconds the lag exceeds the sync interval.
    pub fn excess_lag_s(&self) -> u64 {
        self.lag_s().saturating_sub(self.sync_interval.as_secs())
    }

    /// Returns the disk error, if it prevents the node from acknowledging new data.
    pub fn blocking_error(&self) -> Option<String> {
        match &*self.last_write.borrow() {
            LastWrite::Failed(cause) if self.sync_interval.is_zero() => {
                Some(format!("`data_dir` can't be written: {cause}"))
            }
            _ => None,
        }
    }

    /// Records why the data of an earlier run isn't restored yet; `None` once it is.
    pub fn set_restore_blocker(&self, reason: Option<String>) {
        *lock(&self.restore_blocker) = reason;
    }

    /// Describes which nodes this one waits for before it restores the data of an earlier run.
    pub fn restore_blocker(&self) -> Option<String> {
        lock(&self.restore_blocker).clone()
    }

    /// Waits for a successful write, if the node acknowledges only what is on disk.
    pub async fn wait_until_writable(&self) {
        if self.sync_interval.is_zero() {
            let mut last = self.last_write.subscribe();
            // `self` holds the sender, so this returns only after a successful write.
            let _written = last.wait_for(|last| *last == LastWrite::Done).await;
        }
    }
}

orbweb_runtime::metrics! {
    /// The counters of disk writes.
    #[derive(Debug, Default)]
    struct DiskStats {
        /// bytes that the node has written to data_dir since its start
        "orbweb_data_written_bytes" => written_bytes: Counter,
        /// writes to data_dir that failed; if it grows, the disk is full or broken: the log names the cause
        "orbweb_data_failures" => failures: Counter,
    }
}

impl Metrics for DiskHealth {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        self.stats.encode(encoder);
        orbweb_runtime::metrics! { encoder,
            /// seconds since data_dir was last up to date; over 10: the node can't write
            "orbweb_data_behind_seconds" => gauge(self.lag_s()),
        }
    }
}
