//! Detects stalls of this process. After a process was paused for a while, all its peers seem silent to it, although
//! they are alive. So a node whose own ticks are late suspects itself, not its peers, for a grace period.
//!
//! A node on a busy machine stalls all the time. It keeps serving, and waits longer for its peers, as in Lifeguard
//! (Dadgar, Phillips and Currey, 2018).
use crate::mutant::{Rule, is_disabled};
use orbweb_primitives::time::Millis;

/// How often the detector expects to be called, in milliseconds.
pub const TICK_MS: u64 = 50;
/// A tick that is delayed by more than this is a stall. Schedulers under load stay well below it.
pub const STALL_THRESHOLD_MS: u64 = 150;
/// The maximum grace period after one stall, not counting the gossip rounds below.
pub const GRACE_MS_MAX: u64 = 2_000;
/// Number of gossip rounds until this node has received heartbeats from all peers again.
const GRACE_ROUNDS: u64 = 3;

/// A stall continues a series if the node has served for less than this since the last one.
const SERIES_GAP_MS: u64 = 300;
/// A series impairs the node once it has this many stalls, and has lasted this long. Others then take over its slots
/// before the requests from the start of the series time out.
const SERIES_STALLS_MIN: u32 = 3;
const SERIES_MS_MIN: u64 = 2_000;
/// How long a stall counts as recent. That is longer than gossip takes on a busy machine.
const LATELY_MS: u64 = 5_000;

/// Detects from the times at which it is called whether this process was stalled.
#[derive(Clone, Debug)]
pub struct StallDetector {
    gossip_interval_ms: u64,
    last_tick: Option<Millis>,
    stalled_until: Millis,
    outage_grace_until: Millis,
    resuming_until: Millis,
    /// When the last stall or outage ended.
    resumed_at: Millis,
    /// The total length of the stalls after which the node had to wait for gossip.
    stopped_ms: u64,
    /// When the last series of stalls began, and how many it has.
    series: (Millis, u32),
}

impl StallDetector {
    /// Creates the detector of a process that hasn't stalled yet.
    pub fn new(gossip_interval_ms: u64) -> Self {
        Self {
            gossip_interval_ms,
            last_tick: None,
            stalled_until: Millis(0),
            outage_grace_until: Millis(0),
            resuming_until: Millis(0),
            resumed_at: Millis(0),
            stopped_ms: 0,
            series: (Millis(0), 0),
        }
    }

    /// Whether this process is stalled, or was stalled so recently that it can't judge its peers yet. Must be called at
    /// least every [`TICK_MS`].
    pub fn observe(&mut self, now: Millis) -> bool {
        let delay_ms = self.last_tick.map_or(0, |last| now.since(last).saturating_sub(TICK_MS));
        self.last_tick = Some(now);
        if delay_ms > self.gossip_interval_ms.max(STALL_THRESHOLD_MS) {
            self.extend_series(Millis(now.0 - delay_ms));
            self.start_grace_period(now, delay_ms);

            // If each stall of a series stopped the node, it would never serve.
            let is_first = self.series.1 == 1 || is_disabled(Rule::ServeWhileStarved);
            let may_be_replaced = delay_ms > GRACE_ROUNDS * self.gossip_interval_ms;
            if is_first && may_be_replaced || delay_ms > GRACE_MS_MAX {
                self.resuming_until = self.outage_grace_until;
                self.stopped_ms += delay_ms;
            }
        } else if delay_ms > STALL_THRESHOLD_MS {
            // The process didn't miss a whole round, so its peers don't seem silent to it.
            self.stalled_until = self.stalled_until.max(now + delay_ms);
        }
        now < self.stalled_until && !is_disabled(Rule::DetectOwnStall)
    }

    fn extend_series(&mut self, stalled_at: Millis) {
        let (began_at, stalls) = self.series;
        let continues = stalls > 0 && stalled_at.since(self.outage_grace_until) < SERIES_GAP_MS;
        self.series =
            if continues { (began_at, stalls.saturating_add(1)) } else { (stalled_at, 1) };
    }

    /// Whether stalls follow each other so closely that this node hardly serves. One stall isn't enough, however long
    /// it is: the peers declare such a node dead.
    pub fn stalls_repeatedly(&self, now: Millis) -> bool {
        let (began_at, stalls) = self.series;
        stalls >= SERIES_STALLS_MIN
            && now.since(began_at) >= SERIES_MS_MIN
            && now < self.outage_grace_until
    }

    /// Whether this process was stalled at all in the last seconds, however briefly.
    pub fn has_stalled_lately(&self, now: Millis) -> bool {
        self.stalled_until > Millis(0) && now < self.stalled_until + LATELY_MS
    }

    /// Whether a sudden stall has just ended, during which others may have taken over this node's slots. Until gossip
    /// has shown that, the node doesn't serve: it would only take them back. Epochs and leases keep it safe either way.
    pub fn is_resuming(&self, now: Millis) -> bool {
        now < self.resuming_until && !is_disabled(Rule::DetectOwnStall)
    }

    /// When the last stall or outage ended that was longer than a gossip round.
    pub fn resumed_at(&self) -> Millis {
        self.resumed_at
    }

    /// Ends the wait after a stall before its timeout, because gossip has arrived. Otherwise a node that runs for less
    /// than the grace period between its stalls would never serve.
    pub fn finish_resuming(&mut self) {
        self.resuming_until = Millis(0);
    }

