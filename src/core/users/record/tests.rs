//! Tests of user records: which change of a field wins, which one is visible, and how records merge.
use proptest::prelude::*;

use super::*;
use orbweb_protocol::ids::{Incarnation, Position, StreamEpoch};
use orbweb_protocol::time::OPEN_ENDED_REVOCATION_TTL_MS;
use orbweb_protocol::user::Stamp;

const NOW: Millis = Millis(1_000_000);
const TTL_MS: u64 = RECORD_TTL_MIN_MS;

fn channel(name: &str) -> Channel {
    Channel::parse(name).expect("a name")
}

fn epoch(term: u64) -> Epoch {
    Epoch { term, owner: Incarnation(u128::from(term)) }
}

fn stamp(term: u64, index: u64) -> Stamp {
    Stamp { epoch: epoch(term), index }
}

fn set(key: &str, value: &'static str) -> UserChange {
    UserChange::Set { key: key.into(), value: value.into() }
}

fn delete(key: &str) -> UserChange {
    UserChange::Delete { key: key.into() }
}

/// Builds a record from these changes, with consecutive indexes, all committed.
fn record(changes: &[UserChange]) -> UserRecord {
    let mut record = UserRecord::new(NOW);
    for (index, change) in (1..).zip(changes) {
        record.apply(StampedChange { stamp: stamp(1, index), change: change.clone() }, TTL_MS, NOW);
    }
    record.commit_all();
    record
}

fn merged(mut one: UserRecord, other: &UserRecord) -> UserRecord {
    for snapshot in other.snapshot_chunks(&channel("#u"), NOW) {
        one.merge(snapshot, |_| false, |_| false, NOW);
    }
    one
}

fn visible_attributes(record: &UserRecord) -> Vec<(String, String)> {
    let to_string = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
    let attributes = record.attributes(None);
    attributes.iter().map(|it| (it.key.to_string(), to_string(&it.value))).collect()
}

#[test]
fn the_later_change_of_a_field_wins_in_any_arrival_order() {
    let mut one = UserRecord::new(NOW);
    let old = StampedChange { stamp: stamp(1, 9), change: set("k", "1") };
    let new = StampedChange { stamp: stamp(2, 1), change: delete("k") };
    assert!(one.apply(new, TTL_MS, NOW));
    assert!(!one.apply(old, TTL_MS, NOW));
    one.commit_all();
    assert_eq!(visible_attributes(&one), []);
}

#[test]
fn the_last_committed_change_stays_visible_under_uncommitted_ones() {
    let mut one = record(&[set("k", "1")]);
    let second = StampedChange { stamp: stamp(1, 2), change: set("k", "2") };
    let third = StampedChange { stamp: stamp(1, 3), change: set("k", "3") };
    one.apply(second.clone(), TTL_MS, NOW);
    one.apply(third.clone(), TTL_MS, NOW);
    assert_eq!(visible_attributes(&one)[0].1, "1");
    one.commit(&second);
    assert_eq!(visible_attributes(&one)[0].1, "2");
    assert_eq!(one.uncommitted().collect::<Vec<_>>(), [&third]);
    one.commit(&third);
    assert_eq!((visible_attributes(&one)[0].1.as_str(), one.uncommitted().count()), ("3", 0));
}

#[test]
fn a_commit_reports_whether_subscriptions_have_changed() {
    let mut one = UserRecord::new(NOW);
    let mut change = |index, change| {
        let stamped = StampedChange { stamp: stamp(1, index), change };
        one.apply(stamped.clone(), TTL_MS, NOW);
        one.commit(&stamped)
    };
    let news = || channel("news");
    assert_eq!(change(1, UserChange::Unsubscribe(news())), UserNotification::None);
    assert_eq!(change(2, UserChange::Subscribe(news())), UserNotification::Connections);
    assert_eq!(change(3, UserChange::Subscribe(news())), UserNotification::None);
    assert_eq!(change(4, set("k", "1")), UserNotification::Attributes);
    assert_eq!(change(5, UserChange::Unsubscribe(news())), UserNotification::Connections);
}

#[test]
fn a_tombstone_is_kept_while_older_data_may_come_back() {
    let old = record(&[set("k", "1")]);
    let mut new = record(&[set("k", "1"), delete("k")]);
    let late = NOW + 2 * TTL_MS;
    assert_eq!(new.purgeable_up_to(late - 1), None);
    let same = merged(new.clone(), &old);
    assert_eq!((same == new, visible_attributes(&same)), (true, vec![]));
    let up_to = new.purgeable_up_to(late).expect("the tombstone is old enough");
    new.purge_tombstones(up_to);
    assert!(new.is_empty());
}

#[test]
fn a_live_field_is_never_purged() {
    let mut one = record(&[set("a", "1"), delete("b")]);
    let late = NOW + 9 * TTL_MS;
    let up_to = one.purgeable_up_to(late).expect("one tombstone");
    one.purge_tombstones(up_to);
    assert_eq!((visible_attributes(&one).len(), one.purgeable_up_to(late)), (1, None));
}

