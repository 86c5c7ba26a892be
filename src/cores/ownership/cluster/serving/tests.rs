//! When a node may serve: each rule, and what ends it.
use super::*;
use crate::protocol::ids::{Incarnation, NodeId};

/// A gate and what it is shown; each verb changes one thing.
struct Watch {
    gate: ServingGate,
    copies: u8,
    now: Millis,
    view: View,
    joining: Vec<Member>,
    seeded: bool,
    linked: bool,
    stalled: bool,
    repaired: bool,
    majority: bool,
    leaving: Vec<NodeName>,
}

fn watch(copies: u8, degraded: Degraded) -> Watch {
    Watch {
        gate: ServingGate::new(degraded),
        copies,
        now: Millis(1_000),
        view: View::default(),
        joining: Vec::new(),
        seeded: true,
        linked: false,
        stalled: false,
        repaired: true,
        majority: true,
        leaving: Vec::new(),
    }
}

/// Nodes whose names are one letter each.
fn members(names: &str) -> Vec<Member> {
    let id = |name: char| NodeId {
        name: name.to_string().parse().unwrap(),
        incarnation: Incarnation(1),
    };
    names.chars().map(|name| Member { id: id(name), weight: 1 }).collect()
}

impl Watch {
    /// Sees these nodes, one letter each, and a link to a peer if there is one.
    fn sees(&mut self, names: &str) -> Serving {
        self.view = View::new(members(names));
        self.linked = names.len() > 1;
        self.after(0)
    }

    fn after(&mut self, ms: u64) -> Serving {
        self.now = self.now + ms;
        let sight = Sight {
            copies: self.copies,
            view: &self.view,
            joining: &self.joining,
            seeded: self.seeded,
            linked: self.linked,
            stalled: self.stalled,
            repaired: self.repaired,
            majority: self.majority,
            leaving: &self.leaving,
        };
        self.gate.observe(self.now, sight)
    }

    /// Sees these nodes until they are the stable membership.
    fn settles_with(&mut self, names: &str) {
        self.sees(names);
        self.after(STABLE_AFTER_MS);
        assert_eq!(self.stable(), names);
    }

    fn hears_leave_of(&mut self, name: &str) {
        self.leaving.push(name.parse().unwrap());
    }

    /// Sees `a` alone for long enough to serve degraded.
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
    let mut watch = watch(2, Degraded::Refuse);
    assert_eq!(watch.sees("ab"), Serving::Full);
    assert_eq!(watch.sees("abc"), Serving::Full);
    assert!(Serving::Full.allowed() && !Serving::No.allowed());
}

#[test]
fn a_node_with_seeds_waits_for_a_link() {
    let mut watch = watch(1, Degraded::Accept);
    assert_eq!(watch.sees("a"), Serving::No);
    assert_eq!(watch.after(60_000), Serving::No);
    watch.linked = true;
    assert_eq!(watch.after(1), Serving::Full);
}

#[test]
fn a_node_without_seeds_is_standalone_until_it_had_a_peer() {
    let mut watch = watch(2, Degraded::Refuse);
    watch.seeded = false;
    assert_eq!(watch.sees("a"), Serving::Standalone);
    assert_eq!(watch.sees("ab"), Serving::Full);
    assert_eq!(watch.sees("a"), Serving::No);
    assert_eq!(watch.after(600_000), Serving::No);
}

#[test]
fn an_empty_view_serves_nothing() {
    let mut watch = watch(1, Degraded::Accept);
    watch.seeded = false;
    assert_eq!(watch.sees(""), Serving::No);
}

#[test]
fn half_of_the_stable_membership_serves_after_three_seconds() {
    let mut watch = watch(2, Degraded::Half);
    watch.settles_with("ab");
    assert_eq!(watch.sees("a"), Serving::No);
    assert_eq!(watch.after(DEGRADED_AFTER_MS - 1), Serving::No);
    assert_eq!(watch.after(1), Serving::Degraded);
    assert_eq!(watch.sees("ab"), Serving::Full);
    assert_eq!(watch.sees("a"), Serving::No, "the three seconds begin anew");
}

