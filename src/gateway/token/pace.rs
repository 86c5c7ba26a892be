//! How many tokens a node verifies for one client. Some signatures take a millisecond, in which the thread serves
//! nobody else.

/// Tokens that one client may send a second.
pub const TOKENS_PER_SECOND: u64 = 20;
const PAUSE_MS: u64 = 1000 / TOKENS_PER_SECOND;

/// The tokens that a client has sent lately.
#[derive(Debug, Default)]
pub(in crate::gateway) struct TokenPace {
    /// When all of them would have come at that rate, in milliseconds of the Unix epoch.
    until: u64,
}

impl TokenPace {
    /// Counts one; false = there were too many. `burst`: how many may come at once.
    pub(in crate::gateway) fn take(&mut self, now_ms: u64, burst: u64) -> bool {
        let latest = now_ms + burst * PAUSE_MS;
        let next = self.until.max(now_ms) + PAUSE_MS;
        // After the clock was set back, the client doesn't wait for the old time.
        self.until = next.min(latest);
        next <= latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_may_come_at_once_and_then_the_rate_holds() {
        let mut pace = TokenPace::default();
        let mut taken = |now| (0..).take_while(|_| pace.take(now, 300)).count() as u64;
        assert_eq!(taken(1_000_000), 300);
        assert_eq!(taken(1_001_000), TOKENS_PER_SECOND);
        assert_eq!(taken(500_000), 0, "the clock was set back");
        assert_eq!(taken(501_000), TOKENS_PER_SECOND);
    }
}
