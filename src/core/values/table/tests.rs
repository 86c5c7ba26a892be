//! Tests of value tables: reads, merges and expiry.
mod histories;

use proptest::collection::vec;
use proptest::prelude::*;
use smallvec::smallvec;

use super::*;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::ReplySnapshot;
use orbweb_protocol::value::ValueReply;

const SPACE: KeySpace = KeySpace::Database(0);

fn epoch(term: u64) -> Epoch {
    Epoch { term, owner: Incarnation(7) }
}

fn key(n: usize) -> ValueKey {
    ValueKey::new(SPACE, n.to_string().as_bytes()).expect("a short key")
}

fn value(ttl_ms: Option<u64>) -> Option<StoredValue> {
    Some(StoredValue::string("x".into(), ttl_ms))
}

fn change(key: ValueKey, term: u64, index: u64, value: Option<StoredValue>) -> ValuesSnapshot {
    let stamp = Stamp { epoch: epoch(term), index };
    let values = smallvec![ValueSnapshot {
        key,
        stamp,
        value,
        deleted_ago_ms: 0,
        committed: false,
        in_transaction: false
    }];
    ValuesSnapshot { values, ..ValuesSnapshot::new(epoch(term)) }
}

fn operation(number: u64) -> OperationId {
    OperationId { requester: Incarnation(1), number }
}

fn replied(term: u64, number: u64) -> ValuesSnapshot {
    let (operation, reply) = (operation(number), Some(ValueReply::Conflict));
    let replies = smallvec![ReplySnapshot { operation, reply, ttl_ms: REPLY_TTL_MS }];
    ValuesSnapshot { replies, ..ValuesSnapshot::new(epoch(term)) }
}

fn table_of<'a>(changes: impl IntoIterator<Item = &'a ValuesSnapshot>) -> ValueTable {
    let mut table = ValueTable::default();
    for change in changes {
        table.merge_part(change, Millis(0));
    }
    table
}

#[test]
fn without_a_history_a_tombstone_blocks_earlier_values_until_it_is_purged() {
    let mut table = table_of([&change(key(1), 1, 2, None), &change(key(1), 1, 1, value(None))]);
    assert_eq!(table.state(&key(1), Millis(0)).value, None);
    assert_eq!(table.purgeable_tombstones(Millis(TOMBSTONE_TTL_MS - 1)).count(), 0);
    let old: Vec<_> = table.purgeable_tombstones(Millis(TOMBSTONE_TTL_MS)).collect();
    table.purge(&old);
    assert_eq!((table.is_empty(), table.bytes, table.fingerprint()), (true, 0, 0));
}

#[test]
fn the_expiry_index_has_the_latest_ttl_of_each_key() {
    let ttls =
        [(1, Some(50)), (2, Some(20)), (3, Some(10)), (3, None), (4, Some(5)), (4, Some(90))];
    let changes: Vec<_> =
        (1..).zip(ttls).map(|(at, (n, ttl))| change(key(n), 1, at, value(ttl))).collect();
    let table = table_of(&changes);
    assert_eq!(table.state(&key(1), Millis(49)).value, value(Some(1)));
    assert_eq!(table.state(&key(1), Millis(50)).value, None);
    assert_eq!(table.expired_keys(Millis(50)).collect::<Vec<_>>(), [&key(2), &key(1)]);
    assert!(table.is_size_consistent());
}

#[test]
fn a_reserved_job_is_skipped_until_its_reservation_expires() {
    let [queue, other] = [b"a", b"b"].map(|name| QueueName::new(name).expect("a short name"));
    let job = |index| queue.job_key(Stamp { epoch: epoch(1), index });
    let table =
        table_of(&[change(job(1), 1, 3, value(Some(50))), change(job(2), 1, 2, value(None))]);
    assert_eq!(table.next_job(&queue, Millis(49)), Some(&job(2)));
    assert_eq!(table.expired_keys(Millis(50)).count(), 0);
    assert_eq!(table.next_job(&queue, Millis(50)), Some(&job(1)));
    assert_eq!(table.next_job(&other, Millis(50)), None);
}

#[test]
fn a_listing_returns_each_key_once() {
    let n = 2 * LIST_KEYS_MAX + 9;
    let mut keys: Vec<ValueKey> = (0..n).map(key).collect();
    keys.push(ValueKey::new(SPACE, b"").expect("a short key"));
    let mut changes: Vec<_> = keys.iter().map(|it| change(it.clone(), 1, 1, value(None))).collect();
    let elsewhere = ValueKey::new(KeySpace::Database(1), b"1").expect("a short key");
    changes.extend([change(elsewhere, 1, 1, value(None)), change(key(n), 1, 1, value(Some(5)))]);
    let (table, mut listed, mut from) = (table_of(&changes), Vec::new(), Some(0));
    while let Some(ValueResponse::Keys { keys, next }) =
        from.map(|it| table.list(SPACE, it, Millis(5)))
    {
        assert!(keys.len() <= LIST_KEYS_MAX);
        listed.extend(keys);
        from = next;
    }
    keys.sort();
    assert_eq!(listed, keys);
}

#[test]
fn a_reply_is_valid_until_a_later_owner_has_continued_without_it() {
    for order in [[replied(1, 1), replied(2, 2)], [replied(2, 2), replied(1, 1)]] {
        let mut table = table_of(&order);
        let is_valid = |table: &ValueTable, n| table.replies().get(operation(n)).is_some();
        assert!(
            table.replies().contains(operation(1)) && !is_valid(&table, 1) && is_valid(&table, 2)
        );
        table.merge_part(&replied(2, 1), Millis(0));
        assert!(is_valid(&table, 1), "the later owner has logged it again");
        table.apply(&replied(2, 3).into(), 2, None, Millis(1));
        assert!(
            !table.replies().contains(operation(1))
                && is_valid(&table, 2)
                && table.is_size_consistent()
        );
        table.expire_replies(|_| false, Millis(1 + REPLY_TTL_MS));
        assert!(table.is_empty());
    }
}

proptest! {
    #[test]
    fn merging_changes_is_commutative_and_idempotent(
        inputs in vec((0..20_usize, 1..4_u64, any::<bool>()), 1..40),
        repeats in vec(any::<prop::sample::Index>(), 0..60),
    ) {
        let make = |(index, (n, term, exists)): (u64, (usize, u64, bool))| {
            change(key(n), term, index, value(None).filter(|_| exists))
        };
        let changes: Vec<ValuesSnapshot> = (1..).zip(inputs).map(make).collect();
        let one = table_of(&changes);
        let other = table_of(repeats.iter().map(|pick| pick.get(&changes)).chain(changes.iter().rev()));
        let all = |table: &ValueTable| table.snapshot_entries(Millis(0)).collect::<Vec<_>>();
        prop_assert_eq!(all(&one), all(&other));
        prop_assert!(one == other && other.is_size_consistent());
    }
}
