//! The membership of a node: the stored set of members that it counts. Startup, status and the state machines all use
//! the [`Verdict`] of [`Quorum::observe`], which applies the rules of [`crate::serving`] to that set. This module reads
//! no clock.
//!
//! The set follows the view: nodes that join or leave at once, and missing ones when a new node replaces them, or after
//! 10 s. A majority agrees on each change (`quorum/consensus.rs`), so a side without a quorum keeps its set.
mod consensus;
mod leavers;

use std::collections::BTreeSet;

use crate::mutant::{Rule, is_disabled};
use crate::names::{contains, sorted};
use crate::serving::{
    DEGRADED_AFTER_MS, Decision, MemberSets, Policy, Serving, Side, WaitReason, check_quorum,
    decide,
};
use crate::view::View;
use leavers::RecentLeavers;
use orbweb_primitives::ids::{Incarnation, NodeId, NodeName};
pub use orbweb_primitives::membership::{MemberSet, Membership, NameHash, Names};
use orbweb_primitives::time::Millis;

/// How long the view must stay unchanged before missing members are removed.
pub const STABLE_AFTER_MS: u64 = 10_000;
/// How long a node without seeds waits before it founds a cluster. It may have lost its disk, and then its former peers
/// dial it within this time.
pub const DIALERS_WAIT_MS: u64 = 3_000;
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
    /// It has no sets if the node hasn't been part of a quorum since it lost its memory.
    pub membership: Membership,
    /// Whether the node's disk has the membership.
    pub durability: Durability,
    /// The name under which the node is a member, if it has restarted with its disk under a new one.
    pub former_name: Option<NameHash>,
    /// Whether the node agrees to no membership: it runs release 0.7 with `partition = "serve"`.
    pub abstains: bool,
}

impl QuorumState {
    /// Whether the node has agreed to a membership.
    pub fn remembers(&self) -> bool {
        !self.membership.sets.is_empty()
    }

    /// Whether it counts towards a majority. One that abstains does so by its name, as in its own release: otherwise any
    /// failure during an upgrade would stop the values.
    fn has_vote(&self) -> bool {
        self.remembers() || self.abstains || is_disabled(Rule::RestartedDontVote)
    }

    /// Whether it would store a vote, and has none.
    fn is_blank(&self) -> bool {
        self.keeps_votes() && !self.remembers()
    }

    /// Whether a vote of the node outlasts its restart.
    fn keeps_votes(&self) -> bool {
        self.durability != Durability::Memory && !self.abstains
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
    /// Whether they have a quorum.
    pub has_quorum: bool,
    /// This node's current mode. It follows the decision, except during a stall and for the first seconds of `Degraded`.
    pub serving: Serving,
    /// Whether those nodes are less than half of the members.
    pub is_minority: bool,
    /// Whether the live nodes can't serve without missing members, even when they have all started.
    pub is_blocked: bool,
    /// Whether they will have no quorum then.
    pub lacks_voters: bool,
    /// The members on this node's disk that it hasn't seen with their data since it started.
    pub unseen: BTreeSet<NodeName>,
    /// The live nodes that have a disk.
    pub with_disk: BTreeSet<Incarnation>,
}

impl Verdict {
    /// Whether a set has a node of this name.
    pub fn counts(&self, name: &NodeName) -> bool {
        let name = NameHash::of(name);
        self.members.sets.iter().any(|set| contains(set, &name))
    }

