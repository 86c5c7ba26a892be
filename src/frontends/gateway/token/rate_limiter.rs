//! Limits the rate of token verifications per client. Some signatures take a millisecond to verify, which blocks the
//! thread.

/// The sustained number of tokens that one client may send per second.
pub const TOKENS_PER_SECOND: u64 = 20;
const INTERVAL_MS: u64 = 1000 / TOKENS_PER_SECOND;

/// A rate limiter (GCRA) for one client's tokens.
#[derive(Debug, Default)]
pub(crate) struct TokenRateLimiter {
    /// When the tokens so far would have arrived at the sustained rate, in milliseconds since the Unix epoch.
    theoretical_arrival_ms: u64,
}

impl TokenRateLimiter {
    /// Counts one token. Returns false if it exceeds the limit. `burst` is the number of tokens that may arrive at
    /// once.
    pub(crate) fn try_acquire(&mut self, now_ms: u64, burst: u64) -> bool {
        let latest = now_ms + burst * INTERVAL_MS;
        let next = self.theoretical_arrival_ms.max(now_ms) + INTERVAL_MS;
        // If the clock jumps back, the client doesn't have to wait until it catches up.
        self.theoretical_arrival_ms = next.min(latest);
        next <= latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_allowed_and_then_the_rate_applies() {
        let mut limiter = TokenRateLimiter::default();
        let mut acquired = |now| (0..).take_while(|_| limiter.try_acquire(now, 300)).count() as u64;
        assert_eq!(acquired(1_000_000), 300);
        assert_eq!(acquired(1_001_000), TOKENS_PER_SECOND);
        assert_eq!(acquired(500_000), 0, "the clock was set back");
        assert_eq!(acquired(501_000), TOKENS_PER_SECOND);
    }
}