    /// The clock for the silence of peers. It omits sudden and long stalls, which may exceed any timeout.
    pub fn running_time(&self, now: Millis) -> Millis {
        Millis(now.0 - self.stopped_ms)
    }

    /// How much longer than usual a peer may be silent, in milliseconds of [`Self::running_time`].
    pub fn extra_suspicion_ms(&self, now: Millis) -> u64 {
        // After a series, a peer's last stall may be much longer than this node's.
        let decay_ms = if self.series.1 >= SERIES_STALLS_MIN { GRACE_MS_MAX } else { 0 };
        if now < self.outage_grace_until + decay_ms && !is_disabled(Rule::DetectOwnStall) {
            // A heartbeat may wait for a stall of its sender, and then for one of this node.
            GRACE_MS_MAX + GRACE_MS_MAX.max(GRACE_ROUNDS * self.gossip_interval_ms)
        } else {
            0
        }
    }

    /// The end of the grace period after a stall longer than a gossip round. A shorter stall makes no peer seem silent.
    pub fn outage_grace_until(&self) -> Millis {
        self.outage_grace_until
    }

    /// Records that this process received no gossip for the last `outage_ms`, and starts a grace period.
    pub fn record_outage(&mut self, now: Millis, outage_ms: u64) {
        self.start_grace_period(now, outage_ms);
        self.resuming_until = self.outage_grace_until;
    }

    fn start_grace_period(&mut self, now: Millis, outage_ms: u64) {
        let grace_ms = outage_ms.min(GRACE_MS_MAX) + GRACE_ROUNDS * self.gossip_interval_ms;
        self.resumed_at = now;
        self.outage_grace_until = self.outage_grace_until.max(now + grace_ms);
        self.stalled_until = self.stalled_until.max(self.outage_grace_until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctual_ticks_are_not_a_stall() {
        let mut detector = StallDetector::new(100);
        let late_but_not_too_late = TICK_MS + STALL_THRESHOLD_MS;
        for tick in 0..100 {
            assert!(!detector.observe(Millis(tick * late_but_not_too_late)));
        }
    }

    #[test]
    fn the_grace_period_is_the_tick_delay_plus_three_rounds() {
        let mut detector = StallDetector::new(100);
        detector.observe(Millis(1_000));
        assert!(detector.observe(Millis(1_750)), "700 ms late");
        let mut now = Millis(1_750);
        while detector.observe(now + TICK_MS) {
            now = now + TICK_MS;
        }
        assert_eq!(now + TICK_MS, Millis(1_750 + 700 + 300));
    }

    #[test]
    fn the_grace_period_of_a_stall_shorter_than_a_round_is_only_the_tick_delay() {
        let mut detector = StallDetector::new(5_000);
        detector.observe(Millis(1_000));
        assert!(detector.observe(Millis(1_350)), "300 ms late");
        assert!(detector.observe(Millis(1_500)));
        assert!(!detector.observe(Millis(1_650)));
        assert_eq!(detector.outage_grace_until(), Millis(0), "the node kept serving");
        assert!(detector.observe(Millis(8_000)), "more than a round late");
        for tick in 1..=(GRACE_MS_MAX + 3 * 5_000) / TICK_MS {
            let is_over = tick * TICK_MS == GRACE_MS_MAX + 3 * 5_000;
            assert_eq!(detector.observe(Millis(8_000 + tick * TICK_MS)), !is_over);
        }
    }

    #[test]
    fn only_stalls_that_follow_each_other_closely_impair_a_node() {
        let impaired_at = |held_ms: u64, free_ms: u64| {
            let mut detector = StallDetector::new(100);
            let ticks = (0..20_000).step_by(TICK_MS as usize);
            ticks.filter(|ms| ms % (held_ms + free_ms) < free_ms).find(|ms| {
                detector.observe(Millis(*ms));
                detector.stalls_repeatedly(Millis(*ms))
            })
        };
        assert_eq!(impaired_at(250, 450), Some(450 + SERIES_MS_MIN));
        assert_eq!(impaired_at(250, 2_000), None);
        assert_eq!(impaired_at(6_000, 5_000), None);
    }

    #[test]
    fn the_longer_suspicion_outlasts_a_series() {
        let mut detector = StallDetector::new(100);
        for now in [0, 300, 600, 900] {
            detector.observe(Millis(now));
        }
        assert_eq!([3_000, 4_000].map(|now| detector.extra_suspicion_ms(Millis(now))), [4_000, 0]);
    }

    #[test]
    fn only_the_first_stall_of_a_series_or_a_long_one_stops_the_node() {
        let mut detector = StallDetector::new(100);
        let states = [0, 600, 1_200, 1_800, 3_000, 6_000].map(Millis).map(|now| {
            detector.observe(now);
            (detector.is_resuming(now), detector.extra_suspicion_ms(now))
        });

        let (stopped, patient) = ((true, 4_000), (false, 4_000));
        assert_eq!(states, [(false, 0), stopped, stopped, patient, patient, stopped]);
    }

    #[test]
    fn the_grace_period_of_a_long_stall_is_capped() {
        let mut detector = StallDetector::new(100);
        detector.observe(Millis(0));
        let resumed = Millis(3_600_000);
        assert!(detector.observe(resumed));
        let grace_end = resumed + GRACE_MS_MAX + 300;
        let mut now = resumed;
        while now + TICK_MS < grace_end {
            now = now + TICK_MS;
            assert!(detector.observe(now));
        }
        assert!(!detector.observe(grace_end));
    }
}
