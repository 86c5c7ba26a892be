//! Isolates nodes from all others while their own clients continue. Such a node applies changes to values that it can
//! never commit, and brings them back when it rejoins. It is alone, so it does not serve: the cluster must behave like
//! a single replica.
use std::ops::Range;

use rand::Rng;

use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::OWNER_TIMEOUT_MS;

use super::partitions::DETECTION_MS;
use super::{SimEvent, World};

/// How long most isolations last.
const SHORT_MS: Range<u64> = 300..2_500;
/// Some nodes rejoin just when their requesters time out the first pending operations.
const LONG_MS: Range<u64> = OWNER_TIMEOUT_MS - 200..OWNER_TIMEOUT_MS + 300;

impl World {
    /// Isolates one node, or two nodes separately, if the cluster is healthy.
    pub(super) fn isolate_some(&mut self) {
        self.schedule_fault(self.config.isolate_interval_ms, SimEvent::Isolate);
        let Some(first) = self.random_up_node().filter(|_| self.is_healthy()) else { return };
        let second = self.random_up_node().filter(|node| *node != first && self.nodes.len() > 4);
        let second = second.filter(|_| self.rng.random_bool(0.3));
        // The first node of a cluster was started without a seed, and may serve alone after a while.
        let may_last_long = second.is_none() && self.nodes[&first].number > 0;
        let durations = if may_last_long && self.rng.random_bool(0.5) { LONG_MS } else { SHORT_MS };
        let duration_ms = self.rng.random_range(durations);
        if self.now + duration_ms > self.config.fault_phase_ms {
            return;
        }
        for node in [first].into_iter().chain(second) {
            self.log(format_args!("{node:?} is isolated for {duration_ms} ms"));
            self.outcome.mark("node isolated", 1);
            self.network.set_isolated(node, true);
            self.isolated.insert(node);
            self.schedule(SimEvent::Rejoin(node), duration_ms);
            for other in self.other_nodes(node) {
                for (observer, peer) in [(node, other), (other, node)] {
                    let detected_ms = self.rng.random_range(DETECTION_MS);
                    self.schedule(SimEvent::DeclareDead(observer, peer), detected_ms);
                }
            }
        }
    }

    /// Reconnects a node. It and the others soon see each other.
    pub(super) fn rejoin(&mut self, node: Incarnation) -> anyhow::Result<()> {
        self.isolated.remove(&node);
        self.reopen_links(node)?;
        for other in self.other_nodes(node) {
            for (observer, peer) in [(node, other), (other, node)] {
                let Some(member) = self.nodes.get(&peer).map(|it| it.member_info(it.state)) else {
                    continue;
                };
                let delay_ms = self.rng.random_range(20..300);
                self.schedule(SimEvent::LearnMember { observer, member }, delay_ms);
            }
        }
        Ok(())
    }

    fn other_nodes(&self, node: Incarnation) -> Vec<Incarnation> {
        self.nodes.keys().copied().filter(|other| *other != node).collect()
    }
}
