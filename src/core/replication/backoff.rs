//! The timer of a retry loop. Frames can be lost, so a node repeats a request until it gets the response.
use std::ops::RangeInclusive;

use orbweb_primitives::time::Millis;

/// A wait before the next attempt. The default is no wait: the first attempt is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Backoff {
    started_at: Option<Millis>,
    delay_ms: u64,
}

impl Backoff {
    /// Starts to wait, usually because an attempt is sent.
    pub fn start(now: Millis, delay_ms: u64) -> Self {
        Self { started_at: Some(now), delay_ms }
    }

    /// Waits again for as long as before.
    pub fn restart(&mut self, now: Millis) {
        self.started_at = Some(now);
    }

    /// Waits twice as long as before, within the limits.
    pub fn double(&mut self, now: Millis, limits_ms: RangeInclusive<u64>) {
        *self = Self::start(now, (2 * self.delay_ms).clamp(*limits_ms.start(), *limits_ms.end()));
    }

    /// Whether the wait is over.
    pub fn is_due(self, now: Millis) -> bool {
        now >= self.due_at()
    }

    /// When the wait is over.
    pub fn due_at(self) -> Millis {
        self.started_at.map_or(Millis(0), |at| at + self.delay_ms)
    }

    /// When the last attempt was sent; `None` before the first one.
    pub fn started_at(self) -> Option<Millis> {
        self.started_at
    }

    /// The length of the wait; 0 before the first one.
    pub fn delay_ms(self) -> u64 {
        self.delay_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_within_its_limits() {
        let (mut backoff, mut attempts) = (Backoff::default(), Vec::new());
        for now in (0..2_000).map(Millis) {
            if backoff.is_due(now) {
                attempts.push(now.0);
                backoff.double(now, 100..=500);
            }
        }
        assert_eq!(attempts, [0, 100, 300, 700, 1_200, 1_700]);
        backoff.restart(Millis(2_000));
        assert_eq!(backoff.due_at(), Millis(2_500));
    }
}
