//! Permits that limit the number of open connections.
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A fixed pool of permits.
#[derive(Debug, Clone)]
pub(super) struct ConnectionPermits {
    semaphore: Arc<Semaphore>,
    max: usize,
}

/// An acquired permit. Dropping it releases it.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    _permit: OwnedSemaphorePermit,
}

impl ConnectionPermits {
    pub(super) fn new(max: usize) -> Self {
        let max = max.min(Semaphore::MAX_PERMITS);
        Self { semaphore: Arc::new(Semaphore::new(max)), max }
    }

    /// Whether more than half of the permits are in use.
    pub(super) fn are_scarce(&self) -> bool {
        self.semaphore.available_permits() < self.max.div_ceil(2)
    }

    /// The number of permits in use.
    pub(super) fn in_use(&self) -> usize {
        self.max - self.semaphore.available_permits()
    }

    /// The total number of permits.
    pub(super) fn max(&self) -> usize {
        self.max
    }

    /// Acquires a permit, unless all are in use.
    pub(super) fn try_acquire(&self) -> Option<ConnectionPermit> {
        self.semaphore.clone().try_acquire_owned().ok().map(|_permit| ConnectionPermit { _permit })
    }

    /// Waits for a permit. Cancel-safe.
    pub(super) async fn acquire(&self) -> ConnectionPermit {
        let permit = self.semaphore.clone().acquire_owned().await;
        ConnectionPermit { _permit: permit.expect("the semaphore is never closed") }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn permits_run_out_and_are_released() {
        let permits = ConnectionPermits::new(3);
        let first = permits.try_acquire().expect("free");
        assert!(permits.in_use() == 1 && !permits.are_scarce());
        let _others = [permits.try_acquire().expect("free"), permits.try_acquire().expect("free")];
        assert!(permits.are_scarce() && permits.in_use() == 3);
        assert!(permits.try_acquire().is_none() && permits.acquire().now_or_never().is_none());
        drop(first);
        assert!(permits.acquire().now_or_never().is_some());
    }
}
