//! Claim backoff. After a node has lost a slot, it waits before it claims the slot again. Otherwise two nodes might
//! take it from each other indefinitely.
use rand::Rng;

use super::Claims;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::mutant::{Rule, is_disabled};
use orbweb_protocol::time::Millis;

/// The initial and the maximum backoff. Each step is twice as long as the previous one, minus a jitter of up to half.
const STEP_MS: u64 = 200;
const STEP_MS_MAX: u64 = 10_000;

/// A period in which this node doesn't claim a slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    pub(super) until: Millis,
    step_ms: u64,
}

impl Claims {
    /// Whether a slot is in backoff.
    pub(crate) fn is_backing_off(&self, slot: Slot, now: Millis) -> bool {
        self.backoffs.get(&slot).is_some_and(|backoff| backoff.until > now)
    }

    /// Starts a backoff with jitter.
    pub(crate) fn back_off(&mut self, slot: Slot, now: Millis) {
        self.back_off_at_least(0, slot, now);
    }

    /// Starts a backoff with jitter that lasts at least `min_ms`.
    pub(crate) fn back_off_at_least(&mut self, min_ms: u64, slot: Slot, now: Millis) {
        let last = self.backoffs.get(&slot);
        let step = last.map_or(STEP_MS, |last| (last.step_ms * 2).min(STEP_MS_MAX));
        let jitter = self.rng.random_range(0..=step / 2);
        let delay = if is_disabled(Rule::ClaimAgain) { u64::MAX } else { step / 2 + jitter };
        let until = now + delay.max(min_ms);
        self.backoffs.insert(slot, Backoff { until, step_ms: step });
        self.schedule(until);
    }
}
