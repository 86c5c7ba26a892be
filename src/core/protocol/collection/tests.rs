//! Tests of collections: order, large operations in steps, and merges.
use std::collections::VecDeque;

use proptest::prelude::*;

use super::CollectionKind::{Hash, List, Set, SortedSet};
use super::*;
use crate::ids::{Epoch, Incarnation};
use crate::user::Stamp;

fn stamp(term: u64, index: u64) -> MemberStamp {
    Stamp { epoch: Epoch { term, owner: Incarnation(term.into()) }, index }.into()
}

fn run(collection: &mut Collection, op: &CollectionOp, at: MemberStamp) -> Evaluation {
    let evaluation = op.run(collection, at, PAGE_BYTES).expect("within the budget");
    for change in &evaluation.edits.changes {
        collection.apply(change, at);
    }
    assert_eq!(evaluation.edits.len, collection.len(), "{op:?}");
    evaluation
}

fn push(end: End, element: impl Into<Bytes>) -> CollectionOp {
    CollectionOp::List(ListOp::Push { end, elements: vec![element.into()], if_exists: false })
}

fn insert_at(pivot: Bytes, side: End, element: Bytes) -> CollectionOp {
    CollectionOp::List(ListOp::InsertAt { pivot, side, element })
}

fn elements(list: &Collection) -> Vec<Bytes> {
    list.iter().map(|element| element.value_bytes()).collect()
}

fn ranking(len: u32) -> Collection {
    let mut set = Collection::new(SortedSet);
    for number in 0..len {
        let score = Score::new(number.into()).expect("a number").to_bytes();
        set.apply(&MemberChange::Put(number.to_string().into(), score), stamp(1, 1));
    }
    set
}

