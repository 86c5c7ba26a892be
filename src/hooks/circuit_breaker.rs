//! Leaves an address alone that doesn't answer. After some failures in a row, nothing is sent to it for a pause.
//! Then single requests try whether it is back.
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::tasks::lock;

/// The pause. Clients of a backend that is back wait for no longer.
const COOLDOWN: Duration = Duration::from_secs(2);
/// The pause between two requests that try. The first may be slow for reasons of its own.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// See the module.
#[derive(Debug)]
pub(super) struct CircuitBreaker {
    /// Failures in a row before the first pause.
    threshold: u32,
    state: Mutex<BreakerState>,
}

#[derive(Debug, Default)]
struct BreakerState {
    failures: u32,
    /// When the last failure was noted.
    last_failure: Option<Instant>,
    /// When the next request may try, if there is a pause. The pause goes on until a request has succeeded.
    next_probe: Option<Instant>,
    /// When a request was last answered.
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

    /// Notes that a request wasn't answered. If others were answered since it was sent, the address is well, and only
    /// this request was hard. Those that were under way together count as one.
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

    /// Notes a request that was answered. Returns whether that ended a pause.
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
        assert!(!breaker.allows_request(), "it rests");
        advance(COOLDOWN).await;
        assert!(breaker.allows_request() && !breaker.allows_request(), "one tries");
        fail(&breaker);
        advance(PROBE_INTERVAL).await;
        assert!(!breaker.allows_request(), "it rests again");
        advance(COOLDOWN).await;
        assert!(breaker.allows_request() && !breaker.allows_request());
        advance(PROBE_INTERVAL).await;
        assert!(breaker.allows_request(), "the first one may be slow");
        assert!(breaker.record_success(), "that was the end of a pause");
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
            (0..3 * FAILURES_MAX).for_each(|_| breaker.record_failure(sent_at));
            assert!(breaker.allows_request());
        }
        let sent_together = Instant::now();
        advance(COOLDOWN).await;
        (0..3 * FAILURES_MAX).for_each(|_| breaker.record_failure(sent_together));
        assert!(breaker.allows_request(), "they show no more than one does");
        (0..FAILURES_MAX).for_each(|_| fail(&breaker));
        assert!(!breaker.allows_request(), "nobody is answered now");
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