    /// Whether the setting `partition` lets this node serve.
    pub fn satisfies_partition(&self) -> bool {
        !self.needs_majority || self.has_quorum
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
    /// See [`Verdict::unseen`].
    unseen: BTreeSet<NodeName>,
    /// See [`Membership::witnessed`].
    witnessed: Names,
    /// Missing members that an operator has removed.
    forgotten: BTreeSet<NameHash>,
    leavers: RecentLeavers,
    had_peer: bool,
    /// The time of the first observation.
    started_at: Option<Millis>,
    /// The last view that had a quorum, the latest set, and since when both have been unchanged.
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
        let membership = if stored.is_agreed() { stored.clone() } else { Membership::local(names) };
        let witnessed =
            if is_disabled(Rule::StoreWitnessed) { Names::new() } else { stored.witnessed.clone() };

        Self {
            membership,
            saved: Some(stored.sets.clone()),
            former_name: former_name.map(NameHash::of),
            unseen: knew.into_iter().cloned().collect(),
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
        self.policy.bootstrap_expect.is_none()
    }

    /// The state to gossip.
    pub fn state(&self) -> QuorumState {
        // Other nodes would take any set for a vote.
        let membership = match self.membership.is_agreed() {
            true => self.membership.clone(),
            false => self.with_witnessed(Membership::default()),
        };
        let durability = match &self.saved {
            None => Durability::Memory,
            Some(saved) if membership.sets.is_subset(saved) => Durability::Saved,
            Some(_) => Durability::Unsaved,
        };
        QuorumState { membership, durability, former_name: self.former_name, abstains: false }
    }

    /// The membership to write to the disk.
    pub fn to_save(&self) -> Membership {
        match self.saved {
            Some(_) => self.with_witnessed(self.membership.clone()),
            None => Membership::default(),
        }
    }

    fn with_witnessed(&self, membership: Membership) -> Membership {
        Membership { witnessed: self.witnessed.clone(), ..membership }
    }

    /// Records that the disk has this membership.
    pub fn record_saved(&mut self, membership: Membership) {
        if let Some(saved) = &mut self.saved {
            *saved = membership.sets;
        }
    }

    /// Removes a missing member without the usual delay, as soon as this node has a quorum.
    pub fn forget(&mut self, name: &NodeName) {
        self.unseen.remove(name);
        self.forgotten.insert(NameHash::of(name));
    }

    /// Makes the live nodes the whole cluster, without asking a majority. Only an operator can know that the others
    /// don't serve.
    pub fn recover(&mut self, live: &[Peer<'_>]) {
        self.unseen.clear();
        self.had_peer = live.len() > 1;
        self.membership = consensus::recovered(&self.membership, live);
    }

    /// Processes an observation. Call this whenever it changes, and about every 100 ms to drive the timers.
    pub fn observe(&mut self, now: Millis, observation: Observation<'_>) -> Verdict {
        let own = self.state();
        let observation = Observation {
            live: &with_state(observation.live, observation.me, &own),
            ..observation
        };
        self.had_peer |= observation.live.len() > 1;
        self.leavers.observe(now, observation.live);

        let uptime_ms = now.since(*self.started_at.get_or_insert(now));
        let is_new = self.membership.sets.is_empty() && !observation.has_seeds;
        let present = Side {
            awaits_dialers: is_new && uptime_ms < DIALERS_WAIT_MS,
            ..self.present_side(observation)
        };
        let Count { members, decision, has_quorum, live_members } =
            self.count(now, observation, &present);

        let live = self.side(observation.live.iter(), observation);
        let with_disk = observation.live.iter().filter(|it| it.state.keeps_votes());
        let mut verdict = Verdict {
            needs_majority: self.policy.needs_majority,
            decision,
            has_quorum,
            serving: self.serving(now, observation, decision, &present, &members),
            is_minority: !has_quorum && !present.has_half(&members),
            is_blocked: self.is_blocked(&live_members, &live, observation.copies),
            lacks_voters: check_quorum(&live_members, &live, self.policy)
                == Err(WaitReason::NoMajority),
            members: if members.are_agreed { members } else { live_members },
            unseen: BTreeSet::new(),
            with_disk: with_disk.map(|peer| peer.id.incarnation).collect(),
        };
        self.update_unseen(observation, &verdict);
        verdict.unseen.clone_from(&self.unseen);
        verdict
    }

    /// The nodes that are in the view or leaving it.
    fn present_side(&self, observation: Observation<'_>) -> Side {
        let present = observation.live.iter().filter(|peer| observation.is_present(peer));
        Side { replicas: observation.view.storing_len(), ..self.side(present, observation) }
    }

    fn side<'a>(
        &self,
        peers: impl Iterator<Item = &'a Peer<'a>> + Clone,
        observation: Observation<'_>,
    ) -> Side {
        let names_if = |is_included: fn(&QuorumState) -> bool| {
            sorted(peers.clone().filter(|peer| is_included(peer.state)).map(Peer::name))
        };
        Side {
            names: names_if(|_| true),
            voters: names_if(QuorumState::has_vote),
            blank: names_if(QuorumState::is_blank),
            former_names: sorted(peers.clone().filter_map(|peer| peer.state.former_name)),
            has_abstainer: peers.clone().any(|peer| peer.state.abstains),
            replicas: peers.count(),
            has_seeds: observation.has_seeds,
            missing_seeds: observation.missing_seeds,
            had_peer: self.had_peer,
            awaits_dialers: false,
        }
    }

    fn is_blocked(&self, members: &MemberSets, live: &Side, copies: u8) -> bool {
        match decide(members, live, self.policy, copies) {
            Decision::Wait(WaitReason::NoMajority) => true,
            Decision::Wait(WaitReason::LessThanHalf | WaitReason::TooFewReplicas) => {
                live.missing(members).next().is_some()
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
                let is_complete = !members.sets.is_empty()
                    && present.missing(members).all(|name| self.leavers.contains(name));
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
    has_quorum: bool,
    /// The members that will count when all live nodes have started.
    live_members: MemberSets,
}

fn member_sets(membership: &Membership) -> MemberSets {
    MemberSets {
        sets: membership.sets.iter().map(|set| set.names.clone()).collect(),
        are_agreed: membership.is_agreed(),
        are_established: membership.sets.last().is_some_and(MemberSet::is_established),
    }
}

/// These peers, with the current state of the node `me` in place of its gossip.
fn with_state<'a>(peers: &[Peer<'a>], me: Incarnation, state: &'a QuorumState) -> Vec<Peer<'a>> {
    let current =
        |peer: &Peer<'a>| if peer.id.incarnation == me { Peer { state, ..*peer } } else { *peer };
    peers.iter().map(current).collect()
}
