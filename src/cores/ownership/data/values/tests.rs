//! Tables of values: what they show, how they merge, and what time does to them.
mod histories;

use proptest::collection::vec;
use proptest::prelude::*;
use smallvec::smallvec;

use super::*;
use crate::protocol::ids::Incarnation;
use crate::protocol::message::OperationId;
use crate::protocol::peer::ReplyCopy;
use crate::protocol::value::ValueReply;

const SPACE: KeySpace = KeySpace::Database(0);

fn epoch(term: u64) -> Epoch {
    Epoch { term, owner: Incarnation(7) }
}

fn key(n: usize) -> ValueKey {
    ValueKey::new(SPACE, n.to_string().as_bytes()).expect("a short key")
}

fn value(ttl_ms: Option<u64>) -> Option<StoredValue> {
    Some(StoredValue { bytes: "x".into(), ttl_ms })
}

fn change(key: ValueKey, term: u64, index: u64, value: Option<StoredValue>) -> ValuesCopy {
    let stamp = Stamp { epoch: epoch(term), index };
    let values = smallvec![ValueCopy {
        key,
        stamp,
        value,
        gone_ms: 0,
        committed: false,
        in_transaction: false
    }];
    ValuesCopy { values, ..ValuesCopy::new(epoch(term)) }
}

fn operation(number: u64) -> OperationId {
    OperationId { gateway: Incarnation(1), number }
}

fn replied(term: u64, number: u64) -> ValuesCopy {
    let (operation, reply) = (operation(number), Some(ValueReply::Outdated));
    let replies = smallvec![ReplyCopy { operation, reply, ttl_ms: REPLY_MS }];
    ValuesCopy { replies, ..ValuesCopy::new(epoch(term)) }
}

fn table_of<'a>(changes: impl IntoIterator<Item = &'a ValuesCopy>) -> ValueTable {
    let mut table = ValueTable::default();
    changes.into_iter().for_each(|change| table.merge_part(change, Millis(0)));
    table
}

#[test]
fn a_value_ends_and_its_tombstone_keeps_earlier_ones_away_until_it_is_forgotten() {
    let earlier = change(key(1), 1, 1, value(None));
    let mut table = table_of([&change(key(1), 1, 2, value(Some(50)))]);
    assert_eq!(table.state(&key(1), Millis(49)).value, value(Some(1)));
    assert_eq!(table.state(&key(1), Millis(50)).value, None);
    let fingerprint = table.fingerprint();
    table.expire(Millis(60));
    table.merge_part(&earlier, Millis(60));
    assert_eq!((table.state(&key(1), Millis(60)).value, table.fingerprint()), (None, fingerprint));
    assert!(table.idle(Millis(49 + TOMBSTONE_MS)).is_empty());
    table.forget(&table.idle(Millis(50 + TOMBSTONE_MS)));
    assert_eq!((table.is_empty(), table.bytes, table.fingerprint()), (true, 0, 0));
}

#[test]
fn a_job_that_is_lent_is_passed_over_and_comes_back() {
    let [queue, other] = [b"a", b"b"].map(|name| QueueName::new(name).expect("a short name"));
    let job = |index| queue.job(Stamp { epoch: epoch(1), index });
    let mut table =
        table_of(&[change(job(1), 1, 3, value(Some(50))), change(job(2), 1, 2, value(None))]);
    assert_eq!(table.next_job(&queue, Millis(49)), Some(&job(2)));
    table.expire(Millis(50));
    assert_eq!(table.next_job(&queue, Millis(50)), Some(&job(1)));
    assert_eq!(table.next_job(&other, Millis(50)), None);
}

#[test]
fn a_listing_meets_each_key_once() {
    let n = 2 * LISTED_MAX + 9;
    let mut keys: Vec<ValueKey> = (0..n).map(key).collect();
    keys.push(ValueKey::new(SPACE, b"").expect("a short key"));
    let mut changes: Vec<_> = keys.iter().map(|it| change(it.clone(), 1, 1, value(None))).collect();
    let elsewhere = ValueKey::new(KeySpace::Database(1), b"1").expect("a short key");
    changes.extend([change(elsewhere, 1, 1, value(None)), change(key(n), 1, 1, value(Some(5)))]);
    let (table, mut met, mut from) = (table_of(&changes), Vec::new(), Some(0));
    while let Some(ValueAnswer::Keys { keys, next }) =
        from.map(|it| table.list(SPACE, it, Millis(5)))
    {
        assert!(keys.len() <= LISTED_MAX);
        met.extend(keys);
        from = next;
    }
    keys.sort();
    assert_eq!(met, keys);
}

#[test]
fn a_reply_counts_until_a_later_owner_has_worked_without_it() {
    for order in [[replied(1, 1), replied(2, 2)], [replied(2, 2), replied(1, 1)]] {
        let mut table = table_of(&order);
        let counts = |table: &ValueTable, n| table.replies().of(operation(n)).is_some();
        assert!(table.replies().has(operation(1)) && !counts(&table, 1) && counts(&table, 2));
        table.merge_part(&replied(2, 1), Millis(0));
        assert!(counts(&table, 1), "the later owner has logged it again");
        table.apply(&replied(2, 3).into(), 2, None, Millis(1));
        assert!(!table.replies().has(operation(1)) && counts(&table, 2) && table.is_weighed());
        table.expire(Millis(1 + REPLY_MS));
        assert!(table.is_empty());
    }
}

proptest! {
    #[test]
    fn changes_merge_to_the_same_in_any_order_and_any_number_of_times(
        drawn in vec((0..20_usize, 1..4_u64, any::<bool>()), 1..40),
        again in vec(any::<prop::sample::Index>(), 0..60),
    ) {
        let make = |(index, (n, term, is_there)): (u64, (usize, u64, bool))| {
            change(key(n), term, index, value(None).filter(|_| is_there))
        };
        let changes: Vec<ValuesCopy> = (1..).zip(drawn).map(make).collect();
        let one = table_of(&changes);
        let other = table_of(again.iter().map(|at| at.get(&changes)).chain(changes.iter().rev()));
        let all = |table: &ValueTable| table.copies(Millis(0)).collect::<Vec<_>>();
        prop_assert_eq!(all(&one), all(&other));
        prop_assert!(one == other && other.is_weighed());
    }
}
