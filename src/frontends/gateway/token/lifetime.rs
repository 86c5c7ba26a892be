//! The lifetime of a connection or a subscription, as set by a token or a backend.
use std::time::Duration;

use super::{LEEWAY_SECONDS, OUTAGE_SECONDS};

/// The largest TTL sent to a client. SDKs store it as signed 32-bit milliseconds, so a larger one would overflow and
/// count as expired. At 23 days, refreshing the token early does no harm.
const TTL_SECONDS_MAX: u64 = 2_000_000;

/// The delay before a failed refresh hook call is retried.
const RETRY_SECONDS: u64 = 10;

/// When a connection or a subscription expires. All times are in seconds since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lifetime {
    /// The expiry time; `None` = never.
    pub expires_at: Option<u64>,
    /// Whether a hook response of the backend set the expiry. The client then has no token to refresh.
    pub by_backend: bool,
    /// The token's own expiry time, if the lifetime was extended because a new token can't be verified.
    original_expiry: Option<u64>,
    /// The refresh hook isn't called again before this time.
    retry_at: u64,
}

impl Lifetime {
    /// Creates a lifetime from a token's expiry time.
    pub fn until(expires_at: Option<u64>) -> Self {
        Self { expires_at, ..Self::default() }
    }

    /// Sets a new expiry time.
    pub(crate) fn renew(&mut self, expires_at: Option<u64>) {
        *self = Self { by_backend: self.by_backend, ..Self::until(expires_at) };
    }

    /// When the next refresh hook call is due.
    pub(crate) fn next_renewal(&self) -> Option<u64> {
        Some(self.expires_at?.max(self.retry_at))
    }

    /// Records that the refresh hook was called.
    pub(crate) fn record_renewal_attempt(&mut self, now: u64) {
        self.retry_at = now + RETRY_SECONDS;
    }

    /// Seconds until the client must send a new token; `None` if it doesn't have to, because a backend manages the
    /// expiry. `renewable` means that a refresh hook is called at expiry.
    pub(crate) fn ttl(&self, renewable: bool, now: u64) -> Option<u64> {
        let expires_at = self.expires_at.filter(|_| !self.by_backend && !renewable)?;
        Some(expires_at.saturating_sub(now).clamp(1, TTL_SECONDS_MAX))
    }

    /// The final deadline: the expiry time plus the `grace_period` in which a refresh is still accepted.
    pub(crate) fn closes_at(&self, renewable: bool, grace_period: Duration) -> Option<u64> {
        let grace_period = if self.by_backend && !renewable { 0 } else { grace_period.as_secs() };
        Some(self.expires_at?.saturating_add(grace_period))
    }

    /// Postpones the deadline to at least [`LEEWAY_SECONDS`] from now. This is for a client whose next token can't be
    /// verified because its key can't be fetched, which isn't the client's fault.
    pub(crate) fn extend_for_outage(&mut self, grace_period: Duration, now: u64) {
        let until = (now + LEEWAY_SECONDS).saturating_sub(grace_period.as_secs());
        let Some(expires_at) = self.expires_at.as_mut().filter(|expires_at| **expires_at < until)
        else {
            return;
        };
        // The maximum extension is measured from the original expiry.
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
        assert_eq!(lifetime.expires_at, Some(43_300), "the expiry is not extended further");
        let mut never = Lifetime::default();
        never.extend_for_outage(grace_period, 120);
        assert_eq!(never, Lifetime::default());
    }
}
