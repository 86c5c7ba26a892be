//! A circuit breaker. After several consecutive failures it opens, and no requests are sent during a cooldown. Then
//! single probe requests test whether the endpoint has recovered.
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use orbweb_runtime::tasks::lock;

/// How long the breaker blocks all requests. After a backend has recovered, clients wait at most this long.
const COOLDOWN: Duration = Duration::from_secs(2);
/// The interval between probes. The first probe may be slow for unrelated reasons.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The circuit breaker of one backend or bulkhead.
#[derive(Debug)]
pub(super) struct CircuitBreaker {
    /// The number of consecutive failures that opens the breaker.
    threshold: u32,
    state: Mutex<BreakerState>,
}

#[derive(Debug, Default)]
struct BreakerState {
    failures: u32,
    /// When the last failure was recorded.
    last_failure: Option<Instant>,
    /// When the next probe may be sent, if the breaker is open. It stays open until a request succeeds.
    next_probe: Option<Instant>,
    /// When the last request succeeded.
    last_success: Option<Instant>,
}

impl CircuitBreaker {
    pub(super) fn new(threshold: u32) -> Self {
        Self { threshold, state: Mutex::default() }
    }

    /// Whether a request may be sent.
    pub(super) fn allows_request(&self) -> bool {
        let state = &mut *lock(&self.state);
        let Some(next_probe) = &mut state.next_probe else { return true };
        let now = Instant::now();
        let is_due = now >= *next_probe;
        if is_due {
            *next_probe = now + PROBE_INTERVAL;
        }
        is_due
    }

    /// Records a failed request. It is ignored if another request has succeeded since it was sent: the endpoint is
    /// healthy, and only this request was a problem. Requests that were in flight together count as one failure.
    pub(super) fn record_failure(&self, sent_at: Instant) {
        let state = &mut *lock(&self.state);
        if state.last_success.max(state.last_failure).is_some_and(|latest| latest > sent_at) {
            return;
        }
        state.last_failure = Some(Instant::now());
        state.failures = state.failures.saturating_add(1);
        if state.failures >= self.threshold {
            state.next_probe = Some(Instant::now() + COOLDOWN);
        }
    }

    /// Records a successful request. Returns whether that closed the breaker.
    pub(super) fn record_success(&self) -> bool {
        let state = &mut *lock(&self.state);
        let last_success = Some(Instant::now());
        std::mem::replace(state, BreakerState { last_success, ..BreakerState::default() })
            .next_probe
            .is_some()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const FAILURES_MAX: u32 = 5;

    fn fail(breaker: &CircuitBreaker) {
        breaker.record_failure(Instant::now());
    }

    #[tokio::test(start_paused = true)]
    async fn single_probes_are_allowed_after_the_cooldown() {
        let breaker = CircuitBreaker::new(FAILURES_MAX);
        for _ in 0..FAILURES_MAX {
            assert!(breaker.allows_request());
            fail(&breaker);
        }
        assert!(!breaker.allows_request(), "the breaker is open");
        advance(COOLDOWN).await;
        assert!(breaker.allows_request() && !breaker.allows_request(), "one probe is allowed");
        fail(&breaker);
        advance(PROBE_INTERVAL).await;
        assert!(!breaker.allows_request(), "the breaker is open again");
        advance(COOLDOWN).await;
        assert!(breaker.allows_request() && !breaker.allows_request());
        advance(PROBE_INTERVAL).await;
        assert!(breaker.allows_request(), "the first probe may be slow");
        assert!(breaker.record_success(), "the success closes the breaker");
        assert!(breaker.allows_request() && breaker.allows_request());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_requests_of_one_client_do_not_open_the_breaker() {
        let breaker = CircuitBreaker::new(FAILURES_MAX);
        for _ in 0..3 {
            let sent_at = Instant::now();
            advance(COOLDOWN / 2).await;
            breaker.record_success();
            advance(COOLDOWN / 2).await;
            for _ in 0..3 * FAILURES_MAX {
                breaker.record_failure(sent_at);
            }
            assert!(breaker.allows_request());
        }
        let sent_together = Instant::now();
        advance(COOLDOWN).await;
        for _ in 0..3 * FAILURES_MAX {
            breaker.record_failure(sent_together);
        }
        assert!(breaker.allows_request(), "concurrent failures count as one");
        for _ in 0..FAILURES_MAX {
            fail(&breaker);
        }
        assert!(!breaker.allows_request(), "all requests fail");
    }

    #[tokio::test(start_paused = true)]
    async fn non_consecutive_failures_do_not_open_the_breaker() {
        let breaker = CircuitBreaker::new(FAILURES_MAX);
        for _ in 0..3 * FAILURES_MAX {
            fail(&breaker);
            assert!(!breaker.record_success() && breaker.allows_request());
        }
    }
}
