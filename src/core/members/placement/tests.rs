//! Tests of placements: balance, slot movement, and the golden fixture.
#[path = "../../../../tests/bench/name_sets.rs"]
mod name_sets;

use std::fmt::Write as _;

use proptest::prelude::*;
use xxhash_rust::xxh3::xxh3_64;

use super::*;
use crate::view::Member;
use orbweb_primitives::ids::{NodeId, SLOTS_DEFAULT};

const GOLDEN: &str = include_str!("../../../../tests/fixtures/placement.txt");

fn member(name: &str, incarnation: u128, weight: u16) -> Member {
    let name = name.parse().unwrap();
    Member { id: NodeId { name, incarnation: Incarnation(incarnation) }, weight }
}

fn cluster(nodes: usize) -> View {
    View::new((0..nodes).map(|node| member(&format!("orbweb-{node}"), node as u128 + 1, 1)))
}

fn names(view: &View, nodes: impl Iterator<Item = Incarnation>) -> Vec<&str> {
    let name = |node| view.members().iter().find(|m| m.id.incarnation == node).unwrap();
    nodes.map(|node| name(node).id.name.as_str()).collect()
}

/// Some human-readable rows, and the hash of the whole table for rings of several sizes.
fn golden() -> String {
    let mut text = String::from("# slot: owner and followers, of 64 slots; b has weight 2\n");
    let weighted = [("a", 1), ("b", 2), ("c", 1), ("d", 1), ("e", 1)].into_iter().zip(1..);
    let view = View::new(weighted.map(|((name, weight), number)| member(name, number, weight)));
    let placement = Placement::compute(&view, 64);
    for slot in (0..64).map(Slot) {
        writeln!(text, "{}: {}", slot.0, names(&view, placement.preference_list(slot)).join(" "))
            .unwrap();
    }
    text += "# nodes orbweb-0 …, 16384 slots: xxh3 of all rows\n";
    for nodes in [1, 3, 10, 100] {
        let view = cluster(nodes);
        let placement = Placement::compute(&view, SLOTS_DEFAULT);
        let row = |slot| names(&view, placement.preference_list(slot)).join(" ");
        let rows: Vec<String> = (0..SLOTS_DEFAULT).map(Slot).map(row).collect();
        writeln!(text, "{nodes} nodes: {:016x}", xxh3_64(rows.join("\n").as_bytes())).unwrap();
    }
    text
}

#[test]
fn every_machine_computes_the_golden_placement() {
    let computed = golden();
    assert_eq!(computed, GOLDEN, "computed:\n{computed}");
}

#[test]
fn an_empty_view_owns_nothing() {
    let placement = Placement::compute(&View::default(), 16);
    assert_eq!(placement.slots(), 16);
    assert_eq!(placement.preferred_owner(Slot(3)), None);
    assert_eq!(Placement::default().preferred_owner(Slot(0)), None);
}

#[test]
fn a_node_alone_owns_everything() {
    let placement = Placement::compute(&cluster(1), SLOTS_DEFAULT);
    assert_eq!(placement.slot_count_of(Incarnation(1)), usize::from(SLOTS_DEFAULT));
    assert_eq!(placement.preference_list(Slot(0)).count(), 1);
}

#[test]
fn the_preference_list_has_a_fixed_maximum_length() {
    let placement = Placement::compute(&cluster(9), 64);
    assert!(
        (0..64).all(|slot| placement.preference_list(Slot(slot)).count() == PREFERENCE_LIST_LEN)
    );
    assert_eq!(placement.preference_list(Slot(64)).count(), 0, "there is no such slot");
}

#[test]
fn a_restarted_node_gets_its_old_slots() {
    let before = Placement::compute(&cluster(3), SLOTS_DEFAULT);
    let restarted = [("orbweb-0", 1), ("orbweb-1", 102), ("orbweb-2", 3)];
    let view = View::new(restarted.map(|(name, incarnation)| member(name, incarnation, 1)));
    let after = Placement::compute(&view, SLOTS_DEFAULT);
    let old: Vec<Slot> = before.slots_of(Incarnation(2)).collect();
    assert_eq!(old, after.slots_of(Incarnation(102)).collect::<Vec<_>>());
    assert_eq!(old.len(), before.slot_count_of(Incarnation(2)));
}

