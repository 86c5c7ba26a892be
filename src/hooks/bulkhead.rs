//! The lanes of a hook. Each method that clients call has a lane of its own, so that a slow one doesn't concern the
//! others. All other questions of a hook are of one kind, and share a lane.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::tasks::lock;

use super::circuit_breaker::CircuitBreaker;
use super::limiter::Limiter;

/// Lanes of one hook. Clients choose the names of methods, so further ones share the common lane.
const BULKHEADS_MAX: usize = 64;
/// Longest name of a method that has a lane of its own, in bytes.
const METHOD_BYTES_MAX: usize = 128;
/// Times in a row that a lane gets no answer, before it is left alone.
const FAILURES_MAX: u32 = 3;

/// See the module.
#[derive(Debug)]
pub(super) struct Bulkheads {
    limit: usize,
    fast_threshold: Duration,
    lifo_after: Duration,
    shared: Arc<Bulkhead>,
    methods: Mutex<BTreeMap<Box<str>, Arc<Bulkhead>>>,
}

/// Questions of one kind.
#[derive(Debug)]
pub(super) struct Bulkhead {
    pub(super) limiter: Arc<Limiter>,
    /// Leaves the backend alone with this kind, if it answers none.
    pub(super) breaker: CircuitBreaker,
}

impl Bulkheads {
    /// At most `limit` questions are under way in all lanes together. See [`Limiter::new`] for the rest.
    pub(super) fn new(limit: usize, fast_threshold: Duration, lifo_after: Duration) -> Self {
        let shared = Bulkhead::new(limit, fast_threshold, lifo_after);
        Self { limit, fast_threshold, lifo_after, shared, methods: Mutex::default() }
    }

    /// The lane for questions about this method; empty = they are about something else.
    pub(super) fn for_method(&self, method: &str) -> Arc<Bulkhead> {
        if method.is_empty() || method.len() > METHOD_BYTES_MAX {
            return self.shared.clone();
        }
        let methods = &mut *lock(&self.methods);
        if let Some(bulkhead) = methods.get(method) {
            return bulkhead.clone();
        }
        if methods.len() >= BULKHEADS_MAX {
            methods.retain(|_, bulkhead| Arc::strong_count(bulkhead) > 1);
        }
        if methods.len() >= BULKHEADS_MAX {
            return self.shared.clone();
        }
        // No method takes all places.
        let bulkhead = Bulkhead::new(self.limit / 2, self.fast_threshold, self.lifo_after);
        methods.insert(method.into(), bulkhead.clone());
        bulkhead
    }
}

impl Bulkhead {
    fn new(limit: usize, fast_threshold: Duration, lifo_after: Duration) -> Arc<Self> {
        let limiter = Limiter::new(limit, fast_threshold, lifo_after);
        Arc::new(Self { limiter, breaker: CircuitBreaker::new(FAILURES_MAX) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_number_of_bulkheads_is_bounded() {
        let bulkheads = Bulkheads::new(8, Duration::from_secs(1), Duration::MAX);
        let report = bulkheads.for_method("report");
        let busy: Vec<_> =
            (1..BULKHEADS_MAX).map(|n| bulkheads.for_method(&n.to_string())).collect();
        assert!(
            Arc::ptr_eq(&bulkheads.for_method("one more"), &bulkheads.for_method("")),
            "all lanes are in use"
        );
        assert!(Arc::ptr_eq(
            &bulkheads.for_method(&"m".repeat(1 << 16)),
            &bulkheads.for_method("")
        ));
        drop(busy);
        assert!(
            !Arc::ptr_eq(&bulkheads.for_method("one more"), &bulkheads.for_method("")),
            "idle ones make room"
        );
        assert!(Arc::ptr_eq(&bulkheads.for_method("report"), &report));
    }
}
