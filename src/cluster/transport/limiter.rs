//! Limits on concurrent incoming handshakes, and deduplication of logged refusals. A source is an IPv4 address or an
//! IPv6 /64 network.
use std::collections::{HashMap, VecDeque};
use std::mem::{Discriminant, discriminant};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::identity::CertError;
use orbweb_protocol::link::Refusal;
use orbweb_runtime::address::client_network;
use orbweb_runtime::tasks::lock;

/// Maximum concurrent handshakes for one source; several nodes may share a host.
pub(super) const HANDSHAKES_PER_SOURCE: usize = 16;
/// Maximum concurrent handshakes in total: enough for 100 nodes that start at once, at 1.5 ms of CPU each.
const HANDSHAKES_MAX: usize = 128;
/// A failed handshake counts against its source for this long afterwards, so that a source costs at most 16 handshakes
/// a second.
const COOLDOWN: Duration = Duration::from_secs(1);
/// Maximum number of tracked sources; further ones are rejected.
const SOURCES_MAX: usize = 4096;
/// Maximum number of remembered refusals; the oldest is evicted first.
const LOGGED_MAX: usize = 256;
/// A recurring refusal is logged again after this long.
const LOG_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Limits concurrent handshakes, for each source and in total.
#[derive(Default)]
pub(super) struct HandshakeLimiter(Mutex<HandshakeCounts>);

#[derive(Default)]
struct HandshakeCounts {
    total: usize,
    sources: HashMap<IpAddr, usize>,
}

impl HandshakeLimiter {
    /// Returns a permit for one handshake, if the limits allow it.
    pub(super) fn try_acquire(self: &Arc<Self>, address: IpAddr) -> Option<Permit> {
        let source = client_network(address);
        let mut counts = lock(&self.0);
        let source_count = counts.sources.get(&source).copied();
        let too_many_sources = source_count.is_none() && counts.sources.len() >= SOURCES_MAX;
        if too_many_sources
            || counts.total >= HANDSHAKES_MAX
            || source_count >= Some(HANDSHAKES_PER_SOURCE)
        {
            return None;
        }
        counts.total += 1;
        *counts.sources.entry(source).or_default() += 1;
        Some(Permit { limiter: self.clone(), source, in_progress: true })
    }
}

/// A permit for one handshake; released on drop.
pub(super) struct Permit {
    limiter: Arc<HandshakeLimiter>,
    source: IpAddr,
    in_progress: bool,
}

impl Permit {
    /// Releases the permit after a failed handshake: from the total at once, from its source's count after a delay.
    pub(super) async fn hold_for_cooldown(mut self) {
        self.finish();
        tokio::time::sleep(COOLDOWN).await;
    }

    fn finish(&mut self) {
        if std::mem::take(&mut self.in_progress) {
            lock(&self.limiter.0).total -= 1;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.finish();
        let mut counts = lock(&self.limiter.0);
        if let Some(count) = counts.sources.get_mut(&self.source) {
            *count -= 1;
            if *count == 0 {
                counts.sources.remove(&self.source);
            }
        }
    }
}

/// The kind of a refusal, and of the certificate error if there is one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RefusalKind {
    refusal: Discriminant<Refusal>,
    cert_error: Option<Discriminant<CertError>>,
}

impl RefusalKind {
    pub(super) fn new(refusal: &Refusal, cert_error: Option<&CertError>) -> Self {
        Self { refusal: discriminant(refusal), cert_error: cert_error.map(discriminant) }
    }
}

/// The refusals that were logged, so that a source that keeps retrying causes one log line a day.
#[derive(Default)]
pub(super) struct LoggedRefusals(Mutex<VecDeque<(SocketAddr, RefusalKind, Instant)>>);

impl LoggedRefusals {
    /// Whether this kind of refusal hasn't been logged recently for this address. Records it if so.
    pub(super) fn is_new(&self, address: SocketAddr, kind: RefusalKind) -> bool {
        let now = Instant::now();
        let mut logged = lock(&self.0);
        logged.retain(|(_, _, logged_at)| now.duration_since(*logged_at) < LOG_INTERVAL);
        if logged.iter().any(|(from, logged_kind, _)| (*from, *logged_kind) == (address, kind)) {
            return false;
        }
        if logged.len() >= LOGGED_MAX {
            logged.pop_front();
        }
        logged.push_back((address, kind, now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    #[test]
    fn a_source_at_its_limit_does_not_block_other_sources() {
        let limiter = Arc::new(HandshakeLimiter::default());
        let mut permits: Vec<_> =
            (0..HANDSHAKES_PER_SOURCE).map(|_| limiter.try_acquire(ip(1))).collect();
        assert!(permits.iter().all(Option::is_some));
        assert!(limiter.try_acquire(ip(1)).is_none());
        assert!(limiter.try_acquire(ip(2)).is_some());
        permits.pop();
        assert!(limiter.try_acquire(ip(1)).is_some());
    }

    #[test]
    fn the_total_number_of_handshakes_is_limited() {
        let limiter = Arc::new(HandshakeLimiter::default());
        let permits: Vec<_> =
            (0..HANDSHAKES_MAX).map(|i| limiter.try_acquire(ip((i / 2) as u8))).collect();
        assert!(permits.iter().all(Option::is_some));
        assert!(limiter.try_acquire(ip(200)).is_none());
        drop(permits);
        assert!(limiter.try_acquire(ip(200)).is_some() && lock(&limiter.0).sources.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_handshake_starts_a_cooldown_only_for_its_own_source() {
        let limiter = Arc::new(HandshakeLimiter::default());
        let permit = limiter.try_acquire(ip(1)).expect("the first");
        let cooldown = tokio::spawn(permit.hold_for_cooldown());
        tokio::task::yield_now().await;
        assert_eq!(lock(&limiter.0).total, 0);
        assert_eq!(lock(&limiter.0).sources.len(), 1);
        cooldown.await.unwrap();
        assert_eq!(lock(&limiter.0).sources.len(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_logged_once_a_day() {
        let (log, address) = (LoggedRefusals::default(), SocketAddr::from(([10, 0, 0, 1], 0)));
        let is_new = |refusal, cert_error: Option<CertError>| {
            log.is_new(address, RefusalKind::new(&refusal, cert_error.as_ref()))
        };
        assert!(is_new(Refusal::Secret, None) && !is_new(Refusal::Secret, None));
        assert!(is_new(Refusal::AlreadyLinked, None));
        assert!(is_new(Refusal::Secret, Some(CertError::UnknownCa)));
        tokio::time::advance(LOG_INTERVAL).await;
        assert!(is_new(Refusal::Secret, None));
    }
}
