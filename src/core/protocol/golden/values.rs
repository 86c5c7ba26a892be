//! Samples of all types for values and queues in version 4.
use smallvec::smallvec;

use super::*;
use crate::value::*;

const BYTES: Bytes = Bytes::from_static(b"41");
const VERSION: ValueVersion = ValueVersion { stamp: Some(STAMP), exists: true, absent_at: None };

fn key() -> ValueKey {
    ValueKey::new(KeySpace::Database(2), b"visits").expect("a short name")
}

fn queue() -> QueueName {
    QueueName::new(b"mails").expect("a short name")
}

fn stored() -> Option<StoredValue> {
    Some(StoredValue::string(BYTES, Some(60_000)))
}

pub(super) fn bodies() -> Vec<OperationBody> {
    let step = |condition, edit| ValueStep { key: key(), condition, edit, return_previous: true };
    let steps = smallvec![
        step(Condition::Always, ValueEdit::ReadOnly),
        step(Condition::Absent, ValueEdit::Set(BYTES, Ttl::Ms(500))),
        step(Condition::Present, ValueEdit::Set(BYTES, Ttl::Unchanged)),
        step(Condition::Equals(BYTES), ValueEdit::Delete),
        step(Condition::TtlWithin { min_ms: 1, max_ms: 2 }, ValueEdit::SetTtl(Ttl::Infinite)),
        step(Condition::Always, ValueEdit::Add(-3)),
        step(Condition::Always, ValueEdit::Append(BYTES)),
    ];
    let guards = vec![ValueGuard { key: key(), version: VERSION }];
    let requests = [
        ValueRequest::Run(Transaction { guards, steps }),
        ValueRequest::Enqueue { queue: queue(), job: BYTES },
        ValueRequest::Take(queue()),
    ];
    let body = |request| {
        OperationBody::Values(ValueOperation { request: Arc::new(request), reserved: true })
    };
    requests.map(body).into()
}

pub(super) fn outcomes() -> Vec<Outcome> {
    let statuses = [
        StepStatus::Done(42),
        StepStatus::Skipped,
        StepStatus::NotANumber,
        StepStatus::Overflow,
        StepStatus::TooLong,
    ];
    let replies = [
        ValueReply::Executed(
            statuses.into_iter().map(|status| StepOutcome::new(status, stored())).collect(),
        ),
        ValueReply::Conflict,
        ValueReply::Queued(queue().job_key(STAMP)),
        ValueReply::Leased(Some(LeasedJob { key: queue().job_key(STAMP), bytes: BYTES })),
    ];
    replies.map(Outcome::Values).into()
}

pub(super) fn early_reply() -> PeerFrame {
    PeerFrame::Result { slot: SLOT, number: 7, outcome: Outcome::Unchanged(ValueReply::Conflict) }
}

pub(super) fn queries() -> Vec<Query> {
    let list = ValueQuery::List { slot: SLOT, space: KeySpace::Variables, from: 7 };
    [ValueQuery::Read(key()), list, ValueQuery::Reserve(queue())].map(Query::Values).into()
}

pub(super) fn responses() -> Vec<Response> {
    let state =
        ValueResponse::State(ValueState { value: stored(), version: VERSION, omitted_bytes: None });
    let keys = ValueResponse::Keys { keys: vec![key()], next: Some(8) };
    [state, keys, ValueResponse::JobAvailable].map(Response::Value).into()
}

fn values() -> ValuesSnapshot {
    let value = ValueSnapshot {
        key: key(),
        stamp: STAMP,
        value: stored(),
        deleted_ago_ms: 0,
        committed: true,
        in_transaction: false,
    };
    let reply =
        ReplySnapshot { operation: OPERATION, reply: Some(ValueReply::Conflict), ttl_ms: 9_000 };
    ValuesSnapshot {
        epoch: EPOCH,
        values: smallvec![value],
        replies: smallvec![reply],
        deltas: vec![],
    }
}

pub(super) fn changes() -> Vec<Arc<Change>> {
    let purge = Change::PurgeValueTombstones { keys: vec![PurgedKey { key: key(), stamp: STAMP }] };
    vec![
        Change::Values { change: values().into(), lowest_pending: 69_999, link: None }.into(),
        purge.into(),
    ]
}

pub(super) fn snapshot() -> SlotSnapshot {
    let mut snapshot = snapshot_with_extensions();
    *snapshot.extensions_mut().values_mut(EPOCH) = values();
    snapshot
}

/// Checks that the frames contain every variant of the enums for values.
pub(super) fn assert_covered(encoded: &[Vec<u8>]) {
    assert_all_covered::<ValueRequest>(encoded);
    assert_all_covered::<ValueReply>(encoded);
    assert_all_covered::<ValueQuery>(encoded);
    assert_all_covered::<ValueResponse>(encoded);
    assert_all_covered::<KeySpace>(encoded);
    assert_all_covered::<Condition>(encoded);
    assert_all_covered::<ValueEdit>(encoded);
    assert_all_covered::<Ttl>(encoded);
    assert_all_covered::<StepStatus>(encoded);
    assert_all_covered::<TablePart>(encoded);
    assert_all_covered::<TableChange>(encoded);
}
