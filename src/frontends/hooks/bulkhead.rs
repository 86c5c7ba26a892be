//! Bulkheads isolate the calls of a hook. Each RPC method has its own concurrency limiter and circuit breaker, so a
//! slow method doesn't affect the others. All other requests of the hook share one bulkhead.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use orbweb_runtime::tasks::lock;

use super::circuit_breaker::CircuitBreaker;
use super::limiter::Limiter;

/// Maximum number of bulkheads per hook. Clients choose the method names, so further methods use the shared one.
const BULKHEADS_MAX: usize = 64;
/// Maximum length in bytes of a method name that gets its own bulkhead.
const METHOD_BYTES_MAX: usize = 128;
/// Consecutive calls without a response that open a bulkhead's circuit breaker.
const FAILURES_MAX: u32 = 3;

/// The bulkheads of one hook.
#[derive(Debug)]
pub(super) struct Bulkheads {
    limit: usize,
    fast_threshold: Duration,
    lifo_after: Duration,
    shared: Arc<Bulkhead>,
    methods: Mutex<BTreeMap<Box<str>, Arc<Bulkhead>>>,
}

/// The limiter and the circuit breaker for one kind of request.
#[derive(Debug)]
pub(super) struct Bulkhead {
    pub(super) limiter: Arc<Limiter>,
    /// Opens when the backend responds to no request of this kind.
    pub(super) breaker: CircuitBreaker,
}

impl Bulkheads {
    /// At most `limit` requests are in flight in all bulkheads together. See [`Limiter::new`] for the other parameters.
    pub(super) fn new(limit: usize, fast_threshold: Duration, lifo_after: Duration) -> Self {
        let shared = Bulkhead::new(limit, fast_threshold, lifo_after);
        Self { limit, fast_threshold, lifo_after, shared, methods: Mutex::default() }
    }

    /// The bulkhead for this RPC method. `method` is empty for requests that aren't RPCs.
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
        // No method may take all permits.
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
            "all bulkheads are in use"
        );
        assert!(Arc::ptr_eq(
            &bulkheads.for_method(&"m".repeat(1 << 16)),
            &bulkheads.for_method("")
        ));
        drop(busy);
        assert!(
            !Arc::ptr_eq(&bulkheads.for_method("one more"), &bulkheads.for_method("")),
            "idle ones are evicted"
        );
        assert!(Arc::ptr_eq(&bulkheads.for_method("report"), &report));
    }
}
