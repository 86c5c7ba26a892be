//! The keeper's side: it knows the clients of other nodes. When one of these has died, it asks the other living nodes
//! whether it may have workers told: for a moment, two nodes may know the same clients.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddrV4;
use std::time::Duration;

use tokio::time::Instant;

use super::{Cluster, KeptClient, Report};
use crate::mutant::{Rule, without};
use crate::protocol::ids::Incarnation;

/// A node that is silent for so long counts as dead. If its process is known to be gone, it does so at once.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Pause between the death of a node and `onClose` for its clients. Meanwhile all workers hear that the node is gone:
/// code in `onClose` may ask all gateways something, which fails if one of them is dead.
const MOURNING_PAUSE: Duration = Duration::from_secs(1);
/// Without a look for so long, this node stood still, and what it knows of others is old.
const STANDSTILL: Duration = Duration::from_secs(1);
/// Dead nodes that are remembered. Their last letters are only moments late.
const TOLD_MAX: usize = 1_000;

/// See the module.
#[derive(Debug, Default)]
pub struct Keeper {
    nodes: BTreeMap<Incarnation, KeptNode>,
    looked: Option<Instant>,
    mourned: BTreeMap<Incarnation, Mourned>,
    /// The last dead nodes about whose clients this one has told workers, or needn't do so.
    told: VecDeque<Incarnation>,
}

/// The state of a node, as far as it is known.
#[derive(Debug)]
struct KeptNode {
    address: SocketAddrV4,
    /// See [`Report::turn`].
    turn: u64,
    whole: bool,
    clients: BTreeMap<u32, KeptClient>,
    /// The memory that they take.
    bytes: usize,
    /// Whether the node was leaving when it was seen last.
    leaves: bool,
    missing_since: Option<Instant>,
}

/// A dead node.
#[derive(Debug)]
struct Mourned {
    kept: KeptNode,
    since: Instant,
    /// Nodes that let this one tell.
    agree: BTreeSet<Incarnation>,
}

/// The next thing to do about a dead node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeeperStep {
    /// Nothing yet.
    Wait,
    /// To ask these nodes, and to tell them the turn in which this one became the keeper.
    Ask(Vec<Incarnation>, u64),
    /// To tell workers that these clients are gone. The address is that at which they reached the node.
    Tell(SocketAddrV4, Vec<KeptClient>),
}

impl Keeper {
    /// Takes what a node tells of its clients. False if the node must tell everything anew.
    pub fn hear(&mut self, from: Incarnation, report: Report) -> bool {
        let Report { node, turn, anew, whole, gone, here } = report;
        // Such a letter was late.
        if self.mourned.contains_key(&from) || self.told.contains(&from) {
            return false;
        }
        if anew {
            let fresh = KeptNode {
                address: node,
                turn,
                whole: false,
                clients: BTreeMap::new(),
                bytes: 0,
                leaves: false,
                missing_since: None,
            };
            self.nodes.insert(from, fresh);
        }
        let Some(kept) = self.nodes.get_mut(&from) else { return false };
        kept.whole |= whole;
        for client in gone {
            kept.bytes -= kept.clients.remove(&client).map_or(0, |known| known.bytes());
        }
        for known in here {
            kept.bytes += known.bytes();
            kept.bytes -= kept.clients.insert(known.client, known).map_or(0, |it| it.bytes());
        }
        true
    }

    /// The memory that the clients take.
    pub fn bytes(&self) -> usize {
        let mourned = self.mourned.values().map(|mourned| &mourned.kept);
        self.nodes.values().chain(mourned).map(|kept| kept.bytes).sum()
    }

