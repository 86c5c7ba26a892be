//! Tests of when a node with `partition = "serve"` may serve: each rule, and when it stops applying.
use super::*;
use crate::quorum::{NameHash, QuorumState, STABLE_AFTER_MS, Verdict};
use crate::serving::{DEGRADED_AFTER_MS, DegradedPolicy, Policy, Serving};
use crate::view::{Member, View};
use orbweb_primitives::ids::{Incarnation, NodeId};

/// The quorum of the node `a`, and its inputs. Each letter of a text is a node.
#[derive(Default)]
struct Harness {
    quorum: Quorum,
    copies: u8,
    now: Millis,
    view: String,
    joining: &'static str,
    leaving: String,
    /// The gossip of each peer.
    gossip: QuorumState,
    has_seeds: bool,
    stalled: bool,
    verdict: Verdict,
}

fn new_harness(copies: u8, degraded: DegradedPolicy) -> Harness {
    let quorum = Quorum::new(Policy { degraded, ..Policy::default() });
    Harness { quorum, copies, has_seeds: true, ..Harness::default() }
}

fn id(name: char) -> NodeId {
    NodeId { name: name.to_string().parse().unwrap(), incarnation: Incarnation(name as u128) }
}

impl Harness {
    fn sees(&mut self, names: &str) -> Serving {
        self.view = names.to_owned();
        self.after(0)
    }

    fn after(&mut self, ms: u64) -> Serving {
        self.now = self.now + ms;
        let up: String = self.view.chars().filter(|name| !self.leaving.contains(*name)).collect();
        let phases =
            [(&*up, Phase::Up), (self.joining, Phase::Joining), (&self.leaving, Phase::Leaving)];
        let nodes = phases
            .into_iter()
            .flat_map(|(names, phase)| names.chars().map(move |name| (id(name), phase)));
        let nodes: Vec<_> = nodes.collect();
        let live = nodes.iter().map(|(id, phase)| Peer { id, phase: *phase, state: &self.gossip });

        let observation = Observation {
            me: id('a').incarnation,
            stalled: self.stalled,
            copies: self.copies,
            view: &View::new(up.chars().map(|name| Member { id: id(name), weight: 1 })),
            live: &live.collect::<Vec<_>>(),
            has_seeds: self.has_seeds,
            missing_seeds: 0,
        };
        self.verdict = self.quorum.observe(self.now, observation);
        self.verdict.serving
    }

    fn restores(&mut self, names: &str) {
        let knew: Vec<_> = names.chars().map(|name| id(name).name).collect();
        self.quorum =
            self.quorum.clone().with_disk(&Default::default(), knew.iter().collect(), None);
    }

    /// Observes these nodes until they are the members.
    fn stabilizes_with(&mut self, names: &str) {
        self.sees(names);
        self.after(STABLE_AFTER_MS);
        assert_eq!(self.stable(), names);
    }

    fn receives_leave_of(&mut self, name: &str) {
        self.leaving.push_str(name);
    }

    /// Observes only `a`, for long enough to serve in degraded mode.
    fn is_left_alone(&mut self) -> Serving {
        self.joining = "";
        self.sees("a");
        self.after(DEGRADED_AFTER_MS)
    }

    fn stable(&self) -> String {
        ('a'..='z').filter(|name| self.verdict.counts(&id(*name).name)).collect()
    }
}

#[test]
fn a_view_of_enough_nodes_serves_in_full() {
    let mut harness = new_harness(2, DegradedPolicy::Refuse);
    assert_eq!(harness.sees("ab"), Serving::Full);
    assert_eq!(harness.sees("abc"), Serving::Full);
    assert!(Serving::Full.is_allowed() && !Serving::No.is_allowed());
}

#[test]
fn a_node_with_seeds_waits_for_a_peer() {
    let mut harness = new_harness(1, DegradedPolicy::Accept);
    assert_eq!(harness.sees("a"), Serving::No);
    assert_eq!(harness.after(60_000), Serving::No);
    harness.joining = "b";
    assert_eq!(harness.after(1), Serving::Full);
}

