//! Lock-free rate limiters that threads share.
use std::sync::atomic::{AtomicU64, Ordering};

/// The burst size, in seconds' worth of the rate.
const BURST_SECONDS: u64 = 2;
const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// A rate limiter that uses the generic cell rate algorithm (GCRA). The value is the theoretical arrival time in
/// nanoseconds: the time by which all counted events would have happened if they had been evenly spaced.
#[derive(Debug, Default)]
pub(super) struct RateLimiter(AtomicU64);

impl RateLimiter {
    /// Counts one event. Returns false if the rate is exceeded. A rate of 0 means no limit.
    pub(super) fn try_acquire(&self, now: u64, per_second: u32) -> bool {
        if per_second == 0 {
            return true;
        }
        let interval = NANOS_PER_SECOND / u64::from(per_second);
        let latest = now + BURST_SECONDS * NANOS_PER_SECOND;
        let next = |at: u64| Some(at.max(now) + interval).filter(|next| *next <= latest);
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }

    /// Whether the full burst is available, as in a new limiter.
    pub(super) fn is_refilled(&self, now: u64) -> bool {
        self.0.load(Ordering::Relaxed) <= now
    }
}

/// The rate limiters for incoming commands and publications.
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
        assert_eq!(taken(100 * NANOS_PER_SECOND), 20, "idle time doesn't increase the burst");
    }

    #[test]
    fn a_rate_of_one_per_second_is_exact() {
        let limiter = RateLimiter::default();
        let taken =
            (0..100).filter(|tenth| limiter.try_acquire(tenth * NANOS_PER_SECOND / 10, 1)).count();
        assert_eq!(taken, 11, "two at once, then nine in nine seconds");
    }
}
