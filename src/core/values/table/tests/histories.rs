//! Tests of tables with a history (a record of their applied changes): which one wins, and what remains when two have
//! diverged.
use super::*;
use orbweb_protocol::peer::{
    ARCHIVED_EPOCHS_MAX, HISTORY_EPOCHS_MAX, HISTORY_ORIGINS_MAX, ValueDelta,
};

const NOW: Millis = Millis(0);

/// A table that the owner of this term has taken over.
fn taken_over(table: &ValueTable, term: u64) -> ValueTable {
    let mut table = table.clone();
    table.take_over(epoch(term), table.fingerprint(), NOW);
    table
}

/// Sets or deletes keys with one change each, as the table's owner does.
fn write(table: &mut ValueTable, keys: &[(usize, bool)], commits: bool) {
    for (n, exists) in keys {
        let (term, index) =
            (table.epoch().term, table.next_link(0).expect("a history").previous + 1);
        let update = change(key(*n), term, index, value(None).filter(|_| *exists));
        table.apply(&update.into(), 0, table.next_link(index), NOW);
        if commits {
            table.commit(Stamp { epoch: epoch(term), index });
        }
    }
}

/// A table of term 1 with the keys 1 and 2.
fn initial_table() -> ValueTable {
    let mut table = taken_over(&ValueTable::default(), 1);
    write(&mut table, &[(1, true), (2, true)], true);
    table
}

fn snapshot(table: &ValueTable) -> (ValuesSnapshot, TableVersion) {
    let values = table.snapshot_entries(NOW).collect();
    let version = table.version().expect("a history");
    (ValuesSnapshot { values, ..ValuesSnapshot::new(table.epoch()) }, version)
}

fn merge(table: &mut ValueTable, other: &ValueTable) {
    let (snapshot, version) = snapshot(other);
    table.merge_table(ValueTable::default().decoded(&snapshot, version, NOW), NOW);
}

/// Whether the follower accepts the owner's table.
fn install(follower: &mut ValueTable, owner: &ValueTable) -> bool {
    let (snapshot, version) = snapshot(owner);
    follower.install_table(ValueTable::default().decoded(&snapshot, version, NOW), NOW)
}

/// The keys that exist after two tables are merged. The result must not depend on which one pulls the other.
fn keys_after_merging(one: &ValueTable, other: &ValueTable) -> Vec<usize> {
    let [one, other] = [(one, other), (other, one)].map(|(table, pulled)| {
        let mut table = table.clone();
        merge(&mut table, pulled);
        let keys: Vec<_> = (0..10).filter(|n| table.state(&key(*n), NOW).value.is_some()).collect();
        assert!(table.is_size_consistent());
        (table.fingerprint(), keys)
    });
    assert_eq!(one, other);
    one.1
}

fn purge_tombstones(table: &mut ValueTable) {
    let old: Vec<_> = table.purgeable_tombstones(NOW + TOMBSTONE_TTL_MS).collect();
    table.purge_locally(&old);
    assert!(table.tombstones.is_empty());
}

#[test]
fn uncommitted_changes_of_a_replaced_owner_are_discarded() {
    let (mut isolated, later) = (initial_table(), taken_over(&initial_table(), 2));
    write(&mut isolated, &[(1, false), (3, true)], false);
    assert_eq!(keys_after_merging(&isolated, &later), [1, 2]);
}

#[test]
fn commits_that_an_empty_table_has_heard_of_do_not_count_for_an_earlier_epoch() {
    let (mut isolated, mut later) = (initial_table(), taken_over(&initial_table(), 2));
    write(&mut isolated, &[(3, true)], false);
    write(&mut later, &[(4, true)], true);

    // A follower without a snapshot claims the slot, and pulls from the replaced owner first.
    let mut claimant = ValueTable::default();
    claimant.commit(later.committed());
    merge(&mut claimant, &isolated);

    assert_eq!(keys_after_merging(&claimant, &later), [1, 2, 4]);
}

#[test]
fn if_both_sides_of_a_partition_served_each_key_keeps_its_later_change() {
    let (mut one, mut other) = (initial_table(), taken_over(&initial_table(), 2));
    write(&mut one, &[(1, false), (3, true), (4, true)], true);
    write(&mut other, &[(1, true), (4, false), (5, true)], true);
    assert_eq!(keys_after_merging(&one, &other), [1, 2, 3, 5]);
}

