//! Tests of which nodes are eligible. All nodes derive the same view from the same gossip.
use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

fn member(node: usize) -> Member {
    let name = format!("n{node:02}").parse().unwrap();
    Member { id: NodeId { name, incarnation: Incarnation(node as u128) }, weight: 1 }
}

/// Builds `nodes` members. `linked(a, b)` returns whether `a` lists `b`.
fn candidates(nodes: usize, linked: impl Fn(usize, usize) -> bool) -> Vec<Candidate> {
    let candidate = |a: usize| {
        let listed = (0..nodes).filter(|&b| b != a && linked(a, b));
        let mut links: Vec<NameHash> = listed.map(|b| NameHash::of(&member(b).id.name)).collect();
        links.sort();
        Candidate { member: member(a), links: Links::Only(links), distrusted: vec![] }
    };
    (0..nodes).map(candidate).collect()
}

/// The same candidates, but those with the given indexes gossip their missing links instead.
fn with_missing_link_lists(candidates: &[Candidate], newer: &BTreeSet<usize>) -> Vec<Candidate> {
    let names = candidates.iter().map(|other| NameHash::of(&other.member.id.name));
    let mut all: Vec<NameHash> = names.collect();
    all.sort();
    let convert = |(index, one): (usize, &Candidate)| {
        let own = NameHash::of(&one.member.id.name);
        let missing = |name: &NameHash| *name != own && !one.links.reaches(*name);
        let links = Links::AllExcept(all.iter().copied().filter(missing).collect());
        let links = if newer.contains(&index) { links } else { one.links.clone() };
        Candidate { links, ..one.clone() }
    };
    candidates.iter().enumerate().map(convert).collect()
}

fn numbers(view: &View) -> Vec<u128> {
    view.members().iter().map(|m| m.id.incarnation.0).collect()
}

#[test]
fn linked_members_are_all_eligible() {
    assert_eq!(numbers(&View::eligible(&candidates(4, |_, _| true))), [0, 1, 2, 3]);
}

#[test]
fn a_node_that_cannot_receive_drops_out() {
    assert_eq!(numbers(&View::eligible(&candidates(4, |a, _| a != 2))), [0, 1, 3]);
}

#[test]
fn a_node_that_cannot_send_drops_out() {
    assert_eq!(numbers(&View::eligible(&candidates(4, |_, b| b != 2))), [0, 1, 3]);
}

#[test]
fn one_broken_link_excludes_no_node() {
    let broken = |a, b| !matches!((a, b), (0, 1) | (1, 0));
    assert_eq!(numbers(&View::eligible(&candidates(3, broken))), [0, 1, 2]);
}

#[test]
fn a_node_disconnected_from_most_others_drops_out() {
    // Node 0 keeps only one of its four links, the one to node 1.
    let broken = |a: usize, b: usize| a.min(b) != 0 || a.max(b) == 1;
    assert_eq!(numbers(&View::eligible(&candidates(5, broken))), [1, 2, 3, 4]);
}

#[test]
fn if_nobody_qualifies_all_are_eligible() {
    let candidates = candidates(3, |_, _| false);
    assert!(View::qualified(&candidates).is_empty());
    assert_eq!(numbers(&View::eligible(&candidates)), [0, 1, 2]);
}

#[test]
fn a_view_may_have_zero_or_one_members() {
    assert!(View::eligible(&[]).is_empty());
    assert_eq!(numbers(&View::eligible(&candidates(1, |_, _| false))), [0]);
}

proptest! {
    #[test]
    fn lists_of_links_and_of_missing_links_give_the_same_view(
        broken in proptest::collection::btree_set((0..9_usize, 0..9_usize), 0..60),
        newer in proptest::collection::btree_set(0..9_usize, 0..10),
    ) {
        let listed = candidates(9, |a, b| !broken.contains(&(a, b)));
        prop_assert_eq!(View::eligible(&with_missing_link_lists(&listed, &newer)), View::eligible(&listed));
    }

    #[test]
    fn equal_gossip_gives_equal_views(
        broken in proptest::collection::btree_set((0..9_usize, 0..9_usize), 0..60),
        order in Just((0..9_usize).collect::<Vec<_>>()).prop_shuffle(),
    ) {
        let sorted = candidates(9, |a, b| !broken.contains(&(a, b)));
        let shuffled: Vec<Candidate> = order.into_iter().map(|i| sorted[i].clone()).collect();
        let (one, other) = (View::eligible(&sorted), View::eligible(&shuffled));
        prop_assert_eq!(one.hash(), other.hash());
        prop_assert_eq!(one, other);
    }

    #[test]
    fn a_node_with_one_way_links_is_never_eligible_among_linked_ones(nodes in 3..30_usize, bad: prop::sample::Index, cannot_receive: bool) {
        let bad = bad.index(nodes);
        let view = View::eligible(&candidates(nodes, |a, b| if cannot_receive { a != bad } else { b != bad }));
        prop_assert_eq!(view.len(), nodes - 1);
        prop_assert!(!view.contains(Incarnation(bad as u128)));
    }
}
