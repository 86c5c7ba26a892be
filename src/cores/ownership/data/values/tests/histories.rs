//! Tables with a history: which one wins, and what is left of two that have both gone on.
use super::*;

const NOW: Millis = Millis(0);

/// A table that the owner of this term has taken over.
fn taken_over(table: &ValueTable, term: u64) -> ValueTable {
    let mut table = table.clone();
    table.take_over(epoch(term), table.fingerprint(), NOW);
    table
}

/// Sets or deletes keys, each by a change of its own, as the table's owner does.
fn write(table: &mut ValueTable, keys: &[(usize, bool)], commits: bool) {
    for (n, is_there) in keys {
        let (term, index) =
            (table.epoch().term, table.next_link(0).expect("a history").follows + 1);
        let made = change(key(*n), term, index, value(None).filter(|_| *is_there));
        table.apply(&made.into(), 0, table.next_link(index), NOW);
        if commits {
            table.commit(Stamp { epoch: epoch(term), index });
        }
    }
}

/// A table of term 1 with the keys 1 and 2.
fn first() -> ValueTable {
    let mut table = taken_over(&ValueTable::default(), 1);
    write(&mut table, &[(1, true), (2, true)], true);
    table
}

fn merge(table: &mut ValueTable, other: &ValueTable) {
    let copy = ValuesCopy { values: other.copies(NOW).collect(), ..ValuesCopy::new(other.epoch()) };
    table.merge_table(&copy, other.version().expect("a history"), NOW);
}

/// The keys that are there after two tables have met. It must not matter which one has pulled the other.
fn keys_after_merging(one: &ValueTable, other: &ValueTable) -> Vec<usize> {
    let [one, other] = [(one, other), (other, one)].map(|(table, pulled)| {
        let mut table = table.clone();
        merge(&mut table, pulled);
        let keys: Vec<_> = (0..10).filter(|n| table.state(&key(*n), NOW).value.is_some()).collect();
        assert!(table.is_weighed());
        (table.fingerprint(), keys)
    });
    assert_eq!(one, other);
    one.1
}

fn forget_tombstones(table: &mut ValueTable) {
    table.expire(NOW + TOMBSTONE_MS);
    assert!(table.gone.is_empty());
}

#[test]
fn changes_that_were_never_committed_go_with_their_owner() {
    let (mut cut_off, later) = (first(), taken_over(&first(), 2));
    write(&mut cut_off, &[(1, false), (3, true)], false);
    assert_eq!(keys_after_merging(&cut_off, &later), [1, 2]);
}

#[test]
fn of_two_parts_that_both_served_each_key_keeps_its_later_change() {
    let (mut one, mut other) = (first(), taken_over(&first(), 2));
    write(&mut one, &[(1, false), (3, true), (4, true)], true);
    write(&mut other, &[(1, true), (4, false), (5, true)], true);
    assert_eq!(keys_after_merging(&one, &other), [1, 2, 3, 5]);
}

#[test]
fn keys_that_either_part_has_deleted_stay_away_without_their_tombstones() {
    let (mut one, mut other) = (first(), taken_over(&first(), 2));
    write(&mut one, &[(1, false), (3, true)], true);
    write(&mut other, &[(2, false), (4, true)], true);
    [&mut one, &mut other].into_iter().for_each(forget_tombstones);
    assert_eq!(keys_after_merging(&one, &other), [3, 4]);
}

#[test]
fn a_table_that_began_empty_takes_in_what_a_disk_brings_back() {
    let mut disk = taken_over(&ValueTable::default(), 1);
    write(&mut disk, &[(1, true)], false);
    let mut anew = taken_over(&ValueTable::default(), 5);
    write(&mut anew, &[(2, true)], true);
    assert_eq!(keys_after_merging(&disk, &anew), [1, 2]);
}

#[test]
fn a_history_stays_short_and_still_knows_an_ancient_table() {
    let mut table = first();
    write(&mut table, &[(1, false)], true);
    for term in 2..3 * HISTORY_EPOCHS_MAX as u64 {
        table = taken_over(&table, term);
        write(&mut table, &[(3, true)], true);
    }
    forget_tombstones(&mut table);
    assert_eq!(table.version().map(|it| it.history.epochs.len()), Some(HISTORY_EPOCHS_MAX));
    assert_eq!(keys_after_merging(&first(), &table), [2, 3]);
}

#[test]
fn changes_wait_for_the_table_that_they_continue() {
    let (snapshot, mut owner, mut follower) = (first(), first(), ValueTable::default());
    let (made, link) = (change(key(3), 1, 7, value(None)).into(), owner.next_link(7));
    [&mut owner, &mut follower].into_iter().for_each(|table| table.apply(&made, 0, link, NOW));
    assert!(follower.is_empty() && follower.has_early_changes());
    merge(&mut follower, &snapshot);
    assert!(follower == owner && follower.state(&key(3), NOW).value.is_some());
}

#[test]
fn a_late_origin_does_not_hide_earlier_changes_of_another_one() {
    let (mut one, mut longer) = (taken_over(&ValueTable::default(), 3), first());
    write(&mut one, &[(4, true)], true);
    write(&mut longer, &[(3, true)], true);
    let mut other = one.clone();
    merge(&mut one, &first());
    merge(&mut other, &longer);
    assert_eq!(keys_after_merging(&one, &other), [1, 2, 3, 4]);
}

/// Commits one transaction that sets these keys of a tag to the name of its term.
fn transact(table: &mut ValueTable, names: &[&str]) {
    let (epoch, index) = (table.epoch(), table.next_link(0).expect("a history").follows + 1);
    let stamp = Stamp { epoch, index };
    let value = Some(StoredValue { bytes: epoch.term.to_string().into(), ttl_ms: None });
    let written = names.iter().map(|name| ValueCopy {
        key: named(name),
        stamp,
        value: value.clone(),
        gone_ms: 0,
        committed: true,
        in_transaction: true,
    });
    let made = ValuesCopy { values: written.collect(), ..ValuesCopy::new(epoch) };
    table.apply(&made.into(), 0, table.next_link(index), NOW);
}

fn named(name: &str) -> ValueKey {
    ValueKey::new(SPACE, name.as_bytes()).expect("a short key")
}

#[test]
fn a_transaction_that_conflicts_is_undone_as_a_whole() {
    let mut common = first();
    transact(&mut common, &["{x}a", "{x}b", "{x}c"]);
    let (mut earlier, mut later) = (taken_over(&common, 2), taken_over(&common, 3));
    transact(&mut earlier, &["{x}a", "{x}b"]);
    let mut further = earlier.clone();
    transact(&mut further, &["{y}a", "{y}b"]);
    transact(&mut later, &["{x}b", "{x}c"]);
    let orders =
        [[&earlier, &later, &further], [&later, &earlier, &further], [&further, &later, &earlier]];
    for [table, others @ ..] in orders {
        let mut table = table.clone();
        others.into_iter().for_each(|other| merge(&mut table, other));
        let terms = ["{x}a", "{x}b", "{x}c", "{y}a", "{y}b"]
            .map(|name| table.value(&named(name), NOW).0.expect("a value").bytes);
        assert_eq!(terms, ["1", "3", "3", "2", "2"]);
    }
}
