//! Random partitions and pauses for runs with values. Each starts whether or not the cluster is healthy, and replaces
//! or overlaps the earlier ones. Some last longer than every timer of the state machines.
use std::ops::Range;

use rand::Rng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use orbweb_delivery::event::TICK_MS;
use orbweb_protocol::time::OWNER_TIMEOUT_MS;

use super::config::LONG_FAULT_MS;
use super::partitions::Sides;
use super::{SLOW_TICK_MS, SLOW_TICKS_AFTER_MS, SimEvent, World};

/// The delays until the next disruption: around failure detection, around the requesters' request timeout, and after the
/// stable membership has changed.
const DELAYS_MS: [Range<u64>; 4] =
    [300..1_000, 1_000..2_500, OWNER_TIMEOUT_MS - 200..OWNER_TIMEOUT_MS + 2_500, 10_000..16_000];
/// The first disruption comes after the cluster has formed.
pub(super) const FIRST_DELAY_MS: u64 = 4_000;

impl World {
    /// Injects the next disruption, or ends all of them for a while.
    pub(super) fn disrupt(&mut self) -> anyhow::Result<()> {
        let overlaps = self.rng.random_bool(0.3);
        let mut sides = if overlaps { self.sides.clone() } else { Sides::default() };
        let mut chosen: Vec<_> = self.nodes.iter().map(|(node, it)| (*node, it.number)).collect();
        chosen.shuffle(&mut self.rng);
        chosen.truncate(self.rng.random_range(1..=chosen.len().div_ceil(2)));
        let (mut paused, numbers): (Vec<_>, Vec<_>) = chosen.into_iter().unzip();
        let delay_ms = self.draw_delay();
        // The last two kinds inject nothing, and a wait of minutes would be wasted on them.
        let kind = self.rng.random_range(if delay_ms == LONG_FAULT_MS { 0..4 } else { 0..6 });
        match kind {
            0 | 1 => sides.add_side(&numbers),
            2 => numbers.chunks(1).for_each(|node| sides.add_side(node)),
            _ => {}
        }
        paused.retain(|_| kind == 3);
        self.outcome.mark("network partition", u64::from(sides.is_partitioned()));
        self.set_partition(sides)?;
        if !overlaps {
            self.resume_all()?;
        }
        self.outcome.mark("pause", paused.len() as u64);
        for node in paused {
            self.pause_until_resumed(node);
        }
        if delay_ms == LONG_FAULT_MS {
            self.outcome.mark("minutes-long fault", 1);
            self.schedule(SimEvent::SetTickInterval(SLOW_TICK_MS), SLOW_TICKS_AFTER_MS);
            self.schedule(SimEvent::SetTickInterval(TICK_MS), delay_ms - 2 * SLOW_TICK_MS);
        }
        self.schedule(SimEvent::Disrupt, delay_ms);
        Ok(())
    }

    /// The delay until the next disruption. In a run that is long enough, one fault lasts for minutes.
    fn draw_delay(&mut self) -> u64 {
        let delays = DELAYS_MS.choose(&mut self.rng).cloned().unwrap_or_default();
        let delay_ms = self.rng.random_range(delays);
        let Some(slack_ms) = self.config.fault_phase_ms.checked_sub(self.now + LONG_FAULT_MS)
        else {
            return delay_ms;
        };
        if delay_ms > slack_ms || self.rng.random_bool(0.15) { LONG_FAULT_MS } else { delay_ms }
    }

    /// Whether a partition or a pause is in progress, or ticks are rare.
    pub(super) fn is_disrupted(&self) -> bool {
        let is_paused = self.nodes.values().any(|node| node.paused.is_some());
        self.config.partitions
            && (self.sides.is_partitioned() || is_paused || self.tick_ms != TICK_MS)
    }
}
