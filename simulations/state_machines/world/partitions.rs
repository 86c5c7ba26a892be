//! Network partitions. The nodes on one side reach only each other, and each node detects a change at its own time. A
//! node that restarts stays on its side.
use std::collections::BTreeMap;
use std::ops::Range;

use rand::Rng;

use orbweb_protocol::ids::Incarnation;

use super::{SimEvent, World};

/// Nodes detect that another is unreachable after this time.
pub(super) const DETECTION_MS: Range<u64> = 500..800;
/// A TCP reset makes a node seem dead this early. It comes from the kernel after a kill, or from a firewall.
pub(super) const EARLY_DETECTION_MS: Range<u64> = 20..80;
/// Nodes rediscover each other this long after the network has healed.
pub(super) const REDISCOVERY_MS: Range<u64> = 20..300;

/// The side of each node, by node number. Nodes that are not listed are on side 0.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Sides(BTreeMap<usize, usize>);

impl Sides {
    pub(super) fn side_of(&self, number: usize) -> usize {
        self.0.get(&number).copied().unwrap_or(0)
    }

    pub(super) fn is_partitioned(&self) -> bool {
        !self.0.is_empty()
    }

    /// Moves these nodes to a new side.
    pub(super) fn add_side(&mut self, numbers: &[usize]) {
        let side = self.0.values().max().unwrap_or(&0) + 1;
        self.0.extend(numbers.iter().map(|number| (*number, side)));
    }
}

impl World {
    /// Replaces the current partition.
    pub(super) fn set_partition(&mut self, sides: Sides) -> anyhow::Result<()> {
        if sides == self.sides {
            return Ok(());
        }
        self.log(format_args!("the network is partitioned into {sides:?}"));
        let before = std::mem::replace(&mut self.sides, sides);
        let all: Vec<_> = self.nodes.iter().map(|(node, it)| (*node, it.number)).collect();
        for (node, number) in &all {
            self.network.set_side(*node, self.sides.side_of(*number));
        }
        self.observe_partition();

        // Behind a firewall that rejects inbound packets, nodes seem dead at once, and notice nothing themselves.
        let is_rejecting = self.config.early_reports && self.rng.random_bool(0.7);
        for (observer, one) in &all {
            for (peer, other) in &all {
                let was_partitioned = before.side_of(*one) != before.side_of(*other);
                let is_early = match is_rejecting {
                    true => self.sides.side_of(*one) == 0,
                    false => self.config.early_reports && self.rng.random_bool(0.5),
                };
                match (was_partitioned, self.network.are_partitioned(*observer, *peer)) {
                    (false, true) if is_early => {
                        self.outcome.mark("live node reported dead", 1);
                        self.schedule_detection(*observer, *peer, EARLY_DETECTION_MS);
                    }
                    (false, true) => self.schedule_detection(*observer, *peer, DETECTION_MS),
                    (true, false) => {
                        self.restore_link(*observer, *peer)?;
                        self.schedule_detection(*observer, *peer, REDISCOVERY_MS);
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    pub(super) fn schedule_detection(
        &mut self,
        observer: Incarnation,
        peer: Incarnation,
        within: Range<u64>,
    ) {
        let delay_ms = self.rng.random_range(within);
        self.schedule(SimEvent::DetectPeer(observer, peer), delay_ms);
    }

    /// Lets a node detect whether it can reach another one now.
    pub(super) fn detect_peer(
        &mut self,
        observer: Incarnation,
        peer: Incarnation,
    ) -> anyhow::Result<()> {
        let Some(other) = self.nodes.get(&peer) else { return Ok(()) };
        if self.can_reach(observer, peer) {
            return self.learn_member(observer, other.member_info(other.state));
        }
        let removed = self.nodes.get_mut(&observer).and_then(|node| node.members.remove(&peer));
        if removed.is_some() { self.refresh_cluster_state(observer, true) } else { Ok(()) }
    }

    /// Whether the gossip of `peer` reaches `observer`: it is running, and on the same side.
    pub(super) fn can_reach(&self, observer: Incarnation, peer: Incarnation) -> bool {
        let is_running = self.nodes.get(&peer).is_some_and(|node| node.paused.is_none());
        is_running && !self.network.are_partitioned(observer, peer)
    }
}