#[test]
fn keys_deleted_on_either_side_stay_deleted_without_their_tombstones() {
    let (mut one, mut other) = (initial_table(), taken_over(&initial_table(), 2));
    write(&mut one, &[(1, false), (3, true)], true);
    write(&mut other, &[(2, false), (4, true)], true);
    for table in [&mut one, &mut other] {
        purge_tombstones(table);
    }
    assert_eq!(keys_after_merging(&one, &other), [3, 4]);
}

#[test]
fn a_follower_installs_another_result_of_the_same_merge() {
    let (mut one, mut other) = (initial_table(), taken_over(&initial_table(), 2));
    write(&mut one, &[(1, true)], true);
    write(&mut other, &[(1, false)], true);

    let (mut owner, mut follower) = (other.clone(), other);
    purge_tombstones(&mut follower);
    merge(&mut owner, &one);
    merge(&mut follower, &one);
    assert_ne!(follower.value(&key(1), NOW), owner.value(&key(1), NOW));

    assert!(install(&mut follower, &owner));
    assert_eq!(follower.value(&key(1), NOW), owner.value(&key(1), NOW));
}

#[test]
fn a_flush_removes_one_space_before_the_writes_of_its_change_and_survives_a_merge() {
    let (mut flushed, mut other) = (initial_table(), taken_over(&initial_table(), 2));
    write(&mut flushed, &[(3, false)], true);
    write(&mut other, &[(4, true)], true);
    let kept = [KeySpace::Database(1), KeySpace::Variables]
        .map(|space| ValueKey::new(space, b"kept").expect("a short key"));
    for (index, key) in (4..).zip(kept.iter().chain([&key(6)])) {
        let update = change(key.clone(), 1, index, value(Some(10)));
        flushed.apply(&update.into(), 0, flushed.next_link(index), NOW);
    }
    let watched = flushed.state(&key(1), NOW).version;
    let deltas = vec![ValueDelta::FlushSpace { key: key(0) }];
    let flush = ValuesSnapshot { deltas, ..change(key(5), 1, 7, value(None)) };
    flushed.apply(&flush.into(), 0, flushed.next_link(7), NOW);

    assert!(flushed.is_size_consistent());
    assert!(flushed.expired_keys(NOW + 10).eq(&kept));
    assert!(flushed.state(&key(1), NOW).version.has_changed_since(&watched));
    assert_eq!(flushed.committed_state(&key(1), NOW), None);
    flushed.commit(Stamp { epoch: epoch(1), index: 7 });
    assert_eq!(keys_after_merging(&flushed, &other), [4, 5]);
}

#[test]
fn a_table_that_started_empty_merges_values_restored_from_disk() {
    let mut disk = taken_over(&ValueTable::default(), 1);
    write(&mut disk, &[(1, true)], false);
    let mut fresh = taken_over(&ValueTable::default(), 5);
    write(&mut fresh, &[(2, true)], true);
    assert_eq!(keys_after_merging(&disk, &fresh), [1, 2]);
}

/// Numbers of epochs that fit into the archive, and that don't.
const MANY_EPOCHS: usize = 3 * HISTORY_EPOCHS_MAX;
const TOO_MANY_EPOCHS: usize = 2 * ARCHIVED_EPOCHS_MAX;

/// The initial table after the key 1 was deleted, and this many owners have written the key 3.
fn after_crash_loop(owners: usize) -> ValueTable {
    let mut table = initial_table();
    write(&mut table, &[(1, false)], true);
    for term in 3..3 + owners as u64 {
        table = taken_over(&table, term);
        write(&mut table, &[(3, true)], true);
    }
    purge_tombstones(&mut table);
    table
}

/// The initial table after another side of a partition has written the key 4.
fn other_side() -> ValueTable {
    let mut table = taken_over(&initial_table(), 2);
    write(&mut table, &[(4, true)], true);
    table
}

#[test]
fn a_history_still_covers_a_table_that_has_missed_many_epochs() {
    assert_eq!(keys_after_merging(&initial_table(), &after_crash_loop(MANY_EPOCHS)), [2, 3]);
}

#[test]
fn a_crash_loop_loses_no_write_or_deletion_of_either_side() {
    let mut other = other_side();
    write(&mut other, &[(2, false)], true);
    purge_tombstones(&mut other);
    assert_eq!(keys_after_merging(&other, &after_crash_loop(MANY_EPOCHS)), [3, 4]);
}