#[test]
fn an_expired_tombstone_is_not_restored() {
    let orphan = record(&[delete("k")]);
    let late = NOW + 2 * TTL_MS;
    let mut owner = UserRecord::new(late);
    for snapshot in orphan.snapshot_chunks(&channel("#u"), late) {
        owner.merge(snapshot, |_| false, |_| false, late);
    }
    assert!(owner.is_empty());
}

#[test]
fn a_user_has_limits() {
    let many: Vec<UserChange> = (0..ATTRIBUTES_MAX).map(|n| set(&format!("k{n}"), "1")).collect();
    let mut one = record(&many);
    assert_eq!(one.check_limits(&set("one more", "1")), Some(ErrorCode::LimitExceeded));
    assert_eq!(one.check_limits(&set("k0", "2")), None);
    assert_eq!(one.check_limits(&UserChange::Subscribe(channel("c"))), None);
    one.apply(StampedChange { stamp: stamp(2, 1), change: delete("k0") }, TTL_MS, NOW);
    assert_eq!(one.check_limits(&set("one more", "1")), None);
    for n in one.changes().count()..FIELDS_MAX {
        let change = delete(&format!("gone{n}"));
        one.apply(StampedChange { stamp: stamp(3, n as u64), change }, TTL_MS, NOW);
    }
    assert_eq!(one.check_limits(&set("one more", "1")), Some(ErrorCode::TooManyRequests));
    assert_eq!(one.check_limits(&delete("k1")), None);
}

#[test]
fn revocations_have_their_own_limit_and_expiry() {
    let revoke = |id: &str, ttl_ms| TokenRevocation::Token(id.into()).into_change(ttl_ms);
    let mut many: Vec<UserChange> =
        (0..REVOCATIONS_MAX).map(|n| revoke(&format!("t{n}"), 9 * TTL_MS)).collect();
    many.push(set("k", "1"));
    let mut one = record(&many);
    assert_eq!(one.check_limits(&revoke("one more", 1)), Some(ErrorCode::LimitExceeded));
    assert_eq!(
        (one.check_limits(&revoke("t0", 1)), one.check_limits(&set("more", "1"))),
        (None, None)
    );
    assert_eq!(
        (visible_attributes(&one).len(), one.state(StateParts::default()).revoked().len()),
        (1, REVOCATIONS_MAX)
    );

    one.apply(StampedChange { stamp: stamp(2, 1), change: revoke("t0", TTL_MS / 2) }, TTL_MS, NOW);
    assert_eq!(one.expired_revocations(NOW + TTL_MS / 2 - 1), []);
    let expired = one.expired_revocations(NOW + TTL_MS / 2);
    assert_eq!(
        expired.iter().map(UserChange::field).collect::<Vec<_>>(),
        [revoke("t0", 1).field()]
    );
    assert_eq!(
        one.expiry_changes(TTL_MS, NOW + TTL_MS),
        [delete("k")],
        "revocations outlive the session"
    );
}

/// A record with the maximum of revoked tokens, from `t0` on.
fn record_full_of_revocations(ttl_ms: u64) -> UserRecord {
    let revoke = |n| TokenRevocation::Token(format!("t{n}").into()).into_change(ttl_ms);
    record(&(0..REVOCATIONS_MAX).map(revoke).collect::<Vec<_>>())
}

#[test]
fn all_tokens_can_be_revoked_at_the_limit_of_revocations() {
    let all = TokenRevocation::IssuedBefore(5).into_change(TTL_MS);
    assert_eq!(record_full_of_revocations(TTL_MS).check_limits(&all), None);
}

#[test]
fn only_an_old_and_open_ended_revocation_gives_way_at_the_limit() {
    const DAY_MS: u64 = 24 * 3_600_000;
    let revoke =
        |id: &str| TokenRevocation::Token(id.into()).into_change(OPEN_ENDED_REVOCATION_TTL_MS);
    let displaced = |record: &UserRecord, id, days: u64| {
        record.displaced_revocation(&revoke(id), NOW + days * DAY_MS).map(|it| it.field())
    };

    let open_ended = record_full_of_revocations(OPEN_ENDED_REVOCATION_TTL_MS);
    assert_eq!(open_ended.expired_revocations(NOW + 9 * 365 * DAY_MS), []);
    assert_eq!(displaced(&open_ended, "new", 29), None);
    assert_eq!(displaced(&open_ended, "new", 30), Some(revoke("t0").field()));
    assert_eq!(displaced(&open_ended, "t1", 30), None, "that token has its field");
    assert_eq!(displaced(&record(&[revoke("t0")]), "new", 30), None, "there is room");
    assert_eq!(displaced(&record_full_of_revocations(365 * DAY_MS), "new", 30), None);
}

fn change() -> impl Strategy<Value = UserChange> {
    let name = prop::sample::select(vec!["a", "b", "c"]);
    let value = prop::sample::select(vec!["1", "2"]);
    prop_oneof![
        name.clone().prop_map(|name| UserChange::Subscribe(channel(name))),
        name.clone().prop_map(|name| UserChange::Unsubscribe(channel(name))),
        (name.clone(), value).prop_map(|(key, value)| set(key, value)),
        name.prop_map(delete),
    ]
}

