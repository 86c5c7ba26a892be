//! Places for connections: how many are in use, and how many there may be.
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Counts places in use.
#[derive(Debug, Clone)]
pub(super) struct ConnectionPlaces {
    free: Arc<Semaphore>,
    max: usize,
}

/// A place in use; dropping it gives it back.
#[derive(Debug)]
pub(super) struct ConnectionPlace {
    _permit: OwnedSemaphorePermit,
}

impl ConnectionPlaces {
    pub(super) fn new(max: usize) -> Self {
        let max = max.min(Semaphore::MAX_PERMITS);
        Self { free: Arc::new(Semaphore::new(max)), max }
    }

    /// Whether more than half of all places are in use.
    pub(super) fn are_scarce(&self) -> bool {
        self.free.available_permits() < self.max.div_ceil(2)
    }

    /// The number of places in use.
    pub(super) fn taken(&self) -> usize {
        self.max - self.free.available_permits()
    }

    /// The number of all places.
    pub(super) fn max(&self) -> usize {
        self.max
    }

    /// Takes a place unless all are in use.
    pub(super) fn take(&self) -> Option<ConnectionPlace> {
        self.free.clone().try_acquire_owned().ok().map(|_permit| ConnectionPlace { _permit })
    }

    /// Waits for a place. Cancel-safe.
    pub(super) async fn wait(&self) -> ConnectionPlace {
        let permit = self.free.clone().acquire_owned().await;
        ConnectionPlace { _permit: permit.expect("the semaphore is never closed") }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn places_run_out_and_come_back() {
        let places = ConnectionPlaces::new(3);
        let first = places.take().expect("free");
        assert!(places.taken() == 1 && !places.are_scarce());
        let _others = [places.take().expect("free"), places.take().expect("free")];
        assert!(places.are_scarce() && places.taken() == 3);
        assert!(places.take().is_none() && places.wait().now_or_never().is_none());
        drop(first);
        assert!(places.wait().now_or_never().is_some());
    }
}
