//! The cluster state: the cluster as the state machines see it. Membership builds a new one whenever any part of it
//! changes.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use crate::mutant::{Rule, is_disabled};
use crate::names::{Names, count_in, is_majority, sorted};
use crate::placement::Placement;
use crate::serving::Serving;
use crate::view::{Member, NameHash, View};
use crate::zones::Zones;
use orbweb_primitives::ids::{Incarnation, NodeName, Slot};

/// Minimum number of nodes that an owner asks to confirm its ownership of a slot: one more than must respond.
const GRANTORS_MIN: usize = 2;

/// The membership, placement and serving status of the cluster, as this node sees them at one moment.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// The members that take part in the placement.
    pub view: View,
    /// The preferred owner of each slot in that view, and its successors.
    pub placement: Arc<Placement>,
    /// The placement once all of `joining` are up. Equal to `placement` if no node is joining.
    pub planned: Arc<Placement>,
    /// Live nodes that are waiting to enter the view, and members that are about to return from standby.
    pub joining: Vec<Member>,
    /// All live nodes, including this one. Nodes outside the view still respond: they are joining, leaving, or waiting
    /// to rejoin.
    pub live: BTreeSet<Incarnation>,
    /// The replication factor, including the owner: the smallest value configured on any live node that isn't joining.
    /// So all nodes use the same value while an operator changes it node by node. It is 0 until the node has first
    /// observed the cluster.
    pub copies: u8,
    /// Whether this node may claim slots and acknowledge writes, and with how many replicas.
    pub serving: Serving,
    /// The lowest protocol version of any member that is live or was seen recently. A feature compares it with the
    /// version that introduced the feature (`orbweb_protocol::link::PROTOCOL_MAX` has the steps). It can
    /// fall at any time, and is 0 until the node has first observed the cluster.
    pub protocol_version: u16,
    /// The names of the live nodes.
    pub names: BTreeMap<Incarnation, NodeName>,
    /// The zones of the live nodes.
    pub zones: Zones,
    /// The member sets of which a majority is needed. There are none before a cluster is founded, and on a node that can
    /// have no peers.
    pub memberships: BTreeSet<Names>,
    /// Whether the nodes that are in the view or leaving it have a quorum.
    pub has_quorum: bool,
    /// The live nodes that have a disk.
    pub with_disk: BTreeSet<Incarnation>,
    /// Whether the view has less than half of the members.
    pub is_minority: bool,
    /// Nodes that may have the values of a slot whose replica set no node knows: the members on this node's disk that it
    /// hasn't seen since, and without `bootstrap_expect`, the missing seeds.
    pub absent: Vec<String>,
    /// Whether one of those is a member on this node's disk.
    pub has_unseen_member: bool,
    /// Whether this joining node expects nodes that are in none of these fields yet: it has links to them, or they are
    /// seeds that may still answer. They may be members.
    pub is_discovering: bool,
}

impl ClusterState {
    /// Whether a node is alive.
    pub fn is_live(&self, node: Incarnation) -> bool {
        self.live.contains(&node)
    }

    /// A hash of the set of live nodes.
    pub fn live_hash(&self) -> u64 {
        let mut hash = Xxh3::new();
        for node in &self.live {
            hash.update(&node.0.to_le_bytes());
        }
        hash.digest()
    }

    /// Whether this node has a quorum, and the nodes that satisfy the predicate are a majority of each member set. A node
    /// that is still joining doesn't count: it may have restarted and lost a promise.
    pub fn is_majority(&self, is_counted: impl Fn(Incarnation) -> bool) -> bool {
        let has_joined = |node| self.view.contains(node) || is_disabled(Rule::JoinBeforeCounting);
        self.meets_threshold(|node| is_counted(node) && has_joined(node), is_majority)
    }

    /// Whether this node has a quorum, and all members satisfy the predicate.
    pub fn is_unanimous(&self, is_counted: impl Fn(Incarnation) -> bool) -> bool {
        self.meets_threshold(is_counted, |counted, set| count_in(counted, set) == set.len())
    }

