//! How long a node may run rows without a word from the database.
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// The database takes the lock from a node that says nothing for this time, because its machine may have died. So
/// another node goes on, even if a pooler keeps the connection of the dead one.
pub const LEASE_DURATION: Duration = Duration::from_secs(5);

/// See the module. Other nodes keep out until its end.
#[derive(Debug)]
pub struct ReaderLease {
    created_at: Instant,
    /// Milliseconds from `created_at` to the end.
    expiry_ms: AtomicU64,
}

impl ReaderLease {
    /// A lease that is over.
    pub fn expired() -> Self {
        Self { created_at: Instant::now(), expiry_ms: AtomicU64::new(0) }
    }

    /// The database has answered to something that this node sent at that time.
    pub fn renew(&self, sent_at: Instant) {
        let expiry = sent_at + LEASE_DURATION - self.created_at;
        let expiry = u64::try_from(expiry.as_millis()).unwrap_or(u64::MAX);
        self.expiry_ms.store(expiry, Ordering::Relaxed);
    }

    /// Whether no other node can have the lock.
    pub fn is_valid(&self) -> bool {
        self.created_at.elapsed().as_millis() < self.expiry_ms.load(Ordering::Relaxed).into()
    }
}