#[test]
fn a_node_without_seeds_is_standalone_until_it_had_a_peer() {
    let mut harness = new_harness(2, DegradedPolicy::Refuse);
    harness.has_seeds = false;
    assert_eq!(harness.sees("a"), Serving::Standalone);
    assert_eq!(harness.sees("ab"), Serving::Full);
    assert_eq!(harness.sees("a"), Serving::No);
    assert_eq!(harness.after(600_000), Serving::No);
}

#[test]
fn a_node_without_seeds_continues_alone_even_if_a_peer_was_linked_from_the_start() {
    for first_views in [&["a"][..], &["", "a"], &["ab"]] {
        let mut harness = new_harness(3, DegradedPolicy::Half);
        harness.has_seeds = false;
        for names in first_views {
            harness.sees(names);
        }
        harness.receives_leave_of("b");
        assert_eq!(harness.sees("a"), Serving::Degraded, "{first_views:?}");
    }
}

#[test]
fn a_new_node_continues_alone_only_if_a_leaving_node_hands_over_to_it() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.joining = "c";
    harness.sees("a");
    assert_eq!(harness.after(DEGRADED_AFTER_MS), Serving::No);
    harness.receives_leave_of("b");
    assert_eq!(harness.after(0), Serving::Degraded);
}

#[test]
fn a_node_that_joins_counts_the_members_of_its_peers_in_place_of_those_on_its_disk() {
    for stored in ["", "axy"] {
        let mut harness = new_harness(2, DegradedPolicy::Half);
        harness.restores(stored);
        harness.gossip.missing = sorted("defg".chars().map(|name| NameHash::of(&id(name).name)));
        harness.joining = "a";
        harness.sees("bc");

        harness.joining = "";
        harness.sees("abc");
        harness.after(600_000);
        assert_eq!(harness.stable(), "abcdefg");
        assert!(harness.verdict.is_minority && harness.verdict.unseen.is_empty());
    }
}

#[test]
fn a_node_that_is_cut_off_while_it_joins_counts_all_that_it_has_seen() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.joining = "a";
    harness.sees("bcd");
    harness.sees("b");

    assert_eq!(harness.is_left_alone(), Serving::No);
    assert_eq!(harness.stable(), "abcd");
}

#[test]
fn an_empty_view_serves_nothing() {
    let mut harness = new_harness(1, DegradedPolicy::Accept);
    harness.has_seeds = false;
    assert_eq!(harness.sees(""), Serving::No);
}

#[test]
fn half_of_the_stable_membership_serves_after_three_seconds() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("ab");
    assert_eq!(harness.sees("a"), Serving::No);
    assert_eq!(harness.after(DEGRADED_AFTER_MS - 1), Serving::No);
    assert_eq!(harness.after(1), Serving::Degraded);
    assert_eq!(harness.sees("ab"), Serving::Full);
    assert_eq!(harness.sees("a"), Serving::No, "the three-second timer restarts");
}

#[test]
fn less_than_half_never_serves() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("abc");
    assert_eq!(harness.sees("a"), Serving::No);
    assert_eq!(harness.after(600_000), Serving::No);
    assert_eq!(harness.stable(), "abc", "an under-replicated view changes nothing");
}

#[test]
fn refuse_refuses_and_accept_accepts() {
    let mut refusing = new_harness(2, DegradedPolicy::Refuse);
    refusing.stabilizes_with("ab");
    refusing.sees("a");
    assert_eq!(refusing.after(600_000), Serving::No);

    let mut accepting = new_harness(2, DegradedPolicy::Accept);
    accepting.stabilizes_with("abcde");
    assert_eq!(accepting.sees("a"), Serving::No);
    assert_eq!(accepting.after(DEGRADED_AFTER_MS), Serving::Degraded);
}

#[test]
fn a_missing_member_is_removed_after_ten_unchanged_seconds() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.sees("abc");
    harness.sees("ab");
    harness.after(STABLE_AFTER_MS - 1);
    assert_eq!(harness.stable(), "abc");
    harness.after(1);
    assert_eq!(harness.stable(), "ab");
}

