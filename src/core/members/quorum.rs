//! The membership of a node: the stored set of members that it counts. Startup, status and the state machines all use
//! the [`Verdict`] of [`Quorum::observe`], which applies [`decide`] to that set. This module reads no clock.
//!
//! The set follows the view: nodes that join or leave at once, and missing ones when a new node replaces them, or after
//! 10 s. With `partition = "majority"`, the nodes agree on each change (`quorum/consensus.rs`). Otherwise each side of a
//! partition may have to go on alone, so each node makes the change by itself (`quorum/local.rs`).
//! Before a node has joined, it remembers the members that it has found (`quorum/earlier.rs`, or `witness` in
//! `quorum/consensus.rs`).
mod consensus;
mod earlier;
mod local;

use std::collections::BTreeSet;

use crate::mutant::{Rule, is_disabled};
use crate::names::{contains, sorted};
use crate::serving::{
    DEGRADED_AFTER_MS, Decision, MemberSets, Policy, Serving, Side, WaitReason, decide,
};
use crate::view::View;
pub use earlier::EARLIER_MEMBERS_MAX;
use earlier::EarlierMembers;
use orbweb_primitives::ids::{Incarnation, NodeId, NodeName};
pub use orbweb_primitives::membership::{MemberSet, Membership, NameHash, Names};
use orbweb_primitives::time::Millis;

/// How long the view must stay unchanged before missing members are removed.
pub const STABLE_AFTER_MS: u64 = 10_000;
/// Maximum number of names in all sets of a node together: the gossip codec would corrupt a value longer than 64 KiB.
/// A node that would have to remember more doesn't serve.
pub const NAMES_MAX: usize = 7_000;
/// Maximum number of sets of a node, for the same reason.
pub const SETS_MAX: usize = 256;
/// Maximum number of removed members that a node remembers.
pub const REMOVED_MAX: usize = 16;

/// Whether a node would remember its membership after a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Durability {
    /// It has no disk, and so wouldn't count after a restart.
    #[default]
    Memory,
    /// Its disk doesn't have all its sets yet.
    Unsaved,
    /// Its disk has all its sets.
    Saved,
}

/// The state of a node's quorum, as it gossips it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QuorumState {
    /// It has no sets if the node has another `partition` setting, or hasn't served since it lost its memory.
    pub membership: Membership,
    /// Whether the node's disk has the membership.
    pub durability: Durability,
    /// The name under which the node is a member, if it has restarted with its disk under a new one.
    pub former_name: Option<NameHash>,
    /// Without `majority`, the members that it counts and doesn't see. A node that joins counts them, too.
    pub missing: Names,
    /// Without `majority`, how many members the cluster may have before a new one replaces a missing one. `None` from
    /// release 0.6.
    pub size: Option<u16>,
}

impl QuorumState {
    /// Whether the node counts towards a majority.
    pub fn remembers(&self) -> bool {
        !self.membership.sets.is_empty()
    }
}

/// How far a live node takes part.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Phase {
    /// It hasn't restored its disk yet, or can't write to it.
    Recovering,
    /// It catches up, outside the view.
    Joining,
    /// It has joined. Its links decide whether it is in the view.
    Up,
    /// It has announced its departure.
    Leaving,
}

/// A live node.
#[derive(Clone, Copy, Debug)]
pub struct Peer<'a> {
    /// Its current name and incarnation.
    pub id: &'a NodeId,
    /// As it gossips it.
    pub phase: Phase,
    /// Its gossip. Ignored for the observing node.
    pub state: &'a QuorumState,
}

impl Peer<'_> {
    fn name(&self) -> NameHash {
        NameHash::of(&self.id.name)
    }

    fn is_leaving(&self) -> bool {
        self.phase == Phase::Leaving
    }
}

/// The cluster as one node sees it at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    /// The incarnation of the node that counts.
    pub me: Incarnation,
    /// Whether this node has just resumed from a sudden stall. Its observation may then be stale.
    pub stalled: bool,
    /// The current replication factor.
    pub copies: u8,
    /// The nodes that take part in the placement.
    pub view: &'a View,
    /// All live nodes, including this one.
    pub live: &'a [Peer<'a>],
    /// Whether there is a seed other than this node.
    pub has_seeds: bool,
    /// How many of this node's seeds aren't in the view.
    pub missing_seeds: usize,
}

