//! Rates that threads share without a lock.
use std::sync::atomic::{AtomicU64, Ordering};

/// A burst may have as much as the rate allows in so many seconds.
const BURST_SECONDS: u64 = 2;
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// How often something happened lately. The number is a time in nanoseconds: by then, all of it would have
/// happened if it had come evenly.
#[derive(Debug, Default)]
pub(super) struct RateLimiter(AtomicU64);

impl RateLimiter {
    /// Counts one; false = there were too many. 0 a second = no limit.
    pub(super) fn try_acquire(&self, now: u64, per_second: u32) -> bool {
        if per_second == 0 {
            return true;
        }
        let interval = NANOS_PER_SECOND / u64::from(per_second);
        let latest = now + BURST_SECONDS * NANOS_PER_SECOND;
        let next = |at: u64| Some(at.max(now) + interval).filter(|next| *next <= latest);
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }

    /// Whether a new rate would allow no more than this one.
    pub(super) fn is_refilled(&self, now: u64) -> bool {
        self.0.load(Ordering::Relaxed) <= now
    }
}

/// Commands and publications that come in.
#[derive(Debug, Default)]
pub(super) struct TrafficLimiters {
    pub(super) commands: RateLimiter,
    pub(super) publications: RateLimiter,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_two_seconds_is_allowed_and_then_the_rate_applies() {
        let limiter = RateLimiter::default();
        let taken = |now| (0..).take_while(|_| limiter.try_acquire(now, 10)).count();
        assert_eq!(taken(NANOS_PER_SECOND), 20);
        assert!(!limiter.is_refilled(NANOS_PER_SECOND));
        assert_eq!(taken(2 * NANOS_PER_SECOND), 10);
        assert!(limiter.is_refilled(4 * NANOS_PER_SECOND));
        assert_eq!(taken(100 * NANOS_PER_SECOND), 20, "an idle time isn't saved up");
    }

    #[test]
    fn a_rate_of_one_per_second_is_exact() {
        let limiter = RateLimiter::default();
        let taken =
            (0..100).filter(|tenth| limiter.try_acquire(tenth * NANOS_PER_SECOND / 10, 1)).count();
        assert_eq!(taken, 11, "two at once, then nine in nine seconds");
    }
}
