//! Samples of all that version 4 says about values and queues.
use smallvec::smallvec;

use super::*;
use crate::protocol::value::*;

const BYTES: Bytes = Bytes::from_static(b"41");
const VERSION: ValueVersion = ValueVersion { stamp: Some(STAMP), is_there: true };

fn key() -> ValueKey {
    ValueKey::new(KeySpace::Database(2), b"visits").expect("a short name")
}

fn queue() -> QueueName {
    QueueName::new(b"mails").expect("a short name")
}

fn stored() -> Option<StoredValue> {
    Some(StoredValue { bytes: BYTES, ttl_ms: Some(60_000) })
}

pub(super) fn bodies() -> Vec<Body> {
    let step = |when, edit| ValueStep { key: key(), when, edit, tells: true };
    let steps = smallvec![
        step(Condition::Always, ValueEdit::Nothing),
        step(Condition::Absent, ValueEdit::Set(BYTES, Lifespan::Ms(500))),
        step(Condition::Present, ValueEdit::Set(BYTES, Lifespan::Unchanged)),
        step(Condition::Equals(BYTES), ValueEdit::Delete),
        step(Condition::EndsWithin { least_ms: 1, most_ms: 2 }, ValueEdit::End(Lifespan::Endless)),
        step(Condition::Always, ValueEdit::Add(-3)),
        step(Condition::Always, ValueEdit::Append(BYTES)),
    ];
    let guards = vec![ValueGuard { key: key(), version: VERSION }];
    let requests = [
        ValueRequest::Run(Transaction { guards, steps }),
        ValueRequest::Enqueue { queue: queue(), job: BYTES },
        ValueRequest::Take(queue()),
    ];
    let body =
        |request| Body::Values(ValueOperation { request: Arc::new(request), reserved: true });
    requests.map(body).into()
}

pub(super) fn outcomes() -> Vec<Outcome> {
    let ends = [
        StepEnd::Done(42),
        StepEnd::Skipped,
        StepEnd::NotANumber,
        StepEnd::Overflow,
        StepEnd::TooLong,
    ];
    let replies = [
        ValueReply::Ran(
            ends.into_iter().map(|end| StepOutcome { end, before: stored() }).collect(),
        ),
        ValueReply::Outdated,
        ValueReply::Queued(queue().job(STAMP)),
        ValueReply::Lent(Some(LentJob { key: queue().job(STAMP), bytes: BYTES })),
    ];
    replies.map(Outcome::Values).into()
}

pub(super) fn queries() -> Vec<Query> {
    let list = ValueQuery::List { slot: SLOT, space: KeySpace::Variables, from: 7 };
    [ValueQuery::Read(key()), list, ValueQuery::Reserve(queue())].map(Query::Values).into()
}

pub(super) fn answers() -> Vec<Answer> {
    let state = ValueAnswer::State(ValueState { value: stored(), version: VERSION });
    let keys = ValueAnswer::Keys { keys: vec![key()], next: Some(8) };
    [state, keys, ValueAnswer::Turn].map(Answer::Value).into()
}

fn values() -> ValuesCopy {
    let value = ValueCopy {
        key: key(),
        stamp: STAMP,
        value: stored(),
        gone_ms: 0,
        committed: true,
        in_transaction: false,
    };
    let reply =
        ReplyCopy { operation: OPERATION, reply: Some(ValueReply::Outdated), ttl_ms: 9_000 };
    ValuesCopy { epoch: EPOCH, values: smallvec![value], replies: smallvec![reply] }
}

pub(super) fn changes() -> Vec<Arc<Change>> {
    let forget = Change::ForgetValues { keys: vec![ForgottenKey { key: key(), stamp: STAMP }] };
    vec![
        Change::Values { change: values().into(), lowest: 69_999, link: None }.into(),
        forget.into(),
    ]
}

pub(super) fn copy() -> SlotCopy {
    let mut copy = rare_copy();
    *copy.rare_mut().values_mut(EPOCH) = values();
    copy
}

/// Checks that the frames show every variant of the enums for values.
pub(super) fn assert_shown(encoded: &[Vec<u8>]) {
    assert_all_shown::<ValueRequest>(encoded);
    assert_all_shown::<ValueReply>(encoded);
    assert_all_shown::<ValueQuery>(encoded);
    assert_all_shown::<ValueAnswer>(encoded);
    assert_all_shown::<KeySpace>(encoded);
    assert_all_shown::<Condition>(encoded);
    assert_all_shown::<ValueEdit>(encoded);
    assert_all_shown::<Lifespan>(encoded);
    assert_all_shown::<StepEnd>(encoded);
}
