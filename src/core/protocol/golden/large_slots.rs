//! Samples of what version 6 adds for large slots and layouts.
use super::*;
use crate::value::*;

const LINK: ChangeLink = ChangeLink { previous: 7, index: 10, merge_id: None };

fn pulled(part: TablePart) -> PeerFrame {
    let mut snapshot = values::snapshot();
    snapshot.extensions_mut().table_part = Some(part);
    PeerFrame::Pulled { claim: 4, pull: 6, number: 0, snapshots: vec![snapshot], last: true }
}

fn catch_up() -> Vec<PeerFrame> {
    let epochs = vec![EpochChanges { term: 7, owner: 5, last: 10 }];
    let history = VersionVector { origins: vec![], epochs, ..VersionVector::default() };
    let version = TableVersion { history, committed: STAMP };
    let table = Some(Box::new(KnownTable { epoch: EPOCH, version: version.clone() }));
    let change = Arc::new(ValuesSnapshot::new(EPOCH));
    let recent = [TableChange::TakeOver(EPOCH, 99), TableChange::Values(change.clone(), 1, LINK)];
    let recent = recent.map(|change| RecentChange { change, age_ms: 30 });
    let changes = [Arc::new(Change::ValuesPart { change, link: LINK, number: 2 })].into();
    let follow = FollowRequest {
        slot: SLOT,
        term: 7,
        number: 2,
        digest: 99,
        committed: true,
        urgent: false,
        is_large: true,
    };
    let slots = vec![SlotPositions { slot: SLOT, streams: vec![], table }];
    vec![
        PeerFrame::Pull { claim: 4, pull: 6, slots },
        pulled(TablePart::Changes(recent.into())),
        pulled(TablePart::Omitted(version)),
        PeerFrame::Follow { slots: vec![follow] },
        PeerFrame::Replicate { tails: vec![SlotTail { changes, ..replicas::tail() }] },
    ]
}

fn layouts() -> Vec<PeerFrame> {
    let key = Layout::default().key(2, b"k").expect("a short key");
    let query = Query::Values(ValueQuery::Many { keys: vec![key], needs_bytes: true });
    let state = ValueState { value: None, version: ValueVersion::ABSENT, omitted_bytes: None };
    let response = |it| PeerFrame::Response { number: 1, response: Response::Value(it) };
    let options = ChannelOptions::default();
    vec![
        PeerFrame::Query {
            number: 1,
            slot: SLOT,
            epoch: EPOCH,
            channel: channel(),
            options,
            query,
        },
        response(ValueResponse::States(vec![state])),
        response(ValueResponse::Misplaced),
        PeerFrame::Result {
            slot: SLOT,
            number: 1,
            outcome: Outcome::Values(ValueReply::Misplaced),
        },
    ]
}

fn flush() -> Vec<PeerFrame> {
    let key = Layout::default().key(2, b"").expect("a short key");
    let request = ValueRequest::Run(ValueStep::new(key.clone(), ValueEdit::FlushSpace).into());
    let deltas = vec![ValueDelta::FlushSpace { key }];
    let change = ValuesSnapshot { deltas, ..ValuesSnapshot::new(EPOCH) }.into();
    let changes = [Arc::new(Change::Values { change, lowest_pending: 1, link: Some(LINK) })].into();
    vec![
        PeerFrame::Operation(Operation {
            slot: SLOT,
            epoch: EPOCH,
            number: 1,
            lowest_pending: 1,
            channel: channel(),
            options: ChannelOptions::default(),
            body: OperationBody::Values(request.into()),
        }),
        PeerFrame::Replicate { tails: vec![SlotTail { changes, ..replicas::tail() }] },
    ]
}

pub(super) fn frames() -> Vec<PeerFrame> {
    [catch_up(), layouts(), flush()].concat()
}
