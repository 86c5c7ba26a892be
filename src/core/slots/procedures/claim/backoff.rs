//! Claim backoff. After a node has lost a slot, it waits before it claims the slot again. Otherwise two nodes might
//! take it from each other indefinitely.
use rand::Rng;

use super::Claims;
use crate::mutant::{Rule, is_disabled};
use crate::slot::backoff::Backoff;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::Millis;

/// The initial and the maximum backoff. Each step is twice as long as the previous one, minus a jitter of up to half.
const STEP_MS: u64 = 200;
const STEP_MS_MAX: u64 = 10_000;

/// A period in which this node doesn't claim a slot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClaimBackoff {
    /// The end of the period, with jitter.
    pub(super) until: Millis,
    step: Backoff,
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
        let backoff = self.backoffs.entry(slot).or_default();
        backoff.step.double(now, STEP_MS..=STEP_MS_MAX);
        let step = backoff.step.delay_ms();
        let jitter = self.rng.random_range(0..=step / 2);
        let delay = if is_disabled(Rule::ClaimAgain) { u64::MAX } else { step / 2 + jitter };
        let until = now + delay.max(min_ms);
        backoff.until = until;
        self.schedule(until);
    }
}