    /// Without member sets, the view is the set.
    fn meets_threshold(
        &self,
        is_counted: impl Fn(Incarnation) -> bool,
        is_enough: impl Fn(&Names, &Names) -> bool,
    ) -> bool {
        if !self.has_quorum {
            return false;
        }

        let counted = self.names.iter().filter(|(node, _)| is_counted(**node));
        let counted = sorted(counted.map(|(_, name)| NameHash::of(name)));
        if self.memberships.is_empty() {
            let view = self.view.members().iter().map(|member| NameHash::of(&member.id.name));
            return is_enough(&counted, &sorted(view));
        }
        self.memberships.iter().all(|set| is_enough(&counted, set))
    }

    /// Whether a node is waiting to enter the view, or to return from standby.
    pub fn is_joining(&self, node: Incarnation) -> bool {
        self.joining.iter().any(|member| member.id.incarnation == node)
    }

    /// Whether a node is waiting to enter the view. A member on probation isn't: it may stay on standby for minutes.
    pub fn is_newcomer(&self, node: Incarnation) -> bool {
        self.is_joining(node) && !self.view.contains(node)
    }

    /// Whether any node is waiting to enter the view.
    pub fn has_newcomer(&self) -> bool {
        self.joining.iter().any(|member| !self.view.contains(member.id.incarnation))
    }

    /// The number of nodes that should store each slot, including its owner.
    pub fn replication_factor(&self) -> usize {
        usize::from(self.copies.max(1))
    }

    /// The number of nodes, including this one, that must store a write before this node acknowledges it. 0 means that
    /// it may neither acknowledge nor claim.
    pub fn required_replicas(&self) -> usize {
        let serving = if is_disabled(Rule::FixedReplicationFactor) {
            Serving::Degraded
        } else {
            self.serving
        };
        serving.required_replicas(self.copies, self.view.storing_len())
    }

    /// Whether a write must be stored in two zones before it is acknowledged.
    pub fn requires_two_zones(&self) -> bool {
        self.applies_zones(&self.placement)
    }

    /// A replication factor of 1 asks for no second replica, wherever the nodes are.
    fn applies_zones(&self, placement: &Placement) -> bool {
        placement.has_two_zones() && self.copies > 1 && !is_disabled(Rule::Zones)
    }

    /// Whether these nodes are in as many zones as a write needs.
    pub fn satisfies_zones(&self, nodes: impl IntoIterator<Item = Incarnation>) -> bool {
        !self.requires_two_zones() || self.zones.span_two(nodes)
    }

    /// How many active members may fail together.
    pub fn failure_domain_len(&self) -> usize {
        if self.requires_two_zones() { self.placement.largest_zone() } else { 1 }
    }

