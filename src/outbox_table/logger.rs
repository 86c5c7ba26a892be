//! What the log says about rows that aren't published: each cause at once, and then once a minute.
use crate::log::LogRateLimiter;

/// See the module.
#[derive(Debug, Default)]
pub struct OutboxLogger {
    retry_limiter: LogRateLimiter,
    refusal_limiter: LogRateLimiter,
    /// Refused rows since the last line about some.
    refused_count: usize,
    /// Whether the log says that this node reads.
    is_reading: bool,
}

impl OutboxLogger {
    /// This node reads the table.
    pub fn log_reading(&mut self, table: &str) {
        if !std::mem::replace(&mut self.is_reading, true) {
            tracing::info!(table, "outbox.reading");
        }
    }

    /// Another node is to read the table.
    pub fn log_stopped(&mut self, table: &str) {
        if std::mem::take(&mut self.is_reading) {
            tracing::info!(table, "outbox.left");
        }
    }

    /// The table can't be read. The next line after this one says when it is read again.
    pub fn log_failure(&mut self, error: &str) {
        self.is_reading &= !self.log_retry(error);
    }

    /// Rows wait. Returns whether the log says so.
    pub fn log_retry(&mut self, error: &str) -> bool {
        let logged = self.retry_limiter.record(error).is_some();
        if logged {
            tracing::warn!(%error, "outbox.waits");
        }
        logged
    }

    /// A row can't be published.
    pub fn log_refused(&mut self, id: i64, reason: &str) {
        self.refused_count += 1;
        if self.refusal_limiter.record(reason).is_some() {
            let count = std::mem::take(&mut self.refused_count);
            tracing::warn!(id, reason, count, "outbox.refused");
        }
    }
}
