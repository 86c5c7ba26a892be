//! Tests of the owner's log: replica counts, compaction and limits.
use super::follower::SyncState;
use super::*;
use crate::testing::Numbers;
use orbweb_primitives::time::Millis;

type Log = super::Log<Numbers>;

const SLOW: Incarnation = Incarnation(2);
const SUBSTITUTE: Incarnation = Incarnation(3);

/// A log with `changes` committed changes. One full replica has acknowledged the first `acked`.
fn log(changes: u64, acked: u64) -> Log {
    let mut log = Log::new(true);
    log.add_follower(SLOW, Millis(0));
    for _ in 0..changes {
        push(&mut log, 1);
    }
    log.commit(changes);
    let slow = log.followers.get_mut(&SLOW).expect("a follower");
    (slow.acked, slow.sent) = (acked, acked);
    log
}

fn push(log: &mut Log, bytes: usize) {
    log.push(bytes, &mut QueuePool::default());
}

fn add_substitute(log: &mut Log, from: u64, acked: u64) {
    log.add_substitute(SUBSTITUTE, Millis(0));
    let substitute = log.followers.get_mut(&SUBSTITUTE).expect("a follower");
    (substitute.from, substitute.acked) = (from, acked);
}

#[test]
fn a_lagging_follower_and_its_substitute_count_as_one_replica() {
    let mut log = log(10, 4);
    assert_eq!(log.committed_replicas(), 1);
    add_substitute(&mut log, 4, 10);
    assert_eq!(log.committed_replicas(), 2);
    log.followers.remove(&SLOW);
    assert_eq!(log.committed_replicas(), 1, "no other node has the first four");
}

#[test]
fn a_follower_has_not_delivered_changes_that_compaction_skipped() {
    let mut log = log(RETAINED_MAX as u64, 0);
    let last = log.last() + 1;
    push(&mut log, 1);
    log.commit(last);
    assert!(log.followers.values().all(|follower| follower.from == last));
    assert!(!log.is_delivered_by(SLOW, last));
}

#[test]
fn data_added_outside_the_log_requires_a_new_snapshot() {
    let mut log = Log::new(true);
    log.add_follower(SLOW, Millis(0));
    assert!(
        log.followers.get(&SLOW).is_some_and(FollowerProgress::is_full_replica),
        "it has followed since the first change"
    );
    log.renew_snapshot_ids();
    log.add_follower(SUBSTITUTE, Millis(0));
    assert!(log.followers.values().all(|follower| !follower.is_full_replica()));
    assert_eq!(log.committable(2), 0);
}

#[test]
fn uncommitted_bytes_are_limited_and_commits_free_capacity() {
    let mut log = Log::new(true);
    let mut pushed = 0;
    while log.has_capacity() {
        pushed += 1;
        push(&mut log, 64 << 10);
    }
    assert!(pushed >= 500 && pushed < UNCOMMITTED_MAX as u64, "{pushed} of 64 KiB");
    log.commit(pushed / 2);
    assert!(log.has_capacity());
    log.commit(pushed);
    assert_eq!((log.uncommitted().len(), log.uncommitted_bytes), (0, 0));
}

#[test]
fn the_number_of_uncommitted_changes_is_limited() {
    let mut log = log(0, 0);
    for _ in 0..UNCOMMITTED_MAX {
        assert!(log.has_capacity());
        push(&mut log, 1);
    }
    assert!(!log.has_capacity());
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "acked: 11")]
fn an_acknowledgement_beyond_the_log_fails_an_assertion() {
    log(10, 10).assert_accounting();
    log(10, 11).assert_invariants();
}

#[test]
fn a_follower_and_its_substitute_do_not_count_if_both_miss_a_change() {
    for (from, acked) in [(5, 10), (4, 9)] {
        let mut log = log(10, 4);
        add_substitute(&mut log, from, acked);
        assert_eq!(log.committed_replicas(), 1, "{from}..={acked}");
    }
}

#[test]
fn a_returning_follower_gets_a_new_snapshot_id() {
    let mut log = log(10, 10);
    let mut ids = Vec::new();
    let snapshot_id = |log: &Log| match log.followers.get(&SLOW).map(|follower| follower.sync) {
        Some(SyncState::NeedsSnapshot { id, .. }) => id,
        other => panic!("{other:?}"),
    };
    for _ in 0..3 {
        log.followers.remove(&SLOW);
        log.add_follower(SLOW, Millis(0));
        ids.push(snapshot_id(&log));
        log.renew_snapshot_ids();
        ids.push(snapshot_id(&log));
    }
    assert!(ids.is_sorted_by(|previous, next| previous < next), "{ids:?}");
}