impl Observation<'_> {
    /// Whether a node is in the view, or leaving it.
    fn is_present(&self, peer: &Peer<'_>) -> bool {
        peer.is_leaving() || self.view.contains(peer.id.incarnation)
    }

    /// Whether this node is starting, and has found nodes that know the members better than its disk does.
    fn joins_running_cluster(&self) -> bool {
        let is_starting =
            self.live.iter().any(|peer| peer.id.incarnation == self.me && peer.phase < Phase::Up);
        is_starting && !self.view.is_empty()
    }
}

/// The result of an observation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verdict {
    /// Whether the setting `partition` is `majority`.
    pub needs_majority: bool,
    /// The members that were counted.
    pub members: MemberSets,
    /// The decision for the nodes that are in the view or leaving it.
    pub decision: Decision,
    /// This node's current mode. It follows the decision, except during a stall and for the first seconds of `Degraded`.
    pub serving: Serving,
    /// Whether those nodes are less than half of the members.
    pub is_minority: bool,
    /// Whether the live nodes can't serve without missing members, even when they have all started.
    pub is_blocked: bool,
    /// The members on this node's disk that it hasn't seen with their data since it started.
    pub unseen: BTreeSet<NodeName>,
    /// Without `majority`, the members that this node found when it started, until [`Quorum::forget_earlier_members`].
    /// They may be gone, with the only replicas of the cluster's data.
    pub earlier_members: Vec<NodeId>,
}

impl Verdict {
    /// Whether a set has a node of this name.
    pub fn counts(&self, name: &NodeName) -> bool {
        let name = NameHash::of(name);
        self.members.sets.iter().any(|set| contains(set, &name))
    }

    /// Whether the setting `partition` lets this node serve.
    pub fn has_majority(&self) -> bool {
        !self.needs_majority || is_quorum(self.decision)
    }

    /// With `partition = "majority"`, the sets of which claims and registrations need a majority.
    pub fn majority_sets(&self) -> Option<BTreeSet<Names>> {
        self.needs_majority.then(|| self.members.sets.clone())
    }
}

/// Remembers the membership for one node.
#[derive(Clone, Debug, Default)]
pub struct Quorum {
    policy: Policy,
    membership: Membership,
    /// The sets on this node's disk; `None` without a disk.
    saved: Option<BTreeSet<MemberSet>>,
    /// See [`QuorumState::former_name`].
    former_name: Option<NameHash>,
    /// See [`QuorumState::missing`].
    missing: Names,
    /// See [`QuorumState::size`].
    size: Option<u16>,
    /// See [`Verdict::unseen`].
    unseen: BTreeSet<NodeName>,
    earlier: EarlierMembers,
    /// See [`Membership::witnessed`].
    witnessed: Names,
    /// Missing members that an operator has removed.
    forgotten: BTreeSet<NameHash>,
    /// The nodes that were joining at the last observation.
    joining: Names,
    /// The members that have vanished while they joined.
    failed_joiners: Names,
    had_peer: bool,
    /// Whether this node has seen running nodes while it was starting.
    has_found_cluster: bool,
    /// The last view that was allowed to serve, the latest set, and since when both have been unchanged.
    unchanged: Option<(Names, MemberSet, Millis)>,
    /// From when this node may serve with fewer replicas, while the decision is `Degraded`.
    degraded_at: Option<Millis>,
}

impl Quorum {
    /// Creates the quorum of a node that remembers nothing.
    pub fn new(policy: Policy) -> Self {
        Self { policy, ..Self::default() }
    }

    /// Gives the node a disk, from which it has read a membership and the names of the nodes that it `knew`.
    #[must_use]
    pub fn with_disk(
        self,
        stored: &Membership,
        knew: BTreeSet<&NodeName>,
        former_name: Option<&NodeName>,
    ) -> Self {
        let names = stored.names_with(knew.iter().copied());
        let had_peer = names.len() > 1;
        let membership = match self.policy.needs_majority && stored.is_agreed() {
            true => stored.clone(),
            false => Membership::local(names),
        };

        // The setting `partition` may have changed.
        let (earlier, witnessed) = match self.policy.needs_majority {
            _ if is_disabled(Rule::StoreEarlierMembers) => Default::default(),
            true => (EarlierMembers::default(), stored.witnessed.clone()),
            false => (EarlierMembers::restore(&stored.earlier), Names::new()),
        };

        Self {
            membership,
            saved: Some(stored.sets.clone()),
            former_name: former_name.map(NameHash::of),
            unseen: knew.into_iter().cloned().collect(),
            earlier,
            witnessed,
            had_peer,
            ..self
        }
    }

