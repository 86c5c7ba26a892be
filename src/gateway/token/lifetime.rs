//! How long a connection or a subscription goes on that a token or a backend has opened.
use std::time::Duration;

use super::{LEEWAY_SECONDS, OUTAGE_SECONDS};

/// Longest time that a client is told. SDKs count the milliseconds in 32 bits with a sign, and would take a longer time
/// for one that is over. The 23 days are long enough for a client to get its next token early.
const TTL_SECONDS_MAX: u64 = 2_000_000;

/// Seconds until a backend is asked again that gave no answer.
const RETRY_SECONDS: u64 = 10;

/// See the module. All times are in seconds of the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lifetime {
    /// When it ends; `None` = never.
    pub expires_at: Option<u64>,
    /// Whether a backend has said when that is. Then the client has no token that could follow.
    pub by_backend: bool,
    /// When the token ended, if it goes on because no new one can be checked.
    original_expiry: Option<u64>,
    /// Before this time, a backend isn't asked again whether it goes on.
    retry_at: u64,
}

impl Lifetime {
    /// As a token says it.
    pub fn until(expires_at: Option<u64>) -> Self {
        Self { expires_at, ..Self::default() }
    }

    /// Sets another end.
    pub(in crate::gateway) fn renew(&mut self, expires_at: Option<u64>) {
        *self = Self { by_backend: self.by_backend, ..Self::until(expires_at) };
    }

    /// When a backend must next be asked whether it goes on.
    pub(in crate::gateway) fn next_renewal(&self) -> Option<u64> {
        Some(self.expires_at?.max(self.retry_at))
    }

    /// Notes that a backend is asked.
    pub(in crate::gateway) fn record_renewal_attempt(&mut self, now: u64) {
        self.retry_at = now + RETRY_SECONDS;
    }

    /// Seconds until the client must send a new token; `None` if it needn't, because a backend decides in its place.
    /// `renewed`: a backend is asked when the time is over.
    pub(in crate::gateway) fn ttl(&self, renewable: bool, now: u64) -> Option<u64> {
        let expires_at = self.expires_at.filter(|_| !self.by_backend && !renewable)?;
        Some(expires_at.saturating_sub(now).clamp(1, TTL_SECONDS_MAX))
    }

    /// When it is over for good. A token may still be refreshed for a while: `grace_period`.
    pub(in crate::gateway) fn closes_at(
        &self,
        renewable: bool,
        grace_period: Duration,
    ) -> Option<u64> {
        let grace_period = if self.by_backend && !renewable { 0 } else { grace_period.as_secs() };
        Some(self.expires_at?.saturating_add(grace_period))
    }

    /// Puts off the end, so that it comes no sooner than [`LEEWAY_SECONDS`] from now. For a client whose next token
    /// can't be checked, because the key that signed it can't be fetched at present: that isn't the client's fault.
    pub(in crate::gateway) fn extend_for_outage(&mut self, grace_period: Duration, now: u64) {
        let until = (now + LEEWAY_SECONDS).saturating_sub(grace_period.as_secs());
        let Some(expires_at) = self.expires_at.as_mut().filter(|expires_at| **expires_at < until)
        else {
            return;
        };
        // The longest time counts from the first end.
        let latest = self.original_expiry.get_or_insert(*expires_at).saturating_add(OUTAGE_SECONDS);
        *expires_at = until.min(latest).max(*expires_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_extends_the_expiry_for_a_bounded_time() {
        let grace_period = Duration::from_secs(LEEWAY_SECONDS);
        let mut lifetime = Lifetime::until(Some(100));
        for (now, expires_at) in [(90, 100), (120, 120), (140, 140), (100 + OUTAGE_SECONDS, 43_300)]
        {
            lifetime.extend_for_outage(grace_period, now);
            assert_eq!(lifetime.expires_at, Some(expires_at), "at {now}");
        }
        lifetime.extend_for_outage(grace_period, 101 + OUTAGE_SECONDS);
        assert_eq!(lifetime.expires_at, Some(43_300), "it doesn't move any more");
        let mut never = Lifetime::default();
        never.extend_for_outage(grace_period, 120);
        assert_eq!(never, Lifetime::default());
    }
}