#[test]
fn the_stable_membership_shrinks_only_to_a_view_with_half_of_it() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("abcde");
    harness.sees("ab");
    harness.after(60_000);
    assert_eq!(harness.stable(), "abcde");
    harness.stabilizes_with("abc");
    harness.sees("abcx");
    assert_eq!(harness.stable(), "abcx", "a new node counts at once");
}

#[test]
fn a_new_node_takes_the_place_of_a_missing_member() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("abc");
    for view in ["ac", "acd", "ad", "ade", "ae", "aef", "af", "afg"] {
        harness.sees(view);
        assert_eq!(harness.stable().len(), 3, "with {view}");
    }
    assert_eq!(harness.stable(), "afg");

    harness.sees("abfg");
    assert_eq!(harness.stable(), "abfg", "a replaced member may return");
}

#[test]
fn a_node_that_restarts_in_a_minority_replaces_no_missing_member() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("abcde");
    harness.sees("ab");
    harness.receives_leave_of("b");
    harness.sees("a");
    harness.leaving.clear();
    harness.sees("a");

    harness.sees("ab");
    assert_eq!(harness.stable(), "abcde");
}

#[test]
fn a_node_that_joins_replaces_a_missing_member_unless_its_peers_count_it_already() {
    for size in [4, 5] {
        let mut harness = new_harness(2, DegradedPolicy::Half);
        harness.gossip.missing = sorted("de".chars().map(|name| NameHash::of(&id(name).name)));
        harness.gossip.size = Some(size);
        harness.joining = "a";
        harness.sees("bc");

        harness.joining = "";
        harness.sees("abc");
        assert_eq!(harness.stable().len(), usize::from(size));
    }
}

#[test]
fn an_announced_leave_shrinks_the_stable_membership_immediately() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("abc");
    harness.receives_leave_of("c");
    harness.after(0);
    assert_eq!(harness.stable(), "ab");
}

#[test]
fn an_announced_leave_to_one_node_needs_no_waiting() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("ab");
    harness.receives_leave_of("b");
    assert_eq!(harness.sees("a"), Serving::Degraded);
}

#[test]
fn a_new_node_serves_immediately_when_its_only_peer_leaves() {
    let mut graceful = new_harness(2, DegradedPolicy::Half);
    graceful.sees("ab");
    graceful.receives_leave_of("b");
    assert_eq!(graceful.sees("a"), Serving::Degraded);

    let mut crashed = new_harness(2, DegradedPolicy::Half);
    crashed.sees("ab");
    assert_eq!(crashed.sees("a"), Serving::No, "b announced no leave");
    assert_eq!(crashed.after(DEGRADED_AFTER_MS), Serving::Degraded, "however young the cluster is");
}

#[test]
fn a_crash_during_a_leave_is_waited_for() {
    let mut harness = new_harness(3, DegradedPolicy::Half);
    harness.stabilizes_with("abc");
    harness.receives_leave_of("b");
    assert_eq!(harness.sees("a"), Serving::No, "c is missing and announced no leave");
    assert_eq!(harness.after(DEGRADED_AFTER_MS), Serving::Degraded);
}

#[test]
fn a_node_with_a_restored_membership_decides_as_if_it_had_never_stopped() {
    let restored = |names: &str, has_seeds: bool| {
        let mut harness = new_harness(2, DegradedPolicy::Half);
        harness.has_seeds = has_seeds;
        harness.restores(names);
        harness
    };
    for has_seeds in [true, false] {
        let mut half = restored("ab", has_seeds);
        assert_eq!(half.sees("a"), Serving::No);
        assert_eq!(half.after(DEGRADED_AFTER_MS), Serving::Degraded);
        let mut third = restored("abc", has_seeds);
        assert_eq!(third.sees("a"), Serving::No);
        assert_eq!(third.after(600_000), Serving::No);
    }
    assert_eq!(restored("a", false).sees("a"), Serving::Standalone);
}

#[test]
fn a_side_that_would_refuse_while_running_does_not_start() {
    use DegradedPolicy::{Accept, Half, Refuse};
    for (degraded, starting, stored, is_blocked) in [
        (Half, "a", "abc", true),
        (Half, "ab", "abcde", false),
        (Half, "a", "ab", false),
        (Half, "ax", "abc", false),
        (Refuse, "a", "ab", true),
        (Refuse, "a", "a", false),
        (Accept, "a", "abc", false),
    ] {
        let mut harness = new_harness(2, degraded);
        harness.restores(stored);
        harness.joining = starting;
        harness.after(0);
        assert_eq!(harness.verdict.is_blocked, is_blocked, "{degraded:?}: {starting} of {stored}");
    }
}

