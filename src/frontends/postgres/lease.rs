//! The reader's lease: how long a node may execute rows without a response from the database.
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// The database releases the lock of a node that is idle for this long, because its machine may have died. So another
/// node takes over, even if a connection pooler keeps the dead node's connection open.
pub const LEASE_DURATION: Duration = Duration::from_secs(5);

/// The reader's lease on the table. No other node can take the lock until it expires.
#[derive(Debug)]
pub struct ReaderLease {
    created_at: Instant,
    /// Milliseconds from `created_at` until the lease expires.
    expiry_ms: AtomicU64,
}

impl ReaderLease {
    /// Creates a lease that has already expired.
    pub fn expired() -> Self {
        Self { created_at: Instant::now(), expiry_ms: AtomicU64::new(0) }
    }

    /// Renews the lease, because the database has responded to a request sent at `sent_at`.
    pub fn renew(&self, sent_at: Instant) {
        let expiry = sent_at + LEASE_DURATION - self.created_at;
        let expiry = u64::try_from(expiry.as_millis()).unwrap_or(u64::MAX);
        self.expiry_ms.store(expiry, Ordering::Relaxed);
    }

    /// Whether the lease is still valid, so that no other node can have the lock.
    pub fn is_valid(&self) -> bool {
        self.created_at.elapsed().as_millis() < self.expiry_ms.load(Ordering::Relaxed).into()
    }
}