    /// The *designated replicas* of a slot: its preferred owner, and the followers of that node.
    pub fn designated_replicas(&self, slot: Slot) -> impl Iterator<Item = Incarnation> + '_ {
        self.replicas_in(&self.placement, slot)
    }

    /// Whether a node is one of the [`Self::designated_replicas`] of a slot.
    pub fn is_designated_replica(&self, node: Incarnation, slot: Slot) -> bool {
        self.designated_replicas(slot).any(|replica| replica == node)
    }

    /// Whether a node will be a designated replica of a slot once the joining nodes are up.
    pub fn is_planned_replica(&self, node: Incarnation, slot: Slot) -> bool {
        self.replicas_in(&self.planned, slot).any(|replica| replica == node)
    }

    /// The first `copies` nodes of a slot's preference list. If they share a zone, also the next node from another one.
    fn replicas_in<'a>(
        &self,
        placement: &'a Placement,
        slot: Slot,
    ) -> impl Iterator<Item = Incarnation> + 'a {
        let copies = self.replication_factor();
        let first = move || placement.preference_list(slot).take(copies);
        first().chain(self.second_zone_replica(placement, slot, first()))
    }

    /// The replicas of a slot, and the nodes that would take the place of any one of them.
    fn with_spares_in(&self, placement: &Placement, slot: Slot) -> Vec<Incarnation> {
        let mut nodes: Vec<Incarnation> = self.replicas_in(placement, slot).collect();
        if self.copies < 2 || is_disabled(Rule::SpareReplica) {
            return nodes;
        }
        for failed in nodes.clone() {
            let is_left = |node: &Incarnation| {
                *node != failed && (!self.view.is_standby(*node) || self.is_joining(*node))
            };
            let left = || placement.preference_list(slot).filter(is_left);
            let mut next: Vec<Incarnation> = left().take(self.replication_factor()).collect();
            if self.applies_zones(placement) && !self.zones.span_two(next.iter().copied()) {
                next.extend(
                    left().find(|node| next.iter().any(|it| !self.zones.are_same(*it, *node))),
                );
            }
            next.retain(|node| !nodes.contains(node));
            nodes.extend(next);
        }
        nodes
    }

    /// The [`Self::replication_targets`] of a large slot. They include *spare replicas*: whichever node fails, enough
    /// others have the slot, so that no write waits for a copy.
    pub fn large_slot_targets(&self, owner: Incarnation, slot: Slot) -> Vec<Incarnation> {
        let mut targets = self.replication_targets(owner, slot);
        let planned =
            self.with_spares_in(&self.planned, slot).into_iter().filter(|it| self.is_joining(*it));
        for node in self.with_spares_in(&self.placement, slot).into_iter().chain(planned) {
            if node != owner && self.is_live(node) && !targets.contains(&node) {
                targets.push(node);
            }
        }
        targets
    }

    /// The node that must store a slot in addition to `replicas`, if they share a zone.
    fn second_zone_replica(
        &self,
        placement: &Placement,
        slot: Slot,
        mut replicas: impl Iterator<Item = Incarnation>,
    ) -> Option<Incarnation> {
        if !self.applies_zones(placement) {
            return None;
        }
        let first = replicas.next()?;
        let is_elsewhere = |node: &Incarnation| !self.zones.are_same(first, *node);
        match replicas.find(is_elsewhere) {
            Some(_) => None,
            None => placement.preference_list(slot).find(is_elsewhere),
        }
    }

    /// The nodes that may substitute for an unresponsive follower of `owner`, the best first. That follower may be the
    /// only one in another zone, so nodes in other zones come first.
    pub fn substitutes(
        &self,
        owner: Incarnation,
        slot: Slot,
    ) -> impl Iterator<Item = Incarnation> + '_ {
        let prefers_zones = self.requires_two_zones() && !is_disabled(Rule::SubstituteInOtherZone);
        let all = self.placement.preference_list(slot).chain(self.view.active());
        let elsewhere = all
            .take_while(move |_| prefers_zones)
            .filter(move |node| !self.zones.are_same(owner, *node) && !self.view.is_standby(*node));
        elsewhere.chain(self.placement.preference_list(slot))
    }

    /// The nodes that `owner` asks for a read lease. The lease confirms that it still owns a slot, and permits it to
    /// serve reads.
    pub fn grantors(
        &self,
        owner: Incarnation,
        slot: Slot,
    ) -> impl Iterator<Item = Incarnation> + '_ {
        let others = self.placement.preference_list(slot).filter(move |node| *node != owner);
        others.take(GRANTORS_MIN.max(self.replication_factor()))
    }

    /// The number of read lease grantors that must confirm an owner. Together with the owner, they are as many nodes as
    /// a claim needs. A smaller group could have been partitioned off while the others continued.
    pub fn required_confirmations(&self) -> usize {
        let nodes = match self.required_replicas() {
            0 => self.replication_factor(),
            required => required,
        };
        nodes.max(2) - 1
    }

    /// The nodes to which `owner` replicates a slot: its followers by the placement, and joining nodes that will own or
    /// follow the slot.
    pub fn replication_targets(&self, owner: Incarnation, slot: Slot) -> Vec<Incarnation> {
        let others = |node: &Incarnation| *node != owner && self.is_live(*node);
        let copies = self.replication_factor();
        let mut targets: Vec<Incarnation> =
            self.placement.preference_list(slot).filter(others).take(copies - 1).collect();
        let replicas = [owner].into_iter().chain(targets.iter().copied());
        targets.extend(self.second_zone_replica(&self.placement, slot, replicas).filter(others));
        for node in self.replicas_in(&self.planned, slot).filter(others) {
            if self.is_joining(node) && !targets.contains(&node) {
                targets.push(node);
            }
        }
        targets
    }
}
