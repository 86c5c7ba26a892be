//! Rate-limits the log lines of a recurring failure to one per minute for each cause. So a user who makes several
//! mistakes sees all of them, and no client can fill the disk.
use std::time::Duration;

use tokio::time::Instant;

/// The minimum interval between two lines about the same cause.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of lines per interval, over all causes.
const LINES_MAX: usize = 10;

/// Limits log lines to one per cause and minute.
#[derive(Debug, Default)]
pub struct LogRateLimiter(Vec<LoggedCause>);

#[derive(Debug)]
struct LoggedCause {
    text: String,
    logged_at: Instant,
    /// Number of occurrences since its last line.
    count: u64,
}

impl LogRateLimiter {
    /// Records an occurrence of a cause. If it should be logged now, returns the number of occurrences since its last
    /// line.
    pub fn record(&mut self, text: &str) -> Option<u64> {
        let is_due = |cause: &LoggedCause| cause.logged_at.elapsed() >= LOG_INTERVAL;
        let now = Instant::now();
        if let Some(entry) = self.0.iter_mut().find(|entry| entry.text == text) {
            entry.count += 1;
            return is_due(entry).then(|| {
                entry.logged_at = now;
                std::mem::take(&mut entry.count)
            });
        }
        if self.0.len() >= LINES_MAX {
            let oldest = (0..self.0.len()).min_by_key(|index| self.0[*index].logged_at)?;
            if !is_due(&self.0[oldest]) {
                return None;
            }
            self.0.swap_remove(oldest);
        }
        self.0.push(LoggedCause { text: text.to_owned(), logged_at: now, count: 0 });
        Some(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_cause_is_logged_once_a_minute_and_the_total_is_capped() {
        let mut limiter = LogRateLimiter::default();
        assert_eq!([limiter.record("one"), limiter.record("other")], [Some(1); 2]);
        assert_eq!(
            [limiter.record("one"), limiter.record("one"), limiter.record("other")],
            [None; 3]
        );
        let others = (0..100).filter(|n| limiter.record(&n.to_string()).is_some()).count();
        assert_eq!(others, LINES_MAX - 2);
        tokio::time::advance(LOG_INTERVAL).await;
        assert_eq!(
            [limiter.record("one"), limiter.record("other"), limiter.record("new")],
            [Some(3), Some(2), Some(1)]
        );
        let others = (0..100).filter(|n| limiter.record(&n.to_string()).is_some()).count();
        assert_eq!(others, LINES_MAX - 3);
    }
}