#[test]
fn a_table_that_is_too_old_to_compare_is_outdated() {
    assert_eq!(keys_after_merging(&initial_table(), &after_crash_loop(TOO_MANY_EPOCHS)), [2, 3]);

    let mut outdated = initial_table();
    outdated.merge_table(after_crash_loop(TOO_MANY_EPOCHS), NOW);
    assert_eq!(outdated.take_conflicts(), 1, "the key that is gone is reported");
}

#[test]
fn a_merge_keeps_writes_from_an_epoch_that_the_other_table_would_have_forgotten() {
    let recovered = taken_over(&other_side(), 10 * TOO_MANY_EPOCHS as u64);
    assert!(keys_after_merging(&recovered, &after_crash_loop(TOO_MANY_EPOCHS)).contains(&4));
}

#[test]
fn tables_that_have_split_recently_share_the_epochs_that_both_have_forgotten() {
    let mut one = after_crash_loop(TOO_MANY_EPOCHS);
    let mut other = taken_over(&one, one.epoch().term + 1);
    write(&mut one, &[(2, false)], true);
    write(&mut other, &[(4, true)], true);
    purge_tombstones(&mut one);
    assert_eq!(keys_after_merging(&one, &other), [3, 4]);
}

#[test]
fn changes_are_buffered_until_their_base_table_arrives() {
    let (snapshot, mut owner, mut follower) =
        (initial_table(), initial_table(), ValueTable::default());
    let (update, link) = (change(key(3), 1, 7, value(None)).into(), owner.next_link(7));
    for table in [&mut owner, &mut follower] {
        table.apply(&update, 0, link, NOW);
    }
    assert!(follower.is_empty() && follower.has_buffered_changes());
    merge(&mut follower, &snapshot);
    assert!(follower == owner && follower.state(&key(3), NOW).value.is_some());
}

#[test]
fn a_replica_has_caught_up_only_once_it_has_all_recent_changes() {
    let (mut owner, mut replica) = (initial_table(), initial_table());
    for table in [&mut owner, &mut replica] {
        table.set_large_bytes(1);
    }
    write(&mut owner, &[(1, false), (3, true)], true);
    let known = |table: &ValueTable| table.known().expect("a large table");
    let changes =
        owner.changes_after(&known(&replica), Incarnation(9), NOW).expect("recent changes");
    assert_eq!(changes.len(), 2);
    for recent in changes {
        assert!(!replica.includes(known(&owner), true));
        assert!(replica.try_apply(&recent.change, NOW));
    }
    assert!(replica.includes(known(&owner), true) && replica == owner);
}

#[test]
fn a_late_origin_does_not_hide_earlier_changes_of_another_one() {
    let (mut one, mut longer) = (taken_over(&ValueTable::default(), 3), initial_table());
    write(&mut one, &[(4, true)], true);
    write(&mut longer, &[(3, true)], true);
    let mut other = one.clone();
    merge(&mut one, &initial_table());
    merge(&mut other, &longer);
    assert_eq!(keys_after_merging(&one, &other), [1, 2, 3, 4]);
}

/// Commits one transaction that sets these keys, which share a hash tag, to the number of its term.
fn transact(table: &mut ValueTable, names: &[&str]) {
    transact_on(table, &mut [], names);
}

/// The same, and replicates the transaction to followers.
fn transact_on(table: &mut ValueTable, followers: &mut [&mut ValueTable], names: &[&str]) {
    let (epoch, index) = (table.epoch(), table.next_link(0).expect("a history").previous + 1);
    let stamp = Stamp { epoch, index };
    let value = Some(StoredValue::string(epoch.term.to_string().into(), None));
    let written = names.iter().map(|name| ValueSnapshot {
        key: named(name),
        stamp,
        value: value.clone().filter(|_| *name != DELETED),
        deleted_ago_ms: 0,
        committed: true,
        in_transaction: true,
    });
    let update = ValuesSnapshot { values: written.collect(), ..ValuesSnapshot::new(epoch) };
    let (update, link) = (update.into(), table.next_link(index));
    table.apply(&update, 0, link, NOW);
    for follower in followers {
        follower.apply(&update, 0, link, NOW);
    }
}

