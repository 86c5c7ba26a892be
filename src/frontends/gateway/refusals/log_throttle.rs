//! Throttles the logging of a recurring error to one line per minute.
use std::time::Duration;

use tokio::time::Instant;

/// The minimum interval between two lines.
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The occurrences since the last logged line. `T` is the detail of an occurrence.
#[derive(Debug)]
pub struct LogThrottle<T> {
    /// When the last line was logged.
    logged_at: Option<Instant>,
    pub(super) count: u64,
    /// The detail for the next line. The field below has that of the previous line.
    detail: Option<T>,
    pub(super) previous_detail: Option<T>,
}

/// A line that is due.
#[derive(Debug, PartialEq, Eq)]
pub struct ThrottledLine<T> {
    /// The number of occurrences since the previous line.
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
    /// Counts an occurrence. Returns the line to log, unless the previous one is too recent.
    pub fn record(&mut self, detail: impl FnOnce() -> T) -> Option<ThrottledLine<T>> {
        self.count += 1;
        // Only a sample of the details is evaluated. If they differ, the next line shows a different one than the
        // previous line.
        let is_due = self.is_due();
        if is_due || self.count.is_power_of_two() {
            let detail = detail();
            if self.detail.is_none() || self.previous_detail.as_ref() != Some(&detail) {
                self.detail = Some(detail);
            }
        }
        self.flush()
    }

    /// Returns the line for the suppressed occurrences, once the interval has elapsed.
    pub fn flush(&mut self) -> Option<ThrottledLine<T>> {
        if !self.is_due() {
            return None;
        }
        let detail = self.detail.take()?;
        (self.logged_at, self.previous_detail) = (Some(Instant::now()), Some(detail.clone()));
        Some(ThrottledLine { count: std::mem::take(&mut self.count), detail })
    }

    /// Subtracts occurrences that were logged separately.
    pub(super) fn discount(&mut self, count: u64) {
        self.count = self.count.saturating_sub(count);
        if self.count == 0 {
            self.detail = None;
        }
    }

    /// The most recent sampled detail.
    pub(super) fn last_detail(&self) -> Option<&T> {
        self.detail.as_ref().or(self.previous_detail.as_ref())
    }

    fn is_due(&self) -> bool {
        self.logged_at.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL)
    }
}