#[test]
fn a_stalled_node_stops_serving_and_restarts_its_timers() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("ab");
    harness.stalled = true;
    assert_eq!(harness.after(1), Serving::No);
    assert_eq!(harness.sees("a"), Serving::No);
    harness.after(10_000);
    harness.stalled = false;
    assert_eq!(harness.after(1), Serving::No);
    assert_eq!(harness.after(DEGRADED_AFTER_MS), Serving::Degraded);
    assert_eq!(harness.sees("ab"), Serving::Full);
}

#[test]
fn a_node_that_stalls_again_and_again_still_continues_without_a_dead_member() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("ab");
    assert_eq!(harness.sees("a"), Serving::No);

    harness.stalled = true;
    assert_eq!(harness.after(DEGRADED_AFTER_MS), Serving::No);
    harness.stalled = false;
    assert_eq!(harness.after(1), Serving::Degraded);
}

#[test]
fn a_higher_replication_factor_needs_more_nodes_from_then_on() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("abc");
    harness.receives_leave_of("c");
    assert_eq!(harness.sees("ab"), Serving::Full);
    harness.copies = 3;
    assert_eq!(harness.after(0), Serving::Degraded, "the only missing node left gracefully");
    harness.leaving.clear();
    assert_eq!(harness.sees("abc"), Serving::Full);
    assert_eq!(harness.sees("ab"), Serving::No, "c failed");
    harness.copies = 2;
    assert_eq!(harness.after(0), Serving::Full);
}

#[test]
fn a_renamed_node_takes_the_place_of_its_former_name() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.restores("ab");
    harness.gossip.former_name = Some(NameHash::of(&id('b').name));
    harness.sees("ax");
    assert_eq!(harness.stable(), "ax");
    assert!(harness.verdict.unseen.is_empty());
}

/// A node that has observed the last of these nodes leave.
fn after_a_leave(names: &str) -> Harness {
    let (mut harness, (rest, leaver)) =
        (new_harness(2, DegradedPolicy::Half), names.split_at(names.len() - 1));
    harness.stabilizes_with(names);
    harness.receives_leave_of(leaver);
    harness.sees(rest);
    harness.leaving.clear();
    harness
}

#[test]
fn a_node_that_has_restarted_counts_at_once() {
    let mut harness = after_a_leave("abc");
    harness.sees("abc");
    harness.sees("ab");
    assert_eq!(harness.is_left_alone(), Serving::No, "b and c may still be serving");
    assert_eq!(harness.after(600_000), Serving::No);

    let mut pair = after_a_leave("ab");
    pair.sees("ab");
    assert_eq!(pair.is_left_alone(), Serving::Degraded, "a cluster of two survives one failure");
}

#[test]
fn a_joining_node_counts_until_the_view_is_stable_without_it() {
    for (missing_ms, expected) in [(100, Serving::No), (STABLE_AFTER_MS, Serving::Degraded)] {
        let mut harness = new_harness(2, DegradedPolicy::Half);
        harness.stabilizes_with("ab");
        harness.joining = "c";
        harness.after(100);
        harness.joining = "";
        harness.after(0);
        harness.after(missing_ms);
        assert_eq!(harness.is_left_alone(), expected, "c is missing for {missing_ms} ms");
    }
}

#[test]
fn nodes_that_fail_to_join_do_not_make_a_cluster_a_minority() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("ab");
    harness.joining = "xyz";
    harness.after(100);

    harness.joining = "";
    harness.stabilizes_with("ab");
    assert_eq!(harness.is_left_alone(), Serving::Degraded);
}

#[test]
fn a_degraded_node_keeps_serving_while_another_one_joins() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("ab");
    harness.is_left_alone();
    harness.joining = "c";
    assert_eq!(harness.after(100), Serving::Degraded);
}