#[test]
fn less_than_half_never_serves() {
    let mut watch = watch(2, Degraded::Half);
    watch.settles_with("abc");
    assert_eq!(watch.sees("a"), Serving::No);
    assert_eq!(watch.after(600_000), Serving::No);
    assert_eq!(watch.stable(), "abc", "a view that isn't repaired changes nothing");
}

#[test]
fn refuse_refuses_and_accept_accepts() {
    let mut refusing = watch(2, Degraded::Refuse);
    refusing.settles_with("ab");
    refusing.sees("a");
    assert_eq!(refusing.after(600_000), Serving::No);

    let mut accepting = watch(2, Degraded::Accept);
    accepting.settles_with("abcde");
    assert_eq!(accepting.sees("a"), Serving::No);
    assert_eq!(accepting.after(DEGRADED_AFTER_MS), Serving::Degraded);
}

#[test]
fn stable_is_what_was_unchanged_for_ten_seconds_and_repaired() {
    let mut watch = watch(2, Degraded::Half);
    watch.sees("ab");
    watch.after(STABLE_AFTER_MS - 1);
    assert_eq!(watch.stable(), "");
    watch.sees("abc");
    watch.repaired = false;
    watch.after(STABLE_AFTER_MS);
    assert_eq!(watch.stable(), "");
    watch.repaired = true;
    watch.after(0);
    assert_eq!(watch.stable(), "abc");
}

#[test]
fn stable_shrinks_only_to_a_view_that_held_half_of_it() {
    let mut watch = watch(2, Degraded::Half);
    watch.settles_with("abcde");
    watch.sees("ab");
    watch.after(60_000);
    assert_eq!(watch.stable(), "abcde");
    watch.settles_with("abc");
    watch.sees("cxyz");
    watch.after(60_000);
    assert_eq!(watch.stable(), "abcxyz", "strangers add to it");
}

#[test]
fn an_announced_leave_shrinks_stable_at_once() {
    let mut watch = watch(2, Degraded::Half);
    watch.settles_with("abc");
    watch.hears_leave_of("c");
    watch.after(0);
    assert_eq!(watch.stable(), "ab");
    watch.after(60_000);
    assert_eq!(watch.stable(), "ab", "though the view still holds it");
}

#[test]
fn an_announced_leave_to_one_node_needs_no_waiting() {
    let mut watch = watch(2, Degraded::Half);
    watch.settles_with("ab");
    watch.hears_leave_of("b");
    assert_eq!(watch.sees("a"), Serving::Degraded);
}

#[test]
fn a_young_node_serves_at_once_when_the_only_other_one_leaves() {
    let mut young = watch(2, Degraded::Half);
    young.sees("ab");
    young.hears_leave_of("b");
    assert_eq!(young.sees("a"), Serving::Degraded);

    let mut bereft = watch(2, Degraded::Half);
    bereft.sees("ab");
    assert_eq!(bereft.sees("a"), Serving::No, "b said nothing");
    assert_eq!(bereft.after(60_000), Serving::No, "and a knows of no stable membership");
}

#[test]
fn a_crash_during_a_leave_is_waited_for() {
    let mut watch = watch(3, Degraded::Half);
    watch.settles_with("abc");
    watch.hears_leave_of("b");
    assert_eq!(watch.sees("a"), Serving::No, "c is missing and said nothing");
    assert_eq!(watch.after(DEGRADED_AFTER_MS), Serving::Degraded);
}

#[test]
fn a_node_that_remembers_the_cluster_judges_as_if_it_had_never_stopped() {
    let remembers = |names: &str, seeded: bool| {
        let mut watch = watch(2, Degraded::Half);
        watch.seeded = seeded;
        let name = |name: char| name.to_string().parse().unwrap();
        watch.gate.remember(names.chars().map(name).collect());
        watch
    };
    for seeded in [true, false] {
        let mut half = remembers("ab", seeded);
        assert_eq!(half.sees("a"), Serving::No);
        assert_eq!(half.after(DEGRADED_AFTER_MS), Serving::Degraded);
        let mut third = remembers("abc", seeded);
        assert_eq!(third.sees("a"), Serving::No);
        assert_eq!(third.after(600_000), Serving::No);
    }
    assert_eq!(remembers("a", false).sees("a"), Serving::Standalone);
}

