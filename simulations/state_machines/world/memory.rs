//! Memory pressure. In some runs, each node periodically runs out of memory until the faults stop, and the others know
//! it. Changes that a node refuses then may be missing at the end. Changes that it accepted before must survive, as in
//! every other run.
use std::collections::BTreeMap;

use orbweb_delivery::event::Event;
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::ids::Incarnation;

use super::World;

/// Nodes run out of memory in one of this many runs.
const PRESSURE_EVERY_RUNS: u64 = 4;
/// How long a node is out of memory. It then has free memory for `RELIEF_FACTOR` times as long.
const PRESSURE_MS: u64 = 700;
const RELIEF_FACTOR: u64 = 3;

/// Whether nodes run out of memory in the run of this seed.
pub(super) fn has_pressure(seed: u64) -> bool {
    seed % PRESSURE_EVERY_RUNS == PRESSURE_EVERY_RUNS - 1
}

impl World {
    /// Gives a node its free memory, and notifies it of the nodes that have none.
    pub(super) fn limit_memory(&mut self, node: Incarnation) -> anyhow::Result<()> {
        if !self.memory_pressure {
            return Ok(());
        }
        let (period, faults_ended) =
            (self.now / PRESSURE_MS, self.now >= self.config.fault_phase_ms);
        let is_full = |number: usize| {
            !faults_ended && (period + number as u64).is_multiple_of(RELIEF_FACTOR + 1)
        };
        let full = self.nodes.iter().filter(|(_, it)| is_full(it.number));
        let headrooms: BTreeMap<_, _> =
            full.map(|(node, _)| (*node, Headroom::Exhausted)).collect();
        let free_bytes = if headrooms.contains_key(&node) { 0 } else { u64::MAX };
        if let Some(it) = self.nodes.get_mut(&node) {
            it.machine.set_memory_limit(free_bytes);
        }
        self.dispatch(node, Event::Headroom(headrooms))
    }
}