#[test]
fn a_ring_is_not_reused_for_other_virtual_nodes_or_slots() {
    let ring = Ring::new(&View::new([member("a", 1, 1), member("c", 3, 1)]), 64);
    let place = |has_moved: Member, slots| {
        ring.try_placement(&View::new([member("a", 1, 1), has_moved]), &Zones::default(), slots)
    };
    assert!(place(member("c", 4, 1), 64).is_some(), "it has restarted");
    assert_eq!(place(member("b", 2, 1), 64), None);
    assert_eq!(place(member("c", 3, 2), 64), None);
    assert_eq!(place(member("c", 3, 1), 128), None);
}

#[test]
fn the_ring_is_balanced_at_every_size() {
    for nodes in [3, 10, 100] {
        let view = cluster(nodes);
        let placement = Placement::compute(&view, SLOTS_DEFAULT);
        let owned = view.members().iter().map(|m| placement.slot_count_of(m.id.incarnation));
        let mean = f64::from(SLOTS_DEFAULT) / nodes as f64;
        let max_share = owned.max().unwrap() as f64 / mean;
        assert!(max_share <= 1.35, "the busiest of {nodes} nodes has {max_share:.3} of the mean");
    }
}

/// A cluster whose names differ from those of every other set.
fn cluster_from_name_set(set: usize, nodes: usize) -> View {
    View::new((0..nodes).map(|node| member(&name_sets::name(set, node), node as u128 + 1, 1)))
}

fn median_and_worst(mut samples: Vec<f64>) -> (f64, f64) {
    samples.sort_by(f64::total_cmp);
    (samples[samples.len() / 2], samples[samples.len() - 1])
}

#[test]
fn names_of_any_kind_balance_the_ring_and_a_join_moves_its_share() {
    let all = f64::from(SLOTS_DEFAULT);
    for nodes in [3, 10, 100] {
        let (mut max_share, mut moved) = (vec![], vec![]);
        for number in 0..name_sets::SETS {
            let (view, joined) =
                (cluster_from_name_set(number, nodes), cluster_from_name_set(number, nodes + 1));
            let before = Placement::compute(&view, SLOTS_DEFAULT);
            let after = Placement::compute(&joined, SLOTS_DEFAULT);
            let owned = view.members().iter().map(|m| before.slot_count_of(m.id.incarnation)).max();
            max_share.push(owned.unwrap() as f64 * nodes as f64 / all);
            let has_moved =
                |slot: &Slot| before.preferred_owner(*slot) != after.preferred_owner(*slot);
            let moves = (0..SLOTS_DEFAULT).map(Slot).filter(has_moved).count();
            moved.push(moves as f64 * (nodes + 1) as f64 / all);
        }
        let (median, worst) = median_and_worst(max_share);
        assert!(median <= 1.25 && worst <= 1.35, "{nodes} nodes: {median:.3}, {worst:.3}");
        let (median, worst) = median_and_worst(moved);
        assert!(worst <= 1.15, "{nodes} nodes and one more: {median:.3}, {worst:.3} of the ideal");
    }
}

#[test]
fn weight_is_a_share_of_the_ring() {
    let view = View::new([member("a", 1, 1), member("b", 2, 1), member("c", 3, 2)]);
    let placement = Placement::compute(&view, SLOTS_DEFAULT);
    let share = placement.slot_count_of(Incarnation(3)) as f64 / f64::from(SLOTS_DEFAULT);
    assert!((0.43..0.57).contains(&share), "half of the weight owns {share:.3} of the slots");
}

fn views() -> impl Strategy<Value = View> {
    let member = ("[a-z0-9]{1,12}", any::<u128>(), 1..4_u16);
    proptest::collection::vec(member, 2..12).prop_map(|members| {
        View::new(members.iter().map(|(name, incarnation, weight)| {
            member_with_unique_incarnation(name, *incarnation, *weight)
        }))
    })
}

