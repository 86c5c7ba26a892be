//! Random splits and pauses, for runs with values. Each begins whether or not the cluster is whole, and replaces the
//! earlier ones or overlaps them. Some last longer than every timer of the cores.
use std::ops::Range;

use rand::Rng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use orbweb::delivery::event::TICK_MS;
use orbweb::protocol::time::GIVEN_UP_MS;

use super::splits::Parts;
use super::{CALM_AFTER_MS, CALM_TICK_MS, Due, World};
use crate::options::LONG_FAULT_MS;

/// The times until the next disruption: about when nodes notice one, when gateways give up, and after the stable
/// membership has changed.
const WAITS_MS: [Range<u64>; 4] =
    [300..1_000, 1_000..2_500, GIVEN_UP_MS - 200..GIVEN_UP_MS + 2_500, 10_000..16_000];
/// The first disruption comes after the cluster has formed.
pub(super) const FIRST_MS: u64 = 4_000;

impl World {
    /// Causes the next disruption, or ends all of them for a while.
    pub(super) fn disrupt(&mut self) -> anyhow::Result<()> {
        let overlaps = self.random.random_bool(0.3);
        let mut parts = if overlaps { self.parts.clone() } else { Parts::default() };
        let mut chosen: Vec<_> = self.nodes.iter().map(|(node, it)| (*node, it.number)).collect();
        chosen.shuffle(&mut self.random);
        chosen.truncate(self.random.random_range(1..=chosen.len().div_ceil(2)));
        let (mut paused, numbers): (Vec<_>, Vec<_>) = chosen.into_iter().unzip();
        let wait = self.draw_wait();
        // The last two kinds cause nothing, and a wait of minutes would be wasted on them.
        let kind = self.random.random_range(if wait == LONG_FAULT_MS { 0..4 } else { 0..6 });
        match kind {
            0 | 1 => parts.cut_off(&numbers),
            2 => numbers.chunks(1).for_each(|node| parts.cut_off(node)),
            _ => {}
        }
        paused.retain(|_| kind == 3);
        self.outcome.mark("split", u64::from(parts.is_split()));
        self.split(parts)?;
        if !overlaps {
            self.resume_all()?;
        }
        self.outcome.mark("pause", paused.len() as u64);
        paused.into_iter().for_each(|node| self.pause_until_resumed(node));
        if wait == LONG_FAULT_MS {
            self.outcome.mark("fault of minutes", 1);
            self.plan(Due::TickEvery(CALM_TICK_MS), CALM_AFTER_MS);
            self.plan(Due::TickEvery(TICK_MS), wait - 2 * CALM_TICK_MS);
        }
        self.plan(Due::Disrupt, wait);
        Ok(())
    }

    /// The time until the next disruption. In a run that has time for it, one fault lasts for minutes.
    fn draw_wait(&mut self) -> u64 {
        let waits = WAITS_MS.choose(&mut self.random).cloned().unwrap_or_default();
        let wait = self.random.random_range(waits);
        let Some(spare_ms) = self.swarm.faulty_ms.checked_sub(self.now + LONG_FAULT_MS) else {
            return wait;
        };
        if wait > spare_ms || self.random.random_bool(0.15) { LONG_FAULT_MS } else { wait }
    }

    /// Whether a split or a pause goes on, or ticks are rare.
    pub(super) fn is_disrupted(&self) -> bool {
        let is_paused = self.nodes.values().any(|node| node.paused.is_some());
        self.swarm.splits && (self.parts.is_split() || is_paused || self.tick_ms != TICK_MS)
    }
}
