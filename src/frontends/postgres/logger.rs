//! Rate-limited logging of rows that aren't published: each cause is logged immediately, and then once a minute.
use orbweb_runtime::faults::{Fault, Faults};
use orbweb_runtime::log::LogThrottle;

/// Logs the state of the outbox reader and its failures.
#[derive(Debug, Default)]
pub struct OutboxLogger {
    faults: Faults,
    retry_throttle: LogThrottle,
    refusal_throttle: LogThrottle,
    /// Number of rows refused since the last log line about a refusal.
    refused_count: usize,
    /// Whether the last logged state is that this node is reading.
    is_reading: bool,
}

impl OutboxLogger {
    /// The failures also become faults of the node.
    pub fn new(faults: Faults) -> Self {
        Self { faults, ..Self::default() }
    }

    /// Logs that this node is reading the table, unless that is already logged.
    pub fn log_reading(&mut self, table: &str) {
        if !std::mem::replace(&mut self.is_reading, true) {
            tracing::info!(table, "outbox.reading");
        }
    }

    /// Logs that this node has stopped reading, because another node is the reader.
    pub fn log_stopped(&mut self, table: &str) {
        self.record_progress();
        if std::mem::take(&mut self.is_reading) {
            tracing::info!(table, "outbox.left");
        }
    }

    /// Logs that the table can't be read. If a line is written, the next successful read is logged, too.
    pub fn log_failure(&mut self, error: &str) {
        self.is_reading &= !self.log_retry(error);
    }

    /// Logs that rows must be retried. Returns whether a line was written.
    pub fn log_retry(&mut self, error: &str) -> bool {
        self.faults.set(Fault::OutboxStalled, error);
        let logged = self.retry_throttle.record(error).is_some();
        if logged {
            tracing::warn!(%error, "outbox.waits");
        }
        logged
    }

    /// Records that no row needs a retry.
    pub fn record_progress(&self) {
        self.faults.clear(Fault::OutboxStalled);
    }

    /// Logs that a row can't be published.
    pub fn log_refused(&mut self, id: i64, reason: &str) {
        self.faults.set(Fault::RowsRefused, format_args!("row {id}: {reason}"));
        self.refused_count += 1;
        if self.refusal_throttle.record(reason).is_some() {
            let count = std::mem::take(&mut self.refused_count);
            tracing::warn!(id, reason, count, "outbox.refused");
        }
    }
}
