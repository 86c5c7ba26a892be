//! The stall guard: a node whose own ticks come late doubts itself, not the others. After a process
//! was stopped for a while, all others seem silent to it, although they live.
use crate::mutant::{Rule, without};
use crate::protocol::time::Millis;

/// How often the guard expects to be asked, in milliseconds.
pub const TICK_MS: u64 = 50;
/// A tick that is later than this is a stall; schedulers under load stay well below.
pub const LATE_MS: u64 = 150;
/// Longest doubt after one stall, beside the gossip rounds below.
pub const DOUBT_MS_MAX: u64 = 2_000;
/// Gossip rounds until this node has heard from all others again.
const ROUNDS: u64 = 3;

/// Finds out whether this process was stalled, from the times at which it is asked.
#[derive(Clone, Debug)]
pub struct StallGuard {
    gossip_interval_ms: u64,
    last: Option<Millis>,
    stalled_until: Millis,
    deaf_until: Millis,
}

impl StallGuard {
    /// A guard of a process that hasn't stalled yet.
    pub fn new(gossip_interval_ms: u64) -> Self {
        Self { gossip_interval_ms, last: None, stalled_until: Millis(0), deaf_until: Millis(0) }
    }

    /// Whether this process is stalled, or was stalled so recently that it can't judge the others
    /// yet. Must be asked at least every [`TICK_MS`].
    pub fn observe(&mut self, now: Millis) -> bool {
        let late = self.last.map_or(0, |last| now.since(last).saturating_sub(TICK_MS));
        self.last = Some(now);
        if late > self.gossip_interval_ms.max(LATE_MS) {
            self.doubt(now, late);
        } else if late > LATE_MS {
            // It missed no whole round, so the others don't seem silent to it.
            self.stalled_until = self.stalled_until.max(now + late);
        }
        now < self.stalled_until && !without(Rule::SelfDoubt)
    }

    /// The end of its doubt after a stall that was longer than a round of gossip. A shorter stall makes no node seem
    /// silent.
    pub fn deaf_until(&self) -> Millis {
        self.deaf_until
    }

    /// Notes that this process heard nothing for the last `deaf_ms`.
    pub fn doubt(&mut self, now: Millis, deaf_ms: u64) {
        let doubt = deaf_ms.min(DOUBT_MS_MAX) + ROUNDS * self.gossip_interval_ms;
        self.deaf_until = self.deaf_until.max(now + doubt);
        self.stalled_until = self.stalled_until.max(self.deaf_until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_in_time_are_no_stall() {
        let mut guard = StallGuard::new(100);
        let late_but_not_too_late = TICK_MS + LATE_MS;
        for tick in 0..100 {
            assert!(!guard.observe(Millis(tick * late_but_not_too_late)));
        }
    }

    #[test]
    fn a_late_tick_is_doubted_for_its_lateness_and_three_rounds() {
        let mut guard = StallGuard::new(100);
        guard.observe(Millis(1_000));
        assert!(guard.observe(Millis(1_750)), "700 ms late");
        let mut now = Millis(1_750);
        while guard.observe(now + TICK_MS) {
            now = now + TICK_MS;
        }
        assert_eq!(now + TICK_MS, Millis(1_750 + 700 + 300));
    }

    #[test]
    fn with_rare_gossip_a_short_stall_is_doubted_for_its_lateness_alone() {
        let mut guard = StallGuard::new(5_000);
        guard.observe(Millis(1_000));
        assert!(guard.observe(Millis(1_350)), "300 ms late");
        assert!(guard.observe(Millis(1_500)));
        assert!(!guard.observe(Millis(1_650)));
        assert_eq!(guard.deaf_until(), Millis(0), "the node has gone on serving");
        assert!(guard.observe(Millis(8_000)), "more than a round late");
        for late in 1..=(DOUBT_MS_MAX + 3 * 5_000) / TICK_MS {
            let over = late * TICK_MS == DOUBT_MS_MAX + 3 * 5_000;
            assert_eq!(guard.observe(Millis(8_000 + late * TICK_MS)), !over);
        }
    }

    #[test]
    fn a_long_stall_is_not_doubted_for_ever() {
        let mut guard = StallGuard::new(100);
        guard.observe(Millis(0));
        let resumed = Millis(3_600_000);
        assert!(guard.observe(resumed));
        let over = resumed + DOUBT_MS_MAX + 300;
        let mut now = resumed;
        while now + TICK_MS < over {
            now = now + TICK_MS;
            assert!(guard.observe(now));
        }
        assert!(!guard.observe(over));
    }
}
