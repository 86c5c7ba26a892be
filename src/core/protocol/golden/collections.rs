//! Samples of collections, key groups and scripts, which version 5 adds.
use std::ops::Bound;

use super::*;
use crate::backup::{Cursor, ExportQuery};
use crate::collection::*;
use crate::value::Layout;
use crate::value::*;

const A: Bytes = Bytes::from_static(b"a");

fn key() -> ValueKey {
    Layout::default().all_sharded().key(0, b"queues:a").expect("a short name")
}

fn score() -> Score {
    Score::new(1.5).expect("a number")
}

/// Each of them adds a member to a collection of its type.
fn additions() -> [CollectionOp; 4] {
    [
        CollectionOp::Hash(HashOp::Set(vec![(A, A)])),
        CollectionOp::Any(CollectionKind::Set, MemberOp::Insert(vec![(A, Bytes::new())])),
        CollectionOp::List(ListOp::Push { end: End::Back, elements: vec![A], if_exists: false }),
        CollectionOp::SortedSet(SortedSetOp::Add(vec![(A, score())], AddOptions::default())),
    ]
}

fn ops() -> Vec<CollectionOp> {
    let shared = [
        MemberOp::Count(Selection::Scores(Bound::Included(score()), Bound::Unbounded)),
        MemberOp::Get(vec![A]),
        MemberOp::Lengths(vec![A]),
        MemberOp::Read(RangeRead::new(
            Selection::Names(Bound::Excluded(A), Bound::Unbounded),
            Parts::Both,
        )),
        MemberOp::Read(RangeRead::new(Selection::Keys(A, A), Parts::Values)),
        MemberOp::Scan { cursor: 1, count: 2 },
        MemberOp::Sample { count: 1, distinct: true, seed: 2, parts: Parts::Names },
        MemberOp::Remove(vec![A]),
        MemberOp::Pop(End::Front, 2),
        MemberOp::RemoveRange { selection: Selection::ALL, in_steps: true },
    ];
    let list = [
        ListOp::Replace(1, A),
        ListOp::InsertAt { pivot: A, side: End::Back, element: A },
        ListOp::RemoveEqual(Search::first(A, End::Back)),
        ListOp::Trim(1, -2),
        ListOp::Find(Search::first(A, End::Front)),
    ];
    let others = [
        CollectionOp::Hash(HashOp::Add(A, -1)),
        CollectionOp::Set(SetOp::PopRandom { count: 1, seed: 2 }),
        CollectionOp::SortedSet(SortedSetOp::Increment(A, score(), AddOptions::default())),
        CollectionOp::SortedSet(SortedSetOp::Rank { name: A, reverse: true }),
    ];
    let shared = shared.into_iter().map(|op| CollectionOp::Any(CollectionKind::SortedSet, op));
    shared.chain(list.map(CollectionOp::List)).chain(others).chain(additions()).collect()
}

/// A change with the stored form of each type, and with each kind of delta.
fn change() -> ValuesSnapshot {
    let stored = additions().map(|op| {
        let mut value = None;
        ValueStep::new(key(), op.into()).run(&mut value);
        ValueSnapshot {
            key: key(),
            stamp: STAMP,
            value,
            deleted_ago_ms: 0,
            committed: true,
            in_transaction: false,
        }
    });
    let changes =
        vec![MemberChange::Put(A, A), MemberChange::Remove(A), MemberChange::RemoveRange(A, A)];
    let deltas =
        [MemberBase::Stored, MemberBase::New, MemberBase::Replaced, MemberBase::CopyOf(key())].map(
            |base| ValueDelta::Members {
                key: key(),
                kind: CollectionKind::List,
                base,
                changes: changes.clone(),
                ttl_ms: Some(9),
            },
        );
    let outputs = [
        (StepStatus::WrongType, Returned::Members(vec![(A, A)])),
        (StepStatus::OutOfRange, Returned::Values(vec![Some(A), None])),
        (StepStatus::Done(1), Returned::Numbers(vec![Some(1), None])),
    ];
    let outcomes = outputs.map(|(status, returned)| {
        let output = CollectionOutput { returned: Some(returned), rest: ops().pop() };
        StepOutcome { status, previous: None, output: Some(output.into()) }
    });
    let replies = [ValueReply::Executed(outcomes.into_iter().collect()), ValueReply::Script(A)]
        .map(|reply| ReplySnapshot { operation: OPERATION, reply: Some(reply), ttl_ms: 9 });
    ValuesSnapshot {
        epoch: EPOCH,
        values: stored.into_iter().collect(),
        replies: replies.into_iter().collect(),
        deltas: deltas.into(),
    }
}