#[test]
fn a_smaller_part_serves_nothing_however_many_nodes_it_has() {
    let mut watch = watch(2, Degraded::Accept);
    watch.settles_with("abcdefg");
    watch.majority = false;
    assert_eq!(watch.sees("abc"), Serving::No);
    assert_eq!(watch.after(600_000), Serving::No);
    assert_eq!(watch.stable(), "abcdefg");
    watch.majority = true;
    assert_eq!(watch.after(1), Serving::Full);
}

#[test]
fn a_stalled_node_holds_and_starts_to_count_anew() {
    let mut watch = watch(2, Degraded::Half);
    watch.settles_with("ab");
    watch.stalled = true;
    assert_eq!(watch.after(1), Serving::No);
    assert_eq!(watch.sees("a"), Serving::No);
    watch.after(10_000);
    watch.stalled = false;
    assert_eq!(watch.after(1), Serving::No);
    assert_eq!(watch.after(DEGRADED_AFTER_MS), Serving::Degraded);
    assert_eq!(watch.sees("ab"), Serving::Full);
}

#[test]
fn a_greater_number_of_copies_needs_more_nodes_from_then_on() {
    let mut watch = watch(2, Degraded::Half);
    watch.settles_with("abc");
    watch.hears_leave_of("c");
    assert_eq!(watch.sees("ab"), Serving::Full);
    watch.copies = 3;
    assert_eq!(watch.after(0), Serving::Degraded, "only the node is missing that has left");
    watch.leaving.clear();
    assert_eq!(watch.sees("abc"), Serving::Full);
    assert_eq!(watch.sees("ab"), Serving::No, "c vanished");
    watch.copies = 2;
    assert_eq!(watch.after(0), Serving::Full);
}

#[test]
fn a_restarted_node_is_the_same_to_the_stable_membership() {
    let mut watch = watch(3, Degraded::Half);
    watch.settles_with("abcd");
    watch.view = View::new(watch.view.members().iter().take(2).cloned().map(|mut member| {
        member.id.incarnation = Incarnation(9);
        member
    }));
    assert_eq!(watch.after(0), Serving::No);
    assert_eq!(watch.after(DEGRADED_AFTER_MS), Serving::Degraded);
}

/// A gate that has seen the last of these nodes leave.
fn after_a_leave(names: &str) -> Watch {
    let (mut watch, (rest, leaver)) = (watch(2, Degraded::Half), names.split_at(names.len() - 1));
    watch.settles_with(names);
    watch.hears_leave_of(leaver);
    watch.sees(rest);
    watch.leaving.clear();
    watch
}

#[test]
fn a_node_that_has_restarted_counts_at_once() {
    let mut watch = after_a_leave("abc");
    watch.sees("abc");
    watch.sees("ab");
    assert_eq!(watch.is_left_alone(), Serving::No, "b and c go on");
    assert_eq!(watch.after(600_000), Serving::No);

    let mut pair = after_a_leave("ab");
    pair.sees("ab");
    assert_eq!(pair.is_left_alone(), Serving::Degraded, "a cluster of two survives a death");
}

#[test]
fn a_node_that_joins_counts_until_the_others_have_gone_on_without_it() {
    for (missing_ms, expected) in [(100, Serving::No), (STABLE_AFTER_MS, Serving::Degraded)] {
        let mut watch = watch(2, Degraded::Half);
        watch.settles_with("ab");
        watch.joining = members("c");
        watch.after(100);
        watch.joining.clear();
        watch.after(missing_ms);
        assert_eq!(watch.is_left_alone(), expected, "c is missing for {missing_ms} ms");
    }
}

#[test]
fn a_degraded_node_goes_on_while_another_one_joins() {
    let mut watch = watch(2, Degraded::Half);
    watch.settles_with("ab");
    watch.is_left_alone();
    watch.joining = members("c");
    assert_eq!(watch.after(100), Serving::Degraded);
}