fn member_with_unique_incarnation(name: &str, incarnation: u128, weight: u16) -> Member {
    let of_name = u128::from(xxh3_64(name.as_bytes()));
    member(name, incarnation << 64 | of_name, weight)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_ring_of_a_larger_view_gives_the_same_placement(
        nodes in prop::collection::vec((1..3_u16, prop::bool::weighted(0.8)), 0..12),
        slots in 1..2_000_u16,
    ) {
        let view = |start: u128, all: bool| {
            let present = nodes.iter().zip(0..).filter(|((_, stays), _)| all || *stays);
            View::new(present.map(|((weight, _), n)| member(&format!("n{n}"), start + n, *weight)))
        };
        let (before, after) = (view(1, true), view(100, false));
        let expected = (2 * after.len() >= before.len()).then(|| Placement::compute(&after, slots));
        let reused = Ring::new(&before, slots).try_placement(&after, &Zones::default(), slots);
        prop_assert_eq!(reused, expected);
    }

    #[test]
    fn zones_move_no_owner_and_each_list_has_two(view in views(), lone in any::<prop::sample::Index>()) {
        let lone = view.members()[lone.index(view.len())].id.incarnation;
        let zones = view.active().map(|node| (node, if node == lone { "a" } else { "b" }.into()));
        let zones: Zones = zones.collect();
        let (plain, zoned) = (Placement::compute(&view, 512), Ring::new(&view, 512).placement(&view, &zones));
        for slot in (0..512).map(Slot) {
            let first = |placement: &Placement| {
                placement.preference_list(slot).take(PREFERENCE_LIST_LEN - 1).collect::<Vec<_>>()
            };
            prop_assert_eq!(first(&zoned), first(&plain));
            prop_assert!(zoned.preference_list(slot).any(|node| node == lone));
        }
    }

    #[test]
    fn a_member_on_standby_comes_after_all_others(view in views(), slow in any::<prop::sample::Index>()) {
        let slow = view.members()[slow.index(view.len())].id.incarnation;
        let others = View::new(view.members().iter().filter(|m| m.id.incarnation != slow).cloned());
        let (without, with) = (Placement::compute(&others, 512), Placement::compute(&view.with_standby([slow]), 512));
        for slot in (0..512).map(Slot) {
            let expected = without.preference_list(slot).chain([slow]).take(PREFERENCE_LIST_LEN);
            prop_assert_eq!(with.preference_list(slot).collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        }
    }

    #[test]
    fn rows_are_distinct_and_full(view in views()) {
        let placement = Placement::compute(&view, 512);
        for slot in (0..512).map(Slot) {
            let mut row: Vec<Incarnation> = placement.preference_list(slot).collect();
            prop_assert_eq!(row.len(), view.len().min(PREFERENCE_LIST_LEN));
            row.sort();
            row.dedup();
            prop_assert_eq!(row.len(), view.len().min(PREFERENCE_LIST_LEN));
        }
    }

    #[test]
    fn a_dead_owner_is_replaced_by_its_first_successor(view in views(), dead in any::<prop::sample::Index>()) {
        let dead = view.members()[dead.index(view.len())].id.incarnation;
        let survivors = View::new(view.members().iter().filter(|m| m.id.incarnation != dead).cloned());
        let (before, after) = (Placement::compute(&view, 512), Placement::compute(&survivors, 512));
        for slot in (0..512).map(Slot) {
            let expected: Vec<Incarnation> =
                before.preference_list(slot).filter(|&node| node != dead).take(PREFERENCE_LIST_LEN - 1).collect();
            let row: Vec<Incarnation> = after.preference_list(slot).take(expected.len()).collect();
            prop_assert_eq!(row, expected);
        }
    }

    #[test]
    fn the_order_of_members_does_not_matter(view in views()) {
        let reversed = View::new(view.members().iter().rev().cloned());
        prop_assert_eq!(Placement::compute(&view, 128), Placement::compute(&reversed, 128));
    }
}

#[test]
fn a_witness_is_in_no_preference_list() {
    let member = |node: u128, weight| {
        let name = format!("n{node}").parse().unwrap();
        Member { id: NodeId { name, incarnation: Incarnation(node) }, weight }
    };
    let lists = |members: &[Member]| {
        let placement = Placement::compute(&View::new(members.to_vec()), 64);
        Vec::from_iter((0..64).map(|slot| Vec::from_iter(placement.preference_list(Slot(slot)))))
    };

    let [first, witness, second] = [member(1, 1), member(2, 0), member(3, 1)];
    let with_witness = lists(&[first.clone(), witness.clone(), second.clone()]);
    assert_eq!(with_witness, lists(&[first, second]));
    assert!(lists(&[witness]).iter().all(Vec::is_empty));
}
