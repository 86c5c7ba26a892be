//! Samples of what version 5 adds: the version vectors of values, their replica sets, and change ranges.
use super::*;
use crate::value::*;

const RANGE: ChangeRange = ChangeRange { term: 7, owner: 5, after: 2, last: 10 };

fn set() -> Arc<ReplicaSet> {
    let replica = NodeId { name: "n1".parse().expect("a name"), incarnation: NODE };
    Arc::new(ReplicaSet {
        epoch: EPOCH,
        number: 3,
        replicas: vec![replica.clone()],
        missing: vec![replica],
    })
}

fn table(part: TablePart, records: RecordsPart) -> PeerFrame {
    let mut snapshot = values::snapshot();
    snapshot.extensions_mut().values_mut(EPOCH).values[0].in_transaction = true;
    snapshot.extensions_mut().table_part = Some(part);
    snapshot.extensions_mut().records_part = Some(records);
    PeerFrame::Pulled { claim: 4, pull: 6, number: 0, snapshots: vec![snapshot], last: true }
}

pub(super) fn tail() -> SlotTail {
    let link = Some(ChangeLink { previous: 7, index: 10, merge_id: None });
    let changes = [
        Change::TakeOverValues { epoch: EPOCH, base: 99 },
        Change::Values { change: ValuesSnapshot::new(EPOCH).into(), lowest_pending: 1, link },
        Change::ForgetRequesters { requesters: vec![NODE] },
        Change::IdempotencyKey {
            channel: channel(),
            key: "k".into(),
            operation: OPERATION,
            range: Some(RANGE),
        },
    ];
    let changes = changes.into_iter().map(Arc::new).collect();
    SlotTail {
        slot: SLOT,
        term: 7,
        from: 1,
        after: 8,
        changes,
        committed: 8,
        commit_on_receipt: false,
    }
}

/// The frames that keep large values off the links, and the summary of a node's keys.
fn value_frames() -> Vec<PeerFrame> {
    let key = ValueKey::new(KeySpace::Database(0), b"k").expect("a short key");
    let deltas = vec![
        ValueDelta::Update {
            key: key.clone(),
            appended: "x".into(),
            ttl_ms: Some(9),
            in_transaction: false,
        },
        ValueDelta::Remove { key: key.clone(), needs_tombstone: true },
    ];
    let change = ValuesSnapshot { deltas, ..ValuesSnapshot::new(EPOCH) }.into();
    let link = Some(ChangeLink { previous: 7, index: 10, merge_id: None });
    let changes = [Change::Values { change, lowest_pending: 1, link }].map(Arc::new).into();
    let version = ValueVersion { stamp: None, exists: false, absent_at: Some(STAMP) };
    let state = ValueState { value: None, version, omitted_bytes: Some(3) };
    let length = ValueStep::new(key.clone(), ValueEdit::Length);
    let query = Query::Values(ValueQuery::Metadata(key));
    let summary = KeySummary {
        served: [Slot(3)].into_iter().collect(),
        with_keys: [Slot(3), Slot(9)].into_iter().collect(),
        counts: [(KeySpace::Database(0), KeyCount { keys: 2, with_ttl: 1 })].into(),
    };
    let options = ChannelOptions::default();
    let request = Arc::new(ValueRequest::Run(length.into()));
    let body = OperationBody::Values(ValueOperation { request, reserved: true });
    vec![
        PeerFrame::Operation(Operation {
            slot: SLOT,
            epoch: EPOCH,
            number: 1,
            lowest_pending: 1,
            channel: channel(),
            options,
            body,
        }),
        PeerFrame::Replicate { tails: vec![SlotTail { changes, ..tail() }] },
        PeerFrame::Query {
            number: 1,
            slot: SLOT,
            epoch: EPOCH,
            channel: channel(),
            options,
            query,
        },
        PeerFrame::Response { number: 1, response: Response::Value(ValueResponse::State(state)) },
        PeerFrame::ControlCommand {
            number: 1,
            command: ControlCommand::Keys(KeySpace::Jobs).into(),
        },
        PeerFrame::ControlResult { number: 1, result: ControlResult::Keys(summary.into()) },
    ]
}

