//! Rate limiting with token buckets. A bucket stores only the time at which it is full again, as in the generic cell
//! rate algorithm (GCRA). The caller passes the [`Rate`] and the time, in nanoseconds since any fixed instant.
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The refill rate and the size of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The time in which one token is refilled; 0 = no limit.
    interval_ns: u64,
    burst: u64,
}

impl Rate {
    /// A rate with a burst of twice as many tokens; 0 = no limit.
    #[inline]
    pub const fn per_second(tokens: u32) -> Self {
        let interval_ns = match 1_000_000_000u32.checked_div(tokens) {
            Some(interval_ns) => interval_ns,
            None => 0,
        };
        Self { interval_ns: interval_ns as u64, burst: 2 * tokens as u64 }
    }

    /// The same rate with another burst size.
    #[inline]
    pub const fn with_burst(self, burst: u64) -> Self {
        Self { burst, ..self }
    }

    /// The time in which an empty bucket is refilled.
    #[inline]
    fn refill_ns(self) -> u64 {
        self.interval_ns.saturating_mul(self.burst)
    }
}

/// A token bucket. A new one is full.
#[derive(Debug, Default)]
pub struct TokenBucket {
    full_at_ns: u64,
}

impl TokenBucket {
    /// Takes a token if a whole one is available. This is for callers that refuse excess events.
    #[inline]
    pub fn try_take(&mut self, now_ns: u64, rate: Rate) -> bool {
        let full_at_if_empty = now_ns.saturating_add(rate.refill_ns());
        // If the clock jumps back, the bucket is at most empty: nobody waits until the clock catches up.
        self.full_at_ns = self.full_at_ns.clamp(now_ns, full_at_if_empty);
        let has_token = full_at_if_empty - self.full_at_ns >= rate.interval_ns;
        if has_token {
            self.full_at_ns += rate.interval_ns;
        }
        has_token
    }

    /// Takes a token, even if the balance becomes negative. This is for callers that delay excess events.
    #[inline]
    pub fn take(&mut self, now_ns: u64, rate: Rate) {
        self.full_at_ns = self.full_at_ns.max(now_ns).saturating_add(rate.interval_ns);
    }

    /// The time until the balance is positive again; `None` if it is positive.
    #[inline]
    pub fn delay(&self, now_ns: u64, rate: Rate) -> Option<Duration> {
        let until_full_ns = self.full_at_ns.checked_sub(now_ns).filter(|ns| *ns > 0)?;
        until_full_ns.checked_sub(rate.refill_ns()).map(Duration::from_nanos)
    }

    /// Keeps the balance when the rate changes. Otherwise the wait at a low rate would outlast an increase.
    pub fn change_rate(&mut self, now_ns: u64, old: Rate, new: Rate) {
        let until_full_ns = self.full_at_ns.saturating_sub(now_ns);
        let missing = until_full_ns.checked_div(old.interval_ns).unwrap_or(0);
        let missing = (missing + new.burst).saturating_sub(old.burst);
        self.full_at_ns = now_ns.saturating_add(missing.saturating_mul(new.interval_ns));
    }
}

/// A lock-free [`TokenBucket`] that threads share.
#[derive(Debug, Default)]
pub struct SharedTokenBucket(AtomicU64);

impl SharedTokenBucket {
    /// Takes a token if a whole one is available. The clock must be monotonic.
    #[inline]
    pub fn try_take(&self, now_ns: u64, rate: Rate) -> bool {
        let take = |full_at_ns| {
            let mut bucket = TokenBucket { full_at_ns };
            bucket.try_take(now_ns, rate).then_some(bucket.full_at_ns)
        };
        rate.interval_ns == 0
            || self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
    }

    /// Whether the whole burst is available, as in a new bucket.
    pub fn is_full(&self, now_ns: u64) -> bool {
        self.0.load(Ordering::Relaxed) <= now_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// Empties a bucket, and returns the number of tokens that it had.
    fn drain(bucket: &mut TokenBucket, now_ns: u64, rate: Rate) -> usize {
        (0..).take_while(|_| bucket.try_take(now_ns, rate)).count()
    }

    #[test]
    fn a_burst_of_two_seconds_is_allowed_and_then_the_rate_applies() {
        let bucket = SharedTokenBucket::default();
        let taken = |now| (0..).take_while(|_| bucket.try_take(now, Rate::per_second(10))).count();
        assert_eq!(taken(SECOND), 20);
        assert!(!bucket.is_full(SECOND));
        assert_eq!(taken(2 * SECOND), 10);
        assert!(bucket.is_full(4 * SECOND));
        assert_eq!(taken(100 * SECOND), 20, "idle time doesn't increase the burst");
    }

    #[test]
    fn refused_attempts_cost_nothing() {
        let (mut bucket, rate) = (TokenBucket::default(), Rate::per_second(1));
        let taken = (0..100).filter(|tenth| bucket.try_take(tenth * SECOND / 10, rate)).count();
        assert_eq!(taken, 11, "two at once, then nine in nine seconds");
    }

    #[test]
    fn a_rate_of_zero_is_no_limit() {
        let (mut bucket, rate) = (TokenBucket::default(), Rate::per_second(0));
        let shared = SharedTokenBucket::default();
        assert!((0..1000).all(|_| bucket.try_take(0, rate) && shared.try_take(0, rate)));
        assert_eq!(bucket.delay(0, rate), None);
    }

    #[test]
    fn the_rate_applies_at_once_after_the_clock_is_set_back() {
        let (mut bucket, rate) = (TokenBucket::default(), Rate::per_second(20).with_burst(300));
        let taken = [1000, 1001, 500, 501].map(|second| drain(&mut bucket, second * SECOND, rate));
        assert_eq!(taken, [300, 20, 0, 20]);
    }

    #[test]
    fn a_negative_balance_causes_a_delay() {
        let (mut bucket, rate) = (TokenBucket::default(), Rate::per_second(10));
        for _ in 0..19 {
            bucket.take(0, rate);
        }
        assert_eq!(bucket.delay(0, rate), None);
        for _ in 0..11 {
            bucket.take(0, rate);
        }
        assert_eq!(bucket.delay(0, rate), Some(Duration::from_secs(1)));
        assert_eq!(bucket.delay(SECOND + 1, rate), None);
    }

    #[test]
    fn a_change_of_the_rate_keeps_the_balance() {
        let (slow, fast) = (Rate::per_second(1).with_burst(100), Rate::per_second(1000));
        for (old, new, taken, left) in
            [(slow, fast, 90, 10), (fast, slow, 1990, 10), (fast, slow, 0, 100)]
        {
            let mut bucket = TokenBucket::default();
            for _ in 0..taken {
                bucket.take(SECOND, old);
            }
            bucket.change_rate(SECOND, old, new);
            assert_eq!(drain(&mut bucket, SECOND, new), left, "{taken} taken at {old:?}");
        }
    }
}
