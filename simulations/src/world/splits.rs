//! Splits of the network into parts. The nodes of a part hear each other and nobody else, and each node notices a
//! change at its own time. A node that restarts stays in its part.
use std::collections::BTreeMap;
use std::ops::Range;

use rand::Rng;

use orbweb::protocol::ids::Incarnation;

use super::{Due, World};

/// Nodes notice the silence of another after this time.
pub(super) const NOTICED_MS: Range<u64> = 500..800;
/// They see a node again so long after the network has healed.
const FOUND_MS: Range<u64> = 20..300;

/// The part of each node, by the node's number. Nodes that aren't listed are in part 0.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(super) struct Parts(BTreeMap<usize, usize>);

impl Parts {
    pub(super) fn of(&self, number: usize) -> usize {
        self.0.get(&number).copied().unwrap_or(0)
    }

    pub(super) fn is_split(&self) -> bool {
        !self.0.is_empty()
    }

    /// Makes these nodes a new part.
    pub(super) fn cut_off(&mut self, numbers: &[usize]) {
        let part = self.0.values().max().unwrap_or(&0) + 1;
        self.0.extend(numbers.iter().map(|number| (*number, part)));
    }
}

impl World {
    /// Replaces the parts of the network.
    pub(super) fn split(&mut self, parts: Parts) -> anyhow::Result<()> {
        if parts == self.parts {
            return Ok(());
        }
        self.log(format_args!("the network has {parts:?}"));
        let before = std::mem::replace(&mut self.parts, parts);
        let all: Vec<_> = self.nodes.iter().map(|(node, it)| (*node, it.number)).collect();
        all.iter().for_each(|(node, number)| self.network.place(*node, self.parts.of(*number)));
        self.observe_split();
        for (by, one) in &all {
            for (whom, other) in &all {
                let was_apart = before.of(*one) != before.of(*other);
                match (was_apart, self.network.are_apart(*by, *whom)) {
                    (false, true) => self.plan_notice(*by, *whom, NOTICED_MS),
                    (true, false) => {
                        self.mend(*by, *whom)?;
                        self.plan_notice(*by, *whom, FOUND_MS);
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    pub(super) fn plan_notice(&mut self, by: Incarnation, whom: Incarnation, within: Range<u64>) {
        let wait = self.random.random_range(within);
        self.plan(Due::Notice(by, whom), wait);
    }

    /// A node finds out whether it hears another one now.
    pub(super) fn notice(&mut self, by: Incarnation, whom: Incarnation) -> anyhow::Result<()> {
        let Some(other) = self.nodes.get(&whom) else { return Ok(()) };
        if self.hears(by, whom) {
            return self.learn(by, other.seen_as(other.state));
        }
        let gone = self.nodes.get_mut(&by).and_then(|node| node.seen.remove(&whom));
        if gone.is_some() { self.look(by, true) } else { Ok(()) }
    }

    /// Whether gossip of `whom` reaches `by`: it runs, in the same part.
    pub(super) fn hears(&self, by: Incarnation, whom: Incarnation) -> bool {
        let runs = self.nodes.get(&whom).is_some_and(|node| node.paused.is_none());
        runs && !self.network.are_apart(by, whom)
    }
}
