//! Samples of what version 8 adds for pipelines, large reads and large strings.
use super::*;
use crate::collection::{CollectionOp, StreamOp};
use crate::value::*;

pub(super) fn frames() -> Vec<PeerFrame> {
    let key = Layout::default().key(2, b"k").expect("a short key");
    let op = Box::new(CollectionOp::Stream(StreamOp::LastId));
    let reads = vec![ValueRead::Metadata, ValueRead::Bytes, ValueRead::Members(op.clone())];
    let outcome = StepOutcome::new(StepStatus::Done(1), None);
    let mut batch = WriteBatch::default();
    batch.push([ValueStep::new(key.clone(), ValueEdit::Delete)]);

    let options = ChannelOptions::default();
    let query = |query| PeerFrame::Query {
        number: 1,
        slot: SLOT,
        epoch: EPOCH,
        channel: channel(),
        options,
        query: Query::Values(query),
    };
    let response = |value| PeerFrame::Response { number: 1, response: Response::Value(value) };
    vec![
        PeerFrame::Operation(Operation {
            slot: SLOT,
            epoch: EPOCH,
            number: 1,
            lowest_pending: 1,
            channel: channel(),
            options,
            body: OperationBody::Values(ValueRequest::Batch(batch).into()),
        }),
        query(ValueQuery::Batch { keys: vec![key.clone(); 3], reads }),
        query(ValueQuery::Page { key, op, reader: 9 }),
        response(ValueResponse::Outcomes(vec![outcome.clone()])),
        response(ValueResponse::Page(outcome, ValueVersion::ABSENT.into())),
    ]
}

pub(super) fn patch() -> PeerFrame {
    let key = Layout::default().key(2, b"k").expect("a short key");
    let patches = vec![Patch { offset: 70_000, bytes: "b".into() }];
    let deltas = vec![ValueDelta::Patch { key, patches, ttl_ms: Some(5), in_transaction: true }];
    let change = ValuesSnapshot { deltas, ..ValuesSnapshot::new(EPOCH) }.into();
    let changes = [Arc::new(Change::Values { change, lowest_pending: 1, link: None })].into();
    PeerFrame::Replicate { tails: vec![SlotTail { changes, ..replicas::tail() }] }
}