    /// Applies a new value of that setting. It has no effect once the members are agreed.
    pub fn set_bootstrap_expect(&mut self, nodes: Option<usize>) {
        self.policy.bootstrap_expect = nodes;
    }

    /// Whether only the seeds indicate the size of a new cluster.
    pub fn counts_seeds(&self) -> bool {
        self.policy.needs_majority && self.policy.bootstrap_expect.is_none()
    }

    /// The state to gossip.
    pub fn state(&self) -> QuorumState {
        // Other nodes would take any set for a vote.
        let membership = match self.membership.is_agreed() {
            true => self.membership.clone(),
            false => self.with_found_members(Membership::default()),
        };
        let durability = match &self.saved {
            None => Durability::Memory,
            Some(saved) if membership.sets.is_subset(saved) => Durability::Saved,
            Some(_) => Durability::Unsaved,
        };
        QuorumState {
            membership,
            durability,
            former_name: self.former_name,
            missing: self.missing.clone(),
            size: self.size,
        }
    }

    /// The membership to write to the disk.
    pub fn to_save(&self) -> Membership {
        match self.saved {
            Some(_) => self.with_found_members(self.membership.clone()),
            None => Membership::default(),
        }
    }

    fn with_found_members(&self, membership: Membership) -> Membership {
        Membership {
            earlier: self.earlier.members(),
            witnessed: self.witnessed.clone(),
            ..membership
        }
    }

    /// Records that the disk has this membership.
    pub fn record_saved(&mut self, membership: Membership) {
        if let Some(saved) = &mut self.saved {
            *saved = membership.sets;
        }
    }

    /// Removes a missing member without the usual delay, as soon as this node may serve.
    pub fn forget(&mut self, name: &NodeName) {
        self.unseen.remove(name);
        self.forgotten.insert(NameHash::of(name));
    }

    /// Forgets the earlier members, because replication no longer needs their data.
    pub fn forget_earlier_members(&mut self) {
        self.earlier.clear();
    }

    /// Makes the live nodes the whole cluster, without asking a majority. Only an operator can know that the others
    /// don't serve.
    pub fn recover(&mut self, live: &[Peer<'_>]) {
        self.unseen.clear();
        self.had_peer = live.len() > 1;
        self.membership = match self.policy.needs_majority {
            true => consensus::recovered(&self.membership, live),
            false => Membership::local(sorted(live.iter().map(Peer::name))),
        };
    }

    /// Processes an observation. Call this whenever it changes, and about every 100 ms to drive the timers.
    pub fn observe(&mut self, now: Millis, observation: Observation<'_>) -> Verdict {
        let own = self.state();
        let observation = Observation {
            live: &with_state(observation.live, observation.me, &own),
            ..observation
        };
        let is_first_contact = !self.had_peer;
        self.had_peer |= observation.live.len() > 1;

        let Count { members, decision, live_members } = match self.policy.needs_majority {
            true => self.count_by_consensus(now, observation),
            false => self.count_locally(now, observation, is_first_contact),
        };

        let present = self.present_side(observation);
        let mut verdict = Verdict {
            needs_majority: self.policy.needs_majority,
            decision,
            serving: self.serving(now, observation, decision, &present, &members),
            is_minority: !present.has_half(&members),
            is_blocked: self.is_blocked(&live_members, observation),
            members: if members.are_agreed { members } else { live_members },
            unseen: BTreeSet::new(),
            earlier_members: self.earlier.members(),
        };
        self.update_unseen(observation, &verdict);
        verdict.unseen.clone_from(&self.unseen);

        if verdict.serving.is_allowed() && observation.view.contains(observation.me) {
            self.earlier.close();
        }
        verdict
    }

    /// The nodes that are in the view or leaving it.
    fn present_side(&self, observation: Observation<'_>) -> Side {
        let present = observation.live.iter().filter(|peer| observation.is_present(peer));
        Side { replicas: observation.view.len(), ..self.side(present, observation) }
    }

    fn side<'a>(
        &self,
        peers: impl Iterator<Item = &'a Peer<'a>> + Clone,
        observation: Observation<'_>,
    ) -> Side {
        let voters = peers
            .clone()
            .filter(|peer| peer.state.remembers() || is_disabled(Rule::RestartedDontVote));
        Side {
            names: sorted(peers.clone().map(Peer::name)),
            voters: sorted(voters.map(Peer::name)),
            former_names: sorted(peers.clone().filter_map(|peer| peer.state.former_name)),
            replicas: peers.count(),
            has_seeds: observation.has_seeds,
            missing_seeds: observation.missing_seeds,
            had_peer: self.had_peer,
        }
    }

