//! Tests of when a node may serve: each rule, and when it stops applying.
use super::*;
use orbweb_protocol::ids::{Incarnation, NodeId};

/// A gate and its inputs. Each method changes one input.
struct Harness {
    gate: ServingGate,
    copies: u8,
    now: Millis,
    view: View,
    joining: Vec<Member>,
    has_seeds: bool,
    has_link: bool,
    stalled: bool,
    fully_replicated: bool,
    has_majority: Option<bool>,
    leaving: Vec<NodeName>,
}

fn new_harness(copies: u8, degraded: DegradedPolicy) -> Harness {
    Harness {
        gate: ServingGate::new(degraded),
        copies,
        now: Millis(1_000),
        view: View::default(),
        joining: Vec::new(),
        has_seeds: true,
        has_link: false,
        stalled: false,
        fully_replicated: true,
        has_majority: None,
        leaving: Vec::new(),
    }
}

/// Nodes with single-letter names.
fn members(names: &str) -> Vec<Member> {
    let id = |name: char| NodeId {
        name: name.to_string().parse().unwrap(),
        incarnation: Incarnation(1),
    };
    names.chars().map(|name| Member { id: id(name), weight: 1 }).collect()
}

impl Harness {
    /// Observes these nodes, one letter each, and a link if one of them is a peer.
    fn sees(&mut self, names: &str) -> Serving {
        self.view = View::new(members(names));
        self.has_link = names.len() > 1;
        self.after(0)
    }

    fn after(&mut self, ms: u64) -> Serving {
        self.now = self.now + ms;
        let observation = Observation {
            copies: self.copies,
            view: &self.view,
            joining: &self.joining,
            has_seeds: self.has_seeds,
            has_link: self.has_link,
            stalled: self.stalled,
            fully_replicated: self.fully_replicated,
            has_majority: self.has_majority,
            leaving: &self.leaving,
        };
        self.gate.observe(self.now, observation)
    }

    /// Observes these nodes until they are the stable membership.
    fn stabilizes_with(&mut self, names: &str) {
        self.sees(names);
        self.after(STABLE_AFTER_MS);
        assert_eq!(self.stable(), names);
    }

    fn receives_leave_of(&mut self, name: &str) {
        self.leaving.push(name.parse().unwrap());
    }

    /// Observes only `a`, for long enough to serve in degraded mode.
    fn is_left_alone(&mut self) -> Serving {
        self.joining.clear();
        self.sees("a");
        self.after(DEGRADED_AFTER_MS)
    }

    fn stable(&self) -> String {
        self.gate.stable().map(NodeName::as_str).collect()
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
fn a_node_with_seeds_waits_for_a_link() {
    let mut harness = new_harness(1, DegradedPolicy::Accept);
    assert_eq!(harness.sees("a"), Serving::No);
    assert_eq!(harness.after(60_000), Serving::No);
    harness.has_link = true;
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
        (harness.has_seeds, harness.has_link) = (false, true);
        for names in first_views {
            harness.view = View::new(members(names));
            harness.after(0);
        }
        harness.receives_leave_of("b");
        assert_eq!(harness.sees("a"), Serving::Degraded, "{first_views:?}");
    }
}

#[test]
fn a_new_node_continues_alone_only_if_a_leaving_node_hands_over_to_it() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.has_link = true;
    harness.view = View::new(members("a"));
    harness.after(0);
    assert_eq!(harness.after(DEGRADED_AFTER_MS), Serving::No);
    harness.receives_leave_of("b");
    assert_eq!(harness.after(0), Serving::Degraded);
}

#[test]
fn a_node_without_saved_state_takes_its_first_full_view_as_stable() {
    for (has_seeds, saved, stable) in [(false, "", "ab"), (true, "", "ab"), (false, "acd", "acd")] {
        let mut harness = new_harness(2, DegradedPolicy::Half);
        harness.has_seeds = has_seeds;
        harness.gate.restore(members(saved).into_iter().map(|member| member.id.name).collect());
        harness.sees("ab");
        harness.sees("abe");
        assert_eq!(harness.stable(), stable);
    }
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
fn a_view_becomes_stable_after_ten_unchanged_seconds_if_fully_replicated() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.sees("ab");
    harness.sees("abd");
    harness.after(STABLE_AFTER_MS - 1);
    assert_eq!(harness.stable(), "ab");
    harness.sees("abc");
    harness.fully_replicated = false;
    harness.after(STABLE_AFTER_MS);
    assert_eq!(harness.stable(), "ab");
    harness.fully_replicated = true;
    harness.after(0);
    assert_eq!(harness.stable(), "abc");
}

#[test]
fn the_stable_membership_shrinks_only_to_a_view_with_half_of_it() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("abcde");
    harness.sees("ab");
    harness.after(60_000);
    assert_eq!(harness.stable(), "abcde");
    harness.stabilizes_with("abc");
    harness.sees("cxyz");
    harness.after(60_000);
    assert_eq!(harness.stable(), "abcxyz", "unknown nodes are added to it");
}

#[test]
fn an_announced_leave_shrinks_the_stable_membership_immediately() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("abc");
    harness.receives_leave_of("c");
    harness.after(0);
    assert_eq!(harness.stable(), "ab");
    harness.after(60_000);
    assert_eq!(harness.stable(), "ab", "although c is still in the view");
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
        let name = |name: char| name.to_string().parse().unwrap();
        harness.gate.restore(names.chars().map(name).collect());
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
fn a_minority_does_not_serve_however_many_nodes_it_has() {
    let mut harness = new_harness(2, DegradedPolicy::Accept);
    harness.stabilizes_with("abcdefg");
    harness.has_majority = Some(false);
    assert_eq!(harness.sees("abc"), Serving::No);
    assert_eq!(harness.after(600_000), Serving::No);
    assert_eq!(harness.stable(), "abcdefg");
    harness.has_majority = Some(true);
    assert_eq!(harness.after(1), Serving::Full);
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
fn a_restarted_node_is_the_same_to_the_stable_membership() {
    let mut harness = new_harness(3, DegradedPolicy::Half);
    harness.stabilizes_with("abcd");
    harness.view = View::new(harness.view.members().iter().take(2).cloned().map(|mut member| {
        member.id.incarnation = Incarnation(9);
        member
    }));
    assert_eq!(harness.after(0), Serving::No);
    assert_eq!(harness.after(DEGRADED_AFTER_MS), Serving::Degraded);
}

/// A gate that has observed the last of these nodes leave.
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
        harness.joining = members("c");
        harness.after(100);
        harness.joining.clear();
        harness.after(missing_ms);
        assert_eq!(harness.is_left_alone(), expected, "c is missing for {missing_ms} ms");
    }
}

#[test]
fn a_degraded_node_keeps_serving_while_another_one_joins() {
    let mut harness = new_harness(2, DegradedPolicy::Half);
    harness.stabilizes_with("ab");
    harness.is_left_alone();
    harness.joining = members("c");
    assert_eq!(harness.after(100), Serving::Degraded);
}