/// Records as nodes store them: changes from several owners, some of them committed. Unlike in a real cluster, two
/// changes may have the same stamp here.
fn any_record() -> impl Strategy<Value = UserRecord> {
    let one = (1_u64..4, 1_u64..6, change(), any::<bool>());
    prop::collection::vec(one, 0..12).prop_map(|changes| {
        let mut record = UserRecord::new(NOW);
        for (term, index, change, committed) in changes {
            let stamped = StampedChange { stamp: stamp(term, index), change };
            record.apply(stamped.clone(), TTL_MS, NOW);
            if committed {
                record.commit(&stamped);
            }
        }
        record
    })
}

/// Everything on which merged records must agree.
fn state(record: &UserRecord) -> (Vec<StampedChange>, u64) {
    let mut hash = Xxh3::new();
    record.hash_into(&mut hash);
    (record.changes().cloned().collect(), hash.digest())
}

fn start(name: &str) -> UserChange {
    let epoch = StreamEpoch { epoch: epoch(1), index: 1 };
    PositionField::start_of(&channel(name)).set(Position { epoch, offset: 0 }, TTL_MS)
}

#[test]
fn a_start_is_deleted_when_its_subscription_ends() {
    let (subscribe, unsubscribe) =
        (UserChange::Subscribe(channel("a")), UserChange::Unsubscribe(channel("a")));
    let current = record(&[start("a"), subscribe.clone()]);
    assert_eq!(current.expired_positions(epoch(1), NOW + TTL_MS), []);

    let ended = record(&[start("a"), subscribe, unsubscribe]);
    assert_eq!(
        ended.expired_positions(epoch(1), NOW),
        [PositionField::start_of(&channel("a")).delete()]
    );
}

#[test]
fn a_subscription_that_one_side_has_renewed_keeps_its_start_in_a_merge() {
    let (subscribe, unsubscribe) =
        (UserChange::Subscribe(channel("a")), UserChange::Unsubscribe(channel("a")));
    let renewed =
        record(&[start("a"), subscribe.clone(), unsubscribe.clone(), start("a"), subscribe]);

    // The other side has the end of an old subscription, and then a new owner.
    let mut other = record(&[start("a")]);
    let ended_at = NOW + 5 * TTL_MS;
    other.apply(StampedChange { stamp: stamp(1, 3), change: unsubscribe }, TTL_MS, ended_at);
    let deletions = other.expired_positions(epoch(2), ended_at + (TTL_MS - 1));
    for change in deletions {
        other.apply(StampedChange { stamp: stamp(2, 1), change }, TTL_MS, ended_at);
    }

    let field = PositionField::start_of(&channel("a"));
    assert!(merged(renewed, &other).position(field.clone()).is_some());
    assert_eq!(other.next_expiry(10 * TTL_MS, ended_at), ended_at + TTL_MS);
    assert_eq!(other.expired_positions(epoch(2), ended_at + TTL_MS), [field.delete()]);
}

#[test]
fn a_start_waits_for_its_subscription_for_the_ttl_of_the_record() {
    let first = record(&[start("a")]);
    let again = record(&[UserChange::Unsubscribe(channel("a")), start("a")]);
    for record in [first, again] {
        assert_eq!(record.expired_positions(epoch(1), NOW + (TTL_MS - 1)), []);
        assert_eq!(record.next_expiry(10 * TTL_MS, NOW), NOW + TTL_MS);
        let deletion = PositionField::start_of(&channel("a")).delete();
        assert_eq!(record.expired_positions(epoch(1), NOW + TTL_MS), [deletion]);
    }
}

proptest! {
    #[test]
    fn merging_is_commutative(one in any_record(), other in any_record()) {
        let (left, right) = (merged(one.clone(), &other), merged(other, &one));
        prop_assert_eq!(state(&left), state(&right));
    }

    #[test]
    fn merging_is_associative(a in any_record(), b in any_record(), c in any_record()) {
        let left = merged(merged(a.clone(), &b), &c);
        let right = merged(a, &merged(b, &c));
        prop_assert_eq!(state(&left), state(&right));
    }

    #[test]
    fn merging_is_idempotent(one in any_record(), other in any_record()) {
        prop_assert_eq!(state(&merged(one.clone(), &one)), state(&one));
        let once = merged(one, &other);
        prop_assert_eq!(state(&merged(once.clone(), &other)), state(&once));
    }

    #[test]
    fn purging_keeps_live_fields(one in any_record()) {
        let alive = |r: &UserRecord| -> Vec<StampedChange> {
            r.changes().filter(|s| !s.change.is_tombstone()).cloned().collect()
        };
        let mut left = one.clone();
        left.commit_all();
        if let Some(up_to) = left.purgeable_up_to(NOW + 2 * TTL_MS) {
            left.purge_tombstones(up_to);
            prop_assert!(left.changes().all(|stamped| !stamped.change.is_tombstone()));
        }
        prop_assert_eq!(alive(&left), alive(&one));
    }
}
