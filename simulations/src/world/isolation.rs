//! Nodes that are cut off from all others while their own clients go on. Such a node changes values that it can never
//! commit, and brings them back later. It is alone, so it doesn't serve: the cluster must behave as one.
use std::ops::Range;

use rand::Rng;

use orbweb::protocol::ids::Incarnation;
use orbweb::protocol::time::GIVEN_UP_MS;

use super::splits::NOTICED_MS;
use super::{Due, World};

/// How long most nodes are cut off.
const SHORT_MS: Range<u64> = 300..2_500;
/// Some come back just when their gateways give up the first of the operations that wait.
const LONG_MS: Range<u64> = GIVEN_UP_MS - 200..GIVEN_UP_MS + 300;

impl World {
    /// Cuts off one node, or two each by itself, if all is well with the cluster.
    pub(super) fn isolate_some(&mut self) {
        self.plan_fault(self.swarm.isolate_every_ms, Due::Isolate);
        let Some(first) = self.any_up().filter(|_| self.is_whole()) else { return };
        let second = self.any_up().filter(|node| *node != first && self.nodes.len() > 4);
        let second = second.filter(|_| self.random.random_bool(0.3));
        // The first node of a cluster was started without a seed, and may go on alone after a while.
        let may_stay_away = second.is_none() && self.nodes[&first].number > 0;
        let times = if may_stay_away && self.random.random_bool(0.5) { LONG_MS } else { SHORT_MS };
        let wait = self.random.random_range(times);
        if self.now + wait > self.swarm.faulty_ms {
            return;
        }
        for node in [first].into_iter().chain(second) {
            self.log(format_args!("{node:?} is cut off for {wait} ms"));
            self.outcome.mark("cut off alone", 1);
            self.network.isolate(node, true);
            self.alone.insert(node);
            self.plan(Due::Rejoin(node), wait);
            for other in self.others_than(node) {
                for (by, whom) in [(node, other), (other, node)] {
                    let noticed = self.random.random_range(NOTICED_MS);
                    self.plan(Due::Unsee(by, whom), noticed);
                }
            }
        }
    }

    /// Connects a node again. It and the others soon see each other.
    pub(super) fn rejoin(&mut self, node: Incarnation) -> anyhow::Result<()> {
        self.alone.remove(&node);
        self.links_begin(node)?;
        for other in self.others_than(node) {
            for (by, whom) in [(node, other), (other, node)] {
                let Some(seen) = self.nodes.get(&whom).map(|it| it.seen_as(it.state)) else {
                    continue;
                };
                let wait = self.random.random_range(20..300);
                self.plan(Due::Learn { by, seen }, wait);
            }
        }
        Ok(())
    }

    fn others_than(&self, node: Incarnation) -> Vec<Incarnation> {
        self.nodes.keys().copied().filter(|other| *other != node).collect()
    }
}