    /// Looks for nodes that have died, and returns what to do about each. To be called several times a second. `me`:
    /// this node.
    pub fn look(
        &mut self,
        cluster: &Cluster,
        me: Incarnation,
        now: Instant,
    ) -> Vec<(Incarnation, KeeperStep)> {
        let looked = self.looked.replace(now);
        if looked.is_some_and(|looked| now.duration_since(looked) >= STANDSTILL) {
            self.nodes.values_mut().for_each(|kept| kept.missing_since = None);
            for mourned in self.mourned.values_mut() {
                mourned.since = now;
                mourned.agree.clear();
            }
        }
        // Nodes that were only silent for long are back, or this one was.
        self.told.retain(|node| !cluster.nodes.contains_key(node));
        let back = self.mourned.extract_if(.., |node, _| cluster.nodes.contains_key(node));
        self.nodes.extend(back.map(|(node, Mourned { kept, .. })| (node, kept)));
        let dead: Vec<Incarnation> = self
            .nodes
            .iter_mut()
            .filter_map(|(node, kept)| kept.has_died(*node, cluster, now))
            .collect();
        for node in dead {
            // If it hasn't told all of them, another keeper knows them.
            let Some(kept) = self.nodes.remove(&node).filter(|kept| kept.whole) else { continue };
            if kept.leaves && kept.clients.is_empty() {
                // It has closed its clients itself, and told so.
                self.note_told(node);
            } else {
                self.mourned.insert(node, Mourned { kept, since: now, agree: BTreeSet::new() });
            }
        }
        let nodes: Vec<Incarnation> = self.mourned.keys().copied().collect();
        nodes
            .into_iter()
            .filter_map(|node| Some((node, self.step(node, cluster, me, now)?)))
            .collect()
    }

    fn step(
        &mut self,
        dead: Incarnation,
        cluster: &Cluster,
        me: Incarnation,
        now: Instant,
    ) -> Option<KeeperStep> {
        let mourned = self.mourned.get_mut(&dead)?;
        if now.duration_since(mourned.since) < MOURNING_PAUSE {
            return Some(KeeperStep::Wait);
        }
        let others = cluster.nodes.keys().filter(|node| **node != me);
        let open = others.filter(|node| !mourned.agree.contains(node)).copied().collect::<Vec<_>>();
        if !open.is_empty() && !without(Rule::OneNodeMourns) {
            return Some(KeeperStep::Ask(open, mourned.kept.turn));
        }
        let Mourned { kept, .. } = self.mourned.remove(&dead)?;
        self.note_told(dead);
        Some(KeeperStep::Tell(kept.address, kept.clients.into_values().collect()))
    }

    fn note_told(&mut self, dead: Incarnation) {
        self.told.push_back(dead);
        if self.told.len() > TOLD_MAX {
            self.told.pop_front();
        }
    }

    /// Whether another node may tell workers about the clients of a dead one. Of two that know them, the one that
    /// became the keeper later does so. `turn`: when the other one did.
    pub fn lets_tell(&mut self, dead: Incarnation, turn: u64) -> bool {
        let kept = self.nodes.get(&dead).or(self.mourned.get(&dead).map(|mourned| &mourned.kept));
        let knows_better = kept.is_some_and(|kept| kept.whole && kept.turn > turn);
        if self.told.contains(&dead) || knows_better {
            return false;
        }
        self.nodes.remove(&dead);
        self.mourned.remove(&dead);
        true
    }

    /// Notes the answer of a node that was asked. One that refuses has told workers, or will do so.
    pub fn answered(&mut self, by: Incarnation, dead: Incarnation, agrees: bool) {
        match self.mourned.get_mut(&dead) {
            Some(mourned) if agrees => _ = mourned.agree.insert(by),
            _ => _ = self.mourned.remove(&dead),
        }
    }
}

impl KeptNode {
    /// Returns the node if it has died.
    fn has_died(
        &mut self,
        node: Incarnation,
        cluster: &Cluster,
        now: Instant,
    ) -> Option<Incarnation> {
        if let Some(seen) = cluster.nodes.get(&node) {
            (self.leaves, self.missing_since) = (seen.leaves, None);
            return None;
        }
        let since = *self.missing_since.get_or_insert(now);
        let silent = now.duration_since(since) >= SILENCE_MAX;
        (silent || cluster.dead.contains(&node)).then_some(node)
    }
}