pub(super) fn frames() -> Vec<PeerFrame> {
    let options = ChannelOptions::default();
    let edits = ops().into_iter().map(ValueEdit::from).chain([ValueEdit::CopyCollection(key())]);
    let steps = edits.map(|edit| ValueStep::new(key(), edit)).collect();
    let operations = [
        ValueRequest::Run(Transaction { guards: Vec::new(), steps }),
        ValueRequest::Script(ScriptRequest { key: key(), code: A }),
    ]
    .map(|request| {
        let (channel, body) = (channel(), OperationBody::Values(request.into()));
        PeerFrame::Operation(Operation {
            slot: SLOT,
            epoch: EPOCH,
            number: 1,
            lowest_pending: 1,
            channel,
            options,
            body,
        })
    });
    let from = Cursor::AfterMember { key: key(), name: A, fingerprint: 9 };
    let queries = [
        Query::Values(ValueQuery::Members(key(), ops().remove(0).into())),
        Query::Values(ValueQuery::AwaitMembers(key(), CollectionKind::List)),
        Query::Export(Box::new(ExportQuery { slot: SLOT, from, only_if_small: false })),
    ]
    .map(|query| PeerFrame::Query {
        number: 1,
        slot: SLOT,
        epoch: EPOCH,
        channel: channel(),
        options,
        query,
    });
    let response =
        Response::Value(ValueResponse::Outcome(StepOutcome::new(StepStatus::Done(1), None)));
    let changes =
        [Arc::new(Change::Values { change: change().into(), lowest_pending: 1, link: None })]
            .into();
    let others = [
        PeerFrame::Response { number: 1, response },
        PeerFrame::Replicate { tails: vec![SlotTail { changes, ..replicas::tail() }] },
    ];
    operations.into_iter().chain(queries).chain(others).collect()
}

/// Streams, which version 7 adds.
pub(super) fn stream_frames() -> Vec<PeerFrame> {
    let trim = Trim { len_max: 5, id_min: EntryId::MIN, limit: 2 };
    let appends = [NewId::NotBefore(1), NewId::At(2), NewId::Exact(EntryId::MIN)]
        .map(|id| StreamOp::Append { id, fields: A, if_exists: false, trim });
    let ops = appends
        .into_iter()
        .chain([StreamOp::Trim(trim), StreamOp::LastId])
        .map(CollectionOp::Stream)
        .chain([CollectionOp::Any(CollectionKind::Stream, MemberOp::Count(Selection::ALL))]);

    let queries = ops
        .map(|op| ValueQuery::Members(key(), op.into()))
        .chain([ValueQuery::AwaitEntries(key(), EntryId::MIN)]);
    queries
        .map(|query| PeerFrame::Query {
            number: 1,
            slot: SLOT,
            epoch: EPOCH,
            channel: channel(),
            options: OPTIONS,
            query: Query::Values(query),
        })
        .collect()
}

/// Checks that the frames contain every variant of the enums for collections.
pub(super) fn assert_covered(encoded: &[Vec<u8>]) {
    assert_all_covered::<CollectionOp>(encoded);
    assert_all_covered::<MemberOp>(encoded);
    assert_all_covered::<HashOp>(encoded);
    assert_all_covered::<SetOp>(encoded);
    assert_all_covered::<ListOp>(encoded);
    assert_all_covered::<SortedSetOp>(encoded);
    assert_all_covered::<StreamOp>(encoded);
    assert_all_covered::<NewId>(encoded);
    assert_all_covered::<Selection>(encoded);
    assert_all_covered::<Returned>(encoded);
    assert_all_covered::<MemberChange>(encoded);
    assert_all_covered::<MemberBase>(encoded);
}
