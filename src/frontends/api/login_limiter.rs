//! Rate-limits login attempts on the admin page.
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use orbweb_runtime::address::client_network;
use orbweb_runtime::tasks::lock;

/// Maximum number of failed logins per address within [`WINDOW`].
const ATTEMPTS_MAX: u32 = 10;
/// The length of the rate limit window.
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of tracked addresses. Further addresses are refused until an entry expires.
const ADDRESSES_MAX: usize = 1024;

/// The number of attempts and the start of the window, per address.
#[derive(Debug, Default)]
pub(super) struct LoginLimiter(Mutex<HashMap<IpAddr, (u32, Instant)>>);

impl LoginLimiter {
    /// Counts an attempt. Returns `false` if the limit is exceeded.
    pub(super) fn try_acquire(&self, address: IpAddr) -> bool {
        let mut counters = lock(&self.0);
        if counters.len() >= ADDRESSES_MAX {
            counters.retain(|_, (_, since)| since.elapsed() < WINDOW);
        }
        let address = client_network(address);
        if counters.len() >= ADDRESSES_MAX && !counters.contains_key(&address) {
            return false;
        }
        let (count, since) = counters.entry(address).or_insert_with(|| (0, Instant::now()));
        if since.elapsed() >= WINDOW {
            (*count, *since) = (0, Instant::now());
        }
        *count += 1;
        *count <= ATTEMPTS_MAX
    }

    /// Resets the counter of an address after a successful login.
    pub(super) fn reset(&self, address: IpAddr) {
        lock(&self.0).remove(&client_network(address));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn attempts_are_limited_per_address_and_minute() {
        let limiter = LoginLimiter::default();
        let allowed_attempts = |address: &str| {
            let address = address.parse().expect("an address");
            (0..100).take_while(|_| limiter.try_acquire(address)).count()
        };
        assert_eq!(
            (
                allowed_attempts("10.0.0.1"),
                allowed_attempts("10.0.0.1"),
                allowed_attempts("10.0.0.2")
            ),
            (10, 0, 10)
        );
        assert_eq!(
            (
                allowed_attempts("fd00::1"),
                allowed_attempts("fd00::2"),
                allowed_attempts("fd00:0:0:1::1")
            ),
            (10, 0, 10)
        );
        tokio::time::advance(WINDOW).await;
        assert_eq!(allowed_attempts("10.0.0.1"), 10);
        limiter.reset("10.0.0.1".parse().expect("an address"));
        assert_eq!(allowed_attempts("10.0.0.1"), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_bounded_with_many_addresses() {
        let limiter = LoginLimiter::default();
        let address = |n: u32| IpAddr::from(std::net::Ipv4Addr::from_bits(n));
        let admitted = (0..5000).filter(|n| limiter.try_acquire(address(*n))).count();
        assert_eq!(admitted, ADDRESSES_MAX);
        tokio::time::advance(WINDOW).await;
        assert!(limiter.try_acquire(address(9999)));
    }
}