pub(super) fn frames() -> Vec<PeerFrame> {
    let (slot, slots) = (SLOT, SlotRange { first: Slot(3), last: SLOT });
    let history = VersionVector {
        origins: vec![HistoryOrigin { id: 77, horizon: 2 }],
        epochs: vec![EpochChanges { term: 7, owner: 5, last: 10 }],
        merge_id: None,
        archive: vec![],
    };
    let archived = VersionVector {
        archive: vec![EpochChanges { term: 1, owner: 4, last: 6 }],
        ..history.clone()
    };
    let known = KnownReplicaSet {
        set: set(),
        slots: vec![slots],
        is_from_owner: true,
        lease_remaining_ms: 400,
        tracks_losses: false,
        loss_tracking: None,
        waited_ms: None,
    };
    let follow_request = FollowRequest {
        slot,
        term: 7,
        number: 2,
        digest: 99,
        committed: true,
        urgent: true,
        is_large: false,
    };
    let registration = Registration {
        set: set(),
        slots: vec![RangeTerm { slots, term: 7 }],
        tracks_losses: false,
        loss_tracking: None,
        waited_ms: None,
    };
    let frames = vec![
        table(TablePart::More, RecordsPart::More),
        table(
            TablePart::Last(TableVersion { history, committed: STAMP }),
            RecordsPart::Last(vec![RANGE]),
        ),
        table(
            TablePart::Last(TableVersion { history: archived, committed: STAMP }),
            RecordsPart::More,
        ),
        PeerFrame::Replicate { tails: vec![tail()] },
        PeerFrame::Follow { slots: vec![follow_request] },
        PeerFrame::Register { number: 3, sets: vec![registration] },
        PeerFrame::Registered { number: 3, rejected: vec![SlotEpoch { slot, epoch: EPOCH }] },
        PeerFrame::Result { slot, number: 1, outcome: Outcome::Failed(ErrorCode::NoReplica) },
        PeerFrame::Promise(ClaimResponse {
            predecessors: vec![],
            claim: 4,
            attempt: 1,
            part: 0,
            rejected: vec![],
            digests: vec![],
            reports: vec![],
            live: vec![],
            failed: vec![],
            last: true,
            omissions: Some(ClaimOmissions::default()),
            replica_sets: vec![known],
        }),
    ];
    [frames, value_frames()].concat()
}

/// Version 6.
pub(super) fn promise_with_predecessors() -> PeerFrame {
    let promise = frames().into_iter().find_map(|frame| match frame {
        PeerFrame::Promise(promise) => Some(promise),
        _ => None,
    });
    let run = crate::membership::Predecessor { incarnation: Incarnation(4), is_complete: true };
    PeerFrame::Promise(ClaimResponse { predecessors: vec![run], ..promise.expect("a promise") })
}

/// The frames that carry the flag for revocations (version 7).
pub(super) fn with_revocations() -> Vec<PeerFrame> {
    let mut frames = frames();
    frames.retain_mut(|frame| {
        let flag = match frame {
            PeerFrame::Register { sets, .. } => &mut sets[0].tracks_losses,
            PeerFrame::Promise(promise) => &mut promise.replica_sets[0].tracks_losses,
            _ => return false,
        };
        *flag = true;
        true
    });
    frames
}

/// The frames that say when revocations expire, and that some were lost (version 8).
pub(super) fn with_lost_revocations() -> Vec<PeerFrame> {
    let loss = KnownLoss { age_ms: 7_000, ttl_ms: 50_000, replicas: vec![Incarnation(4)] };
    let known = Some(LossTracking { ttl_ms: 60_000, loss: Some(loss) });
    let mut frames = with_revocations();
    for frame in &mut frames {
        match frame {
            PeerFrame::Register { sets, .. } => sets[0].loss_tracking.clone_from(&known),
            PeerFrame::Promise(promise) => promise.replica_sets[0].loss_tracking.clone_from(&known),
            _ => unreachable!("only these have the flag"),
        }
    }

    let user = UserState::Subscriptions(vec![channel()]).with_loss(7_000);
    frames.push(PeerFrame::Response { number: 5, response: Response::User(user) });
    frames
}

/// The state of a user whose replicas are missing (version 9).
pub(super) fn partial_record() -> PeerFrame {
    let deletions = vec![UserChange::Unsubscribe(channel())];
    let user = UserState::Subscriptions(Vec::new()).into_partial(deletions);
    PeerFrame::Response { number: 5, response: Response::User(user) }
}

/// The frames that say how long slots have waited for their replicas (version 8).
pub(super) fn with_waits() -> Vec<PeerFrame> {
    let mut frames = frames();
    frames.retain_mut(|frame| {
        let waited_ms = match frame {
            PeerFrame::Register { sets, .. } => &mut sets[0].waited_ms,
            PeerFrame::Promise(promise) => &mut promise.replica_sets[0].waited_ms,
            _ => return false,
        };
        *waited_ms = Some(9_000);
        true
    });
    frames
}

/// The change that replicates the gaps of a stream (version 8).
pub(super) fn gaps() -> PeerFrame {
    let gaps = vec![ForkGap { last: POSITION, gap_offset: 4 }];
    let change = Change::Gaps { channel: channel(), position: POSITION, gaps, epoch: Some(STREAM) };
    PeerFrame::Replicate { tails: vec![SlotTail { changes: [Arc::new(change)].into(), ..tail() }] }
}

/// The frames of version 8 with which a node recalls promises.
pub(super) fn recall() -> Vec<PeerFrame> {
    let slots = vec![SlotRange { first: Slot(3), last: SLOT }];
    let promises = vec![PromisedSlots { epoch: EPOCH, slots }];
    vec![PeerFrame::Recall, PeerFrame::Recalled { promises, is_voter: true, replica_sets: vec![] }]
}
