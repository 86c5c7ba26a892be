//! Tests of which members a starting node remembers, with each `partition` setting, and what follows from them.
use super::*;
use crate::names::sorted;
use crate::quorum::{
    MemberSet, Membership, NameHash, Quorum, QuorumState, STABLE_AFTER_MS, Verdict,
};
use crate::serving::{DEGRADED_AFTER_MS, DegradedPolicy, Policy};
use crate::view::{Member, View};
use orbweb_primitives::time::Millis;

/// A node with a disk. Its name is one character.
struct Node {
    name: char,
    quorum: Quorum,
    policy: Policy,
    now: Millis,
}

/// The state that a node gossips.
#[derive(Clone)]
struct Gossip {
    id: NodeId,
    phase: Phase,
    state: QuorumState,
}

const SERVE: Policy =
    Policy { needs_majority: false, degraded: DegradedPolicy::Half, bootstrap_expect: None };
const MAJORITY: Policy = Policy { needs_majority: true, bootstrap_expect: Some(3), ..SERVE };

fn id(name: char) -> NodeId {
    NodeId { name: name.to_string().parse().unwrap(), incarnation: Incarnation(name as u128) }
}

/// Nodes that know nothing of a cluster.
fn blank(names: &str, phase: Phase) -> Vec<Gossip> {
    names
        .chars()
        .map(|name| Gossip { id: id(name), phase, state: QuorumState::default() })
        .collect()
}

/// Members of a cluster of `a`, `b` and `c` that have votes.
fn voters(names: &str, phase: Phase) -> Vec<Gossip> {
    let all = sorted("abc".chars().map(|name| NameHash::of(&id(name).name)));
    let membership = Membership::of(MemberSet { version: 1, names: all });
    let state = QuorumState { membership, ..QuorumState::default() };
    names.chars().map(|name| Gossip { id: id(name), phase, state: state.clone() }).collect()
}

impl Node {
    fn new(name: char, policy: Policy) -> Self {
        let quorum = Quorum::new(policy).with_disk(&Membership::default(), [].into(), None);
        Self { name, quorum, policy, now: Millis(0) }
    }

    fn restart(&mut self) {
        self.quorum = Quorum::new(self.policy).with_disk(&self.quorum.to_save(), [].into(), None);
    }

    fn gossip(&self, phase: Phase) -> Gossip {
        Gossip { id: id(self.name), phase, state: self.quorum.state() }
    }

    fn observe(&mut self, phase: Phase, peers: &[Gossip]) -> Verdict {
        let all = [peers, &[self.gossip(phase)]].concat();
        let up = all.iter().filter(|it| it.phase == Phase::Up);
        let live = all.iter().map(|it| Peer { id: &it.id, phase: it.phase, state: &it.state });

        let observation = Observation {
            me: id(self.name).incarnation,
            stalled: false,
            copies: 2,
            view: &View::new(up.map(|it| Member { id: it.id.clone(), weight: 1 })),
            live: &Vec::from_iter(live),
            has_seeds: true,
            missing_seeds: 0,
        };
        self.quorum.observe(self.now, observation)
    }

    /// The names that it gossips.
    fn earlier(&self) -> String {
        self.quorum.state().membership.earlier.iter().map(|it| it.name.as_str()).collect()
    }
}

#[test]
fn a_node_remembers_the_members_that_it_has_found_until_replication_forgets_them() {
    let mut node = Node::new('x', SERVE);
    let peers = [blank("a", Phase::Up), blank("b", Phase::Leaving), blank("y", Phase::Joining)];
    node.observe(Phase::Joining, &peers.concat());

    // The other joining node bootstraps first. A node that arrives later isn't an earlier one.
    node.observe(Phase::Joining, &blank("y", Phase::Up));
    node.observe(Phase::Up, &blank("y", Phase::Up));
    node.now = node.now + STABLE_AFTER_MS;
    let verdict = node.observe(Phase::Up, &blank("yz", Phase::Up));
    assert_eq!(verdict.earlier_members, [id('a'), id('b')]);

    node.restart();
    assert_eq!(node.observe(Phase::Recovering, &[]).earlier_members, [id('a'), id('b')]);

    node.quorum.forget_earlier_members();
    assert_eq!(node.observe(Phase::Joining, &blank("a", Phase::Up)).earlier_members, []);
    assert_eq!(node.quorum.to_save().earlier, []);
}

#[test]
fn a_node_that_joins_a_waiting_one_waits_for_the_same_members() {
    let mut waiting = Node::new('x', SERVE);
    waiting.observe(Phase::Joining, &blank("ab", Phase::Up));

    let mut latecomer = Node::new('y', SERVE);
    latecomer.observe(Phase::Joining, &[waiting.gossip(Phase::Up)]);
    assert_eq!(latecomer.earlier(), "ab");
}

#[test]
fn a_node_remembers_a_limited_number_of_members() {
    let names: String = ('A'..='Z').chain('a'..='w').collect();
    let mut node = Node::new('x', SERVE);
    node.observe(Phase::Joining, &blank(&names, Phase::Up));
    assert_eq!(node.earlier().len(), EARLIER_MEMBERS_MAX);
}

#[test]
fn nodes_without_votes_start_no_cluster_beside_the_members_that_one_of_them_has_seen() {
    let mut node = Node::new('x', MAJORITY);
    node.observe(Phase::Joining, &voters("a", Phase::Up));
    node.restart();

    let verdict = node.observe(Phase::Up, &blank("yz", Phase::Up));
    assert!(!verdict.has_majority() && verdict.is_blocked);

    let peers = [vec![node.gossip(Phase::Up)], blank("z", Phase::Up)].concat();
    assert!(!Node::new('y', MAJORITY).observe(Phase::Up, &peers).has_majority());

    // The member that it has seen has restarted empty, but the others may serve.
    assert!(!node.observe(Phase::Up, &blank("ayz", Phase::Up)).has_majority());

    let healed = [voters("abc", Phase::Up), blank("yz", Phase::Up)].concat();
    assert!(node.observe(Phase::Up, &healed).has_majority());
    assert_eq!(node.quorum.to_save().witnessed, []);
}

#[test]
fn nodes_without_votes_start_a_cluster_when_the_members_have_left_or_restarted_empty() {
    let mut node = Node::new('x', MAJORITY);
    node.observe(Phase::Joining, &voters("abc", Phase::Up));
    node.observe(Phase::Joining, &voters("abc", Phase::Leaving));
    assert!(node.observe(Phase::Up, &blank("yz", Phase::Up)).has_majority());

    let mut node = Node::new('a', MAJORITY);
    node.observe(Phase::Joining, &voters("bc", Phase::Up));
    assert!(node.observe(Phase::Up, &blank("bc", Phase::Up)).has_majority());
}

#[test]
fn a_lone_node_serves_without_its_members_only_if_it_has_seen_all_of_them() {
    for (size, may_serve) in [(Some(1), true), (Some(3), false), (Some(0), false), (None, false)] {
        let mut member = blank("a", Phase::Up);
        member[0].state.size = size;
        let mut node = Node::new('x', SERVE);
        node.observe(Phase::Joining, &member);

        node.observe(Phase::Up, &[]);
        node.now = node.now + DEGRADED_AFTER_MS;
        assert_eq!(node.observe(Phase::Up, &[]).serving.is_allowed(), may_serve, "{size:?}");
    }
}
