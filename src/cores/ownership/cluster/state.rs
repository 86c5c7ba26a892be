//! The outlook: the cluster as the cores know it. Membership makes a new one whenever something of it
//! changes.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3;

use crate::mutant::{Rule, without};
use crate::ownership::cluster::placement::Placement;
use crate::ownership::cluster::serving::Serving;
use crate::ownership::cluster::view::{Member, NameHash, View};
use crate::protocol::ids::{Incarnation, NodeName, Slot};

/// An owner asks at least so many nodes whether it still owns a slot: one more than must answer.
const WITNESSES_MIN: usize = 2;

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// The members that count for the placement.
    pub view: View,
    /// The home of each slot by that view, and the nodes that come next.
    pub placement: Arc<Placement>,
    /// The placement once all of `joining` are up; equal to `placement` if no node joins.
    pub planned: Arc<Placement>,
    /// Live nodes that want to enter the view.
    pub joining: Vec<Member>,
    /// All live nodes, this one included. Nodes outside the view still answer: they join, leave, or wait to come
    /// back.
    pub live: BTreeSet<Incarnation>,
    /// How many nodes are to hold each slot, its owner included: the least number that a live node is set to,
    /// without those that join. So all nodes go by one number while an operator changes it node by node. 0
    /// until a node has looked around.
    pub copies: u8,
    /// Whether this node may claim and acknowledge, and with how many copies.
    pub serving: Serving,
    /// Whether a member speaks only version 4 of the frames. Values then have neither a history nor a replica set.
    pub has_older_nodes: bool,
    /// The names of the live nodes.
    pub names: BTreeMap<Incarnation, NodeName>,
    /// Nodes whose process is known to have ended a moment ago.
    pub dead: Vec<Incarnation>,
    /// With `partition = "majority"`, the stable memberships that this node counts.
    pub memberships: Option<BTreeSet<Vec<NameHash>>>,
    /// The members that this node's disk names and that it hasn't seen since, and with `partition = "majority"` the seeds
    /// that aren't in the view. They are the only evidence of other nodes once all nodes here have restarted.
    pub absent: Vec<String>,
}

impl ClusterState {
    /// Whether a node is alive.
    pub fn is_live(&self, node: Incarnation) -> bool {
        self.live.contains(&node)
    }

    /// Identifies the set of live nodes.
    pub(crate) fn live_hash(&self) -> u64 {
        let mut hash = Xxh3::new();
        self.live.iter().for_each(|node| hash.update(&node.0.to_le_bytes()));
        hash.digest()
    }

    /// Whether the nodes for which `is_counted` is true are more than half of each stable membership. Without one, the view
    /// stands for it. A node that still joins doesn't count: it may have restarted, and forgotten a promise.
    pub(crate) fn is_majority(&self, is_counted: impl Fn(Incarnation) -> bool) -> bool {
        let has_joined = |node| self.view.contains(node) || without(Rule::JoinBeforeCounting);
        self.meets_threshold(
            |node| is_counted(node) && has_joined(node),
            |counted, all| 2 * counted > all,
        )
    }

    /// The same for all members, if no node is absent.
    pub(crate) fn is_unanimous(&self, is_counted: impl Fn(Incarnation) -> bool) -> bool {
        self.absent.is_empty() && self.meets_threshold(is_counted, |counted, all| counted == all)
    }

    fn meets_threshold(
        &self,
        is_counted: impl Fn(Incarnation) -> bool,
        is_enough: impl Fn(usize, usize) -> bool,
    ) -> bool {
        let Some(memberships) = self.memberships.as_ref().filter(|all| !all.is_empty()) else {
            let counted =
                self.view.members().iter().filter(|member| is_counted(member.id.incarnation));
            return is_enough(counted.count(), self.view.len());
        };
        let counted = self.names.iter().filter(|(node, _)| is_counted(**node));
        let counted: BTreeSet<NameHash> = counted.map(|(_, name)| NameHash::of(name)).collect();
        memberships.iter().all(|names| {
            is_enough(names.iter().filter(|name| counted.contains(name)).count(), names.len())
        })
    }

    /// Whether so many nodes are absent that they may be all holders of a slot.
    pub(crate) fn may_miss_all_replicas(&self) -> bool {
        self.absent.len() >= self.replication_factor()
    }

    /// Whether a node wants to enter the view.
    pub fn is_joining(&self, node: Incarnation) -> bool {
        self.joining.iter().any(|member| member.id.incarnation == node)
    }

    /// How many nodes are to hold each slot now, its owner included.
    pub(crate) fn replication_factor(&self) -> usize {
        usize::from(self.copies.max(1))
    }

    /// How many nodes must hold what this node acknowledges, itself included; 0 = it may neither acknowledge
    /// nor claim.
    pub(crate) fn required_replicas(&self) -> usize {
        let serving =
            if without(Rule::FixedReplicationFactor) { Serving::Degraded } else { self.serving };
        serving.required_replicas(self.copies, self.view.len())
    }

    /// Whether a node is among those that are to hold a slot.
    pub(crate) fn is_designated_replica(&self, node: Incarnation, slot: Slot) -> bool {
        self.placement
            .preference_list(slot)
            .take(self.replication_factor())
            .any(|replica| replica == node)
    }

    /// The nodes that `owner` asks whether it still owns a slot.
    pub(crate) fn witnesses(
        &self,
        owner: Incarnation,
        slot: Slot,
    ) -> impl Iterator<Item = Incarnation> + '_ {
        let others = self.placement.preference_list(slot).filter(move |node| *node != owner);
        others.take(WITNESSES_MIN.max(self.replication_factor()))
    }

    /// How many witnesses must confirm an owner. Together with the owner, they are as many nodes as a claim needs. A
    /// smaller group could have been cut off while the others went on.
    pub(crate) fn required_confirmations(&self) -> usize {
        let nodes = match self.required_replicas() {
            0 => self.replication_factor(),
            required => required,
        };
        nodes.max(2) - 1
    }

    /// The nodes that are to hold copies of a slot for its `owner`: its followers by the placement, and
    /// joining nodes that will own or follow the slot.
    pub(crate) fn replication_targets(&self, owner: Incarnation, slot: Slot) -> Vec<Incarnation> {
        let others = |node: &Incarnation| *node != owner && self.is_live(*node);
        let copies = self.replication_factor();
        let mut targets: Vec<Incarnation> =
            self.placement.preference_list(slot).filter(others).take(copies - 1).collect();
        let planned = self.planned.preference_list(slot).take(copies).filter(others);
        targets.extend(planned.filter(|node| self.is_joining(*node)));
        targets
    }
}
