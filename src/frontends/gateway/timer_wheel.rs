//! A timer wheel that all connections of a shard share, instead of one timer each. Deadlines are in shard ticks; the
//! wheel never reads a clock.
use std::time::Duration;

/// How often a shard checks for expired timers.
pub(super) const TICK: Duration = Duration::from_millis(250);
/// Ticks of [`TICK`] per second.
pub(super) const TICKS_PER_SECOND: u64 = 4;
/// The horizon of the wheel, in ticks. Later deadlines fire early and are rescheduled.
const BUCKETS: u64 = 128;

/// A duration in ticks, rounded up.
pub(super) fn ticks(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis().div_ceil(TICK.as_millis())).unwrap_or(u64::MAX / 2)
}

/// Keys by the tick when they are due.
#[derive(Debug)]
pub(super) struct TimerWheel<K> {
    buckets: Vec<Vec<K>>,
    now: u64,
}

impl<K> Default for TimerWheel<K> {
    fn default() -> Self {
        Self { buckets: (0..BUCKETS).map(|_| Vec::new()).collect(), now: 0 }
    }
}

impl<K> TimerWheel<K> {
    /// The tick at which a key with the deadline `due` fires: no earlier than the next tick, and no later than the
    /// horizon.
    pub(super) fn clamp_to_horizon(&self, due: u64) -> u64 {
        due.clamp(self.now + 1, self.now + BUCKETS - 1)
    }

    /// Schedules a key for a tick, clamped to the horizon.
    pub(super) fn insert(&mut self, tick: u64, key: K) {
        let tick = self.clamp_to_horizon(tick);
        self.buckets[(tick % BUCKETS) as usize].push(key);
    }

    /// The current tick.
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Advances by one tick, and returns the keys that fire.
    pub(super) fn advance(&mut self) -> Vec<K> {
        self.now += 1;
        std::mem::take(&mut self.buckets[(self.now % BUCKETS) as usize])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_fire_at_their_tick() {
        let mut wheel = TimerWheel::default();
        for (due, key) in [(3, 'a'), (0, 'b'), (1000, 'c')] {
            wheel.insert(due, key);
        }
        let due: Vec<_> = (0..BUCKETS).map(|_| wheel.advance()).collect();
        assert_eq!(due[0], ['b']);
        assert_eq!(due[2], ['a']);
        assert_eq!(due[BUCKETS as usize - 2], ['c']);
        assert_eq!(due.iter().flatten().count(), 3);
    }
}