    fn is_blocked(&self, members: &MemberSets, observation: Observation<'_>) -> bool {
        let live = self.side(observation.live.iter(), observation);
        match decide(members, &live, self.policy, observation.copies) {
            Decision::Wait(WaitReason::NoMajority) => true,
            Decision::Wait(WaitReason::LessThanHalf | WaitReason::TooFewReplicas) => {
                !live.has_all(members)
            }
            _ => false,
        }
    }

    /// Applies the timers to a decision.
    fn serving(
        &mut self,
        now: Millis,
        observation: Observation<'_>,
        decision: Decision,
        present: &Side,
        members: &MemberSets,
    ) -> Serving {
        let degraded_at = self.degraded_at.take();
        match decision {
            // To a process that has just resumed, all peers seem silent. A timer that has started before runs on: it would
            // never expire on a host that freezes again and again.
            _ if observation.stalled => {
                self.degraded_at = degraded_at;
                Serving::No
            }
            Decision::Wait(_) => Serving::No,
            Decision::Serve => Serving::Full,
            Decision::Degraded if present.is_standalone() => Serving::Standalone,
            Decision::Degraded => {
                // Members that have announced their departure aren't waited for.
                let is_complete = !members.sets.is_empty() && present.has_all(members);
                let from =
                    if is_complete { now } else { degraded_at.unwrap_or(now + DEGRADED_AFTER_MS) };
                self.degraded_at = Some(from);
                if now >= from { Serving::Degraded } else { Serving::No }
            }
        }
    }

    fn update_unseen(&mut self, observation: Observation<'_>, verdict: &Verdict) {
        let is_seen = |name: &NodeName| {
            observation.live.iter().any(|peer| {
                let has_data =
                    peer.phase > Phase::Recovering || peer.id.incarnation == observation.me;
                peer.id.name == *name && has_data
                    || peer.state.former_name == Some(NameHash::of(name))
            })
        };
        let is_outdated =
            |name: &NodeName| observation.joins_running_cluster() && !verdict.counts(name);
        self.unseen.retain(|name| !is_seen(name) && !is_outdated(name));
    }

    /// Whether the view and the latest set have been the same for [`STABLE_AFTER_MS`].
    fn is_stable(&mut self, now: Millis, view: &Names, latest: &MemberSet) -> bool {
        self.unchanged.take_if(|(names, set, _)| names != view || set != latest);
        let (.., since) = self.unchanged.get_or_insert_with(|| (view.clone(), latest.clone(), now));
        now.since(*since) >= STABLE_AFTER_MS
    }
}

/// The members after an observation, and the decision for the present nodes.
struct Count {
    members: MemberSets,
    decision: Decision,
    /// The members that will count when all live nodes have started.
    live_members: MemberSets,
}

/// With `partition = "majority"`, whether a side with this decision has the majority.
fn is_quorum(decision: Decision) -> bool {
    matches!(
        decision,
        Decision::Serve | Decision::Degraded | Decision::Wait(WaitReason::TooFewReplicas)
    )
}

fn member_sets(membership: &Membership) -> MemberSets {
    MemberSets {
        sets: membership.sets.iter().map(|set| set.names.clone()).collect(),
        are_agreed: membership.is_agreed(),
    }
}

/// These peers, with the current state of the node `me` in place of its gossip.
fn with_state<'a>(peers: &[Peer<'a>], me: Incarnation, state: &'a QuorumState) -> Vec<Peer<'a>> {
    let current =
        |peer: &Peer<'a>| if peer.id.incarnation == me { Peer { state, ..*peer } } else { *peer };
    peers.iter().map(current).collect()
}
