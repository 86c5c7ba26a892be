//! Rates that threads share without a lock.
use std::sync::atomic::{AtomicU64, Ordering};

/// A burst may have as much as the rate allows in so many seconds.
const BURST_SECONDS: u64 = 2;
const SECOND: u64 = 1_000_000_000;

/// How often something happened lately. The number is a time in nanoseconds: by then, all of it would have
/// happened if it had come evenly.
#[derive(Debug, Default)]
pub(super) struct Rate(AtomicU64);

impl Rate {
    /// Counts one; false = there were too many. 0 a second = no limit.
    pub(super) fn take(&self, now: u64, per_second: u32) -> bool {
        if per_second == 0 {
            return true;
        }
        let pause = SECOND / u64::from(per_second);
        let latest = now + BURST_SECONDS * SECOND;
        let next = |at: u64| Some(at.max(now) + pause).filter(|next| *next <= latest);
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_ok()
    }

    /// Whether a new rate would allow no more than this one.
    pub(super) fn is_rested(&self, now: u64) -> bool {
        self.0.load(Ordering::Relaxed) <= now
    }
}

/// Commands and publications that come in.
#[derive(Debug, Default)]
pub(super) struct Rates {
    pub(super) commands: Rate,
    pub(super) publications: Rate,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_seconds_may_come_at_once_and_then_the_rate_holds() {
        let rate = Rate::default();
        let taken = |now| (0..).take_while(|_| rate.take(now, 10)).count();
        assert_eq!(taken(SECOND), 20);
        assert!(!rate.is_rested(SECOND));
        assert_eq!(taken(2 * SECOND), 10);
        assert!(rate.is_rested(4 * SECOND));
        assert_eq!(taken(100 * SECOND), 20, "an idle time isn't saved up");
    }

    #[test]
    fn one_a_second_is_one_a_second() {
        let rate = Rate::default();
        let taken = (0..100).filter(|tenth| rate.take(tenth * SECOND / 10, 1)).count();
        assert_eq!(taken, 11, "two at once, then nine in nine seconds");
    }
}