/// The term of the transaction that has written each key last.
fn terms<const N: usize>(table: &ValueTable, names: [&str; N]) -> [Bytes; N] {
    names.map(|name| table.value(&named(name), NOW).map(|it| it.bytes).unwrap_or_default())
}

fn named(name: &str) -> ValueKey {
    ValueKey::new(SPACE, name.as_bytes()).expect("a short key")
}

const KEYS: [&str; 3] = ["{x}a", "{x}b", "{x}c"];
/// Transactions delete this key instead of setting it.
const DELETED: &str = "{x}deleted";

/// The tables of two sides of a partition. The first, of term 2, has a transaction on two of [`KEYS`].
fn both_sides_served() -> (ValueTable, ValueTable) {
    let mut common = initial_table();
    transact(&mut common, &KEYS);
    let (mut earlier, mut later) = (taken_over(&common, 2), taken_over(&common, 3));
    transact(&mut earlier, &KEYS[..2]);
    write(&mut later, &[(3, true)], true);
    (earlier, later)
}

#[test]
fn a_follower_leaves_a_merge_to_its_owner() {
    let (mut follower, mut owner) = both_sides_served();
    assert!(!install(&mut follower, &owner));
    transact_on(&mut owner, &mut [&mut follower], &KEYS[1..]);
    merge(&mut owner, &follower);
    assert!(install(&mut follower, &owner) && follower == owner);
    assert_eq!([&owner, &follower].map(|table| terms(table, KEYS)), [["2", "3", "3"]; 2]);
}

#[test]
fn changes_after_a_merge_wait_for_the_merged_table() {
    let (orphan, mut owner) = both_sides_served();
    let mut follower = owner.clone();
    merge(&mut owner, &orphan);
    let merged = owner.clone();
    transact_on(&mut owner, &mut [&mut follower], &KEYS[1..]);
    assert_eq!(terms(&follower, KEYS), ["1"; 3]);
    assert!(install(&mut follower, &merged) && follower == owner);
    assert_eq!(terms(&follower, KEYS), ["2", "3", "3"]);
}

#[test]
fn merges_in_different_orders_have_different_fingerprints() {
    let (orphan, mut owner) = both_sides_served();
    let mut claimant = owner.clone();
    merge(&mut claimant, &orphan);
    transact(&mut owner, &KEYS[1..]);
    merge(&mut claimant, &owner);
    merge(&mut owner, &orphan);
    assert_ne!(claimant.fingerprint(), owner.fingerprint());
    assert!(install(&mut claimant, &owner) && claimant == owner);
}

#[test]
fn a_new_history_does_not_continue_an_older_table() {
    let (mut follower, _) = both_sides_served();
    let mut owner = taken_over(&ValueTable::default(), 5);
    follower.take_over(epoch(5), 0, NOW);
    transact_on(&mut owner, &mut [&mut follower], &KEYS[1..]);
    assert_eq!(terms(&follower, KEYS), ["2", "2", "1"]);
}

#[test]
fn a_follower_without_a_history_gets_the_merged_table() {
    let (mut follower, mut owner) = both_sides_served();
    follower.apply(&ValuesSnapshot::new(follower.epoch()).into(), 0, None, NOW);
    assert!(!install(&mut follower, &owner));
    merge(&mut owner, &follower);
    assert!(install(&mut follower, &owner) && follower == owner);
    assert_eq!(terms(&follower, KEYS), ["2", "2", "1"]);
}

#[test]
fn a_follower_accepts_a_merged_table_that_has_no_room_for_its_origin() {
    let started_empty = |term| {
        let mut table = taken_over(&ValueTable::default(), term);
        write(&mut table, &[(term as usize, true)], true);
        table
    };
    let followers: Vec<_> = (1..2 * HISTORY_ORIGINS_MAX as u64).map(started_empty).collect();
    let mut owner = started_empty(99);
    for follower in &followers {
        merge(&mut owner, follower);
    }
    assert!(followers.into_iter().all(|mut it| install(&mut it, &owner) && it == owner));
}

#[test]
fn an_owner_with_an_empty_log_commits_no_change_of_an_earlier_owner() {
    let (mut isolated, later) = (initial_table(), taken_over(&initial_table(), 2));
    write(&mut isolated, &[(1, false), (3, true)], false);
    isolated.commit_all(epoch(3));
    assert_eq!(keys_after_merging(&isolated, &later), [1, 2]);
}
