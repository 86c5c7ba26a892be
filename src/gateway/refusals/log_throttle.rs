//! A mistake that is made again and again gets one line a minute in the log.
use std::time::Duration;

use tokio::time::Instant;

/// Pause between two lines.
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What happened since the last line. `T` says what exactly.
#[derive(Debug)]
pub struct LogThrottle<T> {
    /// When the last line was logged.
    logged_at: Option<Instant>,
    pub(super) count: u64,
    /// The detail of the next line, and that of the last.
    detail: Option<T>,
    pub(super) previous_detail: Option<T>,
}

/// A line that is due.
#[derive(Debug, PartialEq, Eq)]
pub struct ThrottledLine<T> {
    /// How often it happened since the line before.
    pub count: u64,
    /// One example.
    pub detail: T,
}

impl<T> Default for LogThrottle<T> {
    fn default() -> Self {
        Self { logged_at: None, count: 0, detail: None, previous_detail: None }
    }
}

impl<T: Clone + PartialEq> LogThrottle<T> {
    /// Counts it. Returns the line, unless the last one is too recent.
    pub fn record(&mut self, detail: impl FnOnce() -> T) -> Option<ThrottledLine<T>> {
        self.count += 1;
        // Of many, a few are looked at. If they differ, the next line tells of another one than the last.
        let is_due = self.is_due();
        if is_due || self.count.is_power_of_two() {
            let detail = detail();
            if self.detail.is_none() || self.previous_detail.as_ref() != Some(&detail) {
                self.detail = Some(detail);
            }
        }
        self.flush()
    }

    /// The line for what came behind the last one, when its minute is over.
    pub fn flush(&mut self) -> Option<ThrottledLine<T>> {
        if !self.is_due() {
            return None;
        }
        let detail = self.detail.take()?;
        (self.logged_at, self.previous_detail) = (Some(Instant::now()), Some(detail.clone()));
        Some(ThrottledLine { count: std::mem::take(&mut self.count), detail })
    }

    /// Notes that so many had a line of their own.
    pub(super) fn discount(&mut self, count: u64) {
        self.count = self.count.saturating_sub(count);
        if self.count == 0 {
            self.detail = None;
        }
    }

    /// The latest detail that was looked at.
    pub(super) fn last_detail(&self) -> Option<&T> {
        self.detail.as_ref().or(self.previous_detail.as_ref())
    }

    fn is_due(&self) -> bool {
        self.logged_at.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL)
    }
}