proptest! {
    #[test]
    fn a_list_keeps_its_order_whoever_writes_it(
        steps in prop::collection::vec((0..6_u8, any::<prop::sample::Index>(), 1..4_u64), 0..150),
    ) {
        let (mut list, mut model) = (Collection::new(List), VecDeque::<Bytes>::new());
        for (number, (kind, index, term)) in steps.into_iter().enumerate() {
            let (element, end) = (Bytes::from(number.to_string()), [End::Front, End::Back][number % 2]);
            let op = match kind {
                1.. if !model.is_empty() => {
                    // Most insertions go into one gap.
                    let index = if kind == 1 { index.index(model.len()) } else { model.len() / 2 };
                    let op = insert_at(model[index].clone(), end, element.clone());
                    model.insert(index + number % 2, element);
                    op
                }
                _ => {
                    model.insert(number % 2 * model.len(), element.clone());
                    push(end, element)
                }
            };
            run(&mut list, &op, stamp(term, 1));
        }
        prop_assert_eq!(elements(&list), Vec::from(model));
    }

    #[test]
    fn scores_compare_like_numbers(one: f64, other: f64) {
        let [first, second] = [one, other].map(|it| Score::new(it).expect("a number"));
        prop_assert_eq!(Some(first.to_bytes().cmp(&second.to_bytes())), one.partial_cmp(&other));
        prop_assert_eq!(Score::from_bytes(&first.to_bytes()).get(), one);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn a_batch_has_the_result_of_its_single_changes(
        kind in prop::sample::select(&CollectionKind::ALL),
        names in prop::sample::select(&[20_u16, 200, 4_000]),
        runs in prop::collection::vec((0..6_u8, prop::collection::vec(any::<(u16, u8)>(), 0..700)), 1..10),
    ) {
        // A few members are larger than a page.
        let name = |n: u16| Bytes::from(format!("{n:04}").repeat(if n % 17 == 3 { 300 } else { 1 + usize::from(n % 70) }));
        let value = |n: u8| match kind {
            Set => Bytes::new(),
            SortedSet => Score::new((n % 4).into()).expect("a number").to_bytes(),
            Hash | List | CollectionKind::Stream => vec![n; n.into()].into(),
        };
        let (mut batched, mut single) = (Collection::new(kind), Collection::new(kind));
        for (index, request) in (1..).zip(runs.chunks(2)) {
            let changes = Vec::from_iter(request.iter().flat_map(|(edit, members)| {
                members.iter().map(move |&(n, byte)| match edit {
                    0 => MemberChange::RemoveRange(name(n % names), name(n % names + 1)),
                    1 | 2 => MemberChange::Remove(name(n % names)),
                    _ => MemberChange::Put(name(n % names), value(byte)),
                })
            }));
            let snapshot = batched.clone();
            batched.apply_all(&changes, stamp(1, index));
            prop_assert_eq!(&snapshot, &single);
            for change in &changes {
                single.apply(change, stamp(1, index));
            }
            let encoded = rmp_serde::to_vec(&batched).expect("bytes");
            prop_assert_eq!(&crate::msgpack::decode::<Collection>(&encoded).expect("valid pages"), &single);
            prop_assert!(batched.iter().all(|it| batched.get(it.name).is_some()));
        }
    }
}

#[test]
fn a_large_read_continues_after_its_last_member_although_ranks_shift() {
    let mut set = ranking(15_000);
    let read = RangeRead { reverse: true, ..RangeRead::new(Selection::ALL, Parts::Names) };
    let mut output =
        run(&mut set, &CollectionOp::Any(SortedSet, MemberOp::Read(read)), stamp(1, 2)).output;
    run(&mut set, &CollectionOp::Any(SortedSet, MemberOp::Pop(End::Back, 5)), stamp(1, 2));
    let rest = output.rest.clone().expect("a second page");
    output.append(run(&mut set, &rest, stamp(1, 2)).output);
    let expected = (0..15_000).rev().map(|it| (it.to_string().into(), Bytes::new())).collect();
    assert!(output == CollectionOutput { returned: Some(Returned::Members(expected)), rest: None });
}

#[test]
fn a_large_removal_runs_at_once_or_not_at_all() {
    let set = ranking(15_000);
    let selection = Selection::Ranks(0, 13_999);
    let op = CollectionOp::Any(SortedSet, MemberOp::RemoveRange { selection, in_steps: false });
    assert!(op.run(&set, stamp(1, 2), PAGE_BYTES).is_err());

    let result = op.run(&set, stamp(1, 2), usize::MAX).expect("it is within the budget");
    assert!(result.output.rest.is_none());
}

#[test]
fn trimming_a_list_takes_two_changes() {
    let mut list = Collection::new(List);
    for it in 0..1_000 {
        run(&mut list, &push(End::Back, it.to_string()), stamp(1, 1));
    }
    let trimmed = run(&mut list, &CollectionOp::List(ListOp::Trim(500, -500)), stamp(1, 2));
    assert_eq!((trimmed.edits.changes.len(), elements(&list)), (2, vec!["500".into()]));
}

#[test]
fn the_parts_of_a_sorted_set_add_up_to_it() {
    let set = ranking(2_000);
    let mut parts = set.split(4_000).into_iter();
    let mut rebuilt = parts.next().expect("a part");
    for part in parts {
        rebuilt.append_part(&part);
    }
    assert_eq!(rebuilt, set);
}

#[test]
fn a_merge_keeps_the_pushes_of_both_sides_and_no_popped_element() {
    let mut left = Collection::new(List);
    for it in ["a", "b", "c"] {
        run(&mut left, &push(End::Back, it), stamp(1, 1));
    }
    let mut right = left.clone();
    run(&mut left, &CollectionOp::Any(List, MemberOp::Pop(End::Front, 1)), stamp(1, 2));
    run(&mut left, &push(End::Back, "left"), stamp(1, 3));
    run(&mut right, &push(End::Back, "right"), stamp(2, 1));
    let search = Search::first("b".into(), End::Front);
    run(&mut right, &CollectionOp::List(ListOp::RemoveEqual(search)), stamp(2, 2));
    let is_common = |it| it <= stamp(1, 1);
    for merged in
        [left.merged(&right, is_common, is_common), right.merged(&left, is_common, is_common)]
    {
        assert_eq!(elements(&merged), ["c", "left", "right"]);
    }
}

#[test]
fn a_replacement_removes_earlier_members_that_it_has_never_seen() {
    let with = |mut set: Collection, name: &'static str, at| {
        set.apply(&MemberChange::Put(name.into(), Bytes::new()), at);
        set
    };
    let old = with(with(Collection::new(Set), "before", stamp(1, 1)), "after", stamp(3, 1));
    let new = with(Collection::replacing(Set, stamp(2, 1)), "new", stamp(2, 2));
    for merged in [old.merged(&new, |_| false, |_| false), new.merged(&old, |_| false, |_| false)] {
        let has = ["before", "new", "after"].map(|name| merged.get(name.as_bytes()).is_some());
        assert_eq!(has, [false, true, true]);
    }
}
