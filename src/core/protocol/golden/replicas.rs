//! Samples of what version 5 adds: the version vectors of values, their replica sets, and change ranges.
use super::*;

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

fn tail() -> SlotTail {
    let link = Some(ChangeLink { previous: 7, index: 10, merge_id: None });
    let changes = [
        Change::TakeOverValues { epoch: EPOCH, base: 99 },
        Change::Values { change: ValuesSnapshot::new(EPOCH).into(), lowest_pending: 1, link },
        Change::ForgetGateways { gateways: vec![NODE] },
        Change::IdempotencyKey {
            channel: channel(),
            key: "k".into(),
            operation: OPERATION,
            range: Some(RANGE),
        },
    ];
    let changes = changes.map(Arc::new).into();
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

pub(super) fn frames() -> Vec<PeerFrame> {
    let (slot, slots) = (SLOT, SlotRange { first: Slot(3), last: SLOT });
    let history = ValueHistory {
        origins: vec![HistoryOrigin { id: 77, horizon: 2 }],
        epochs: vec![EpochChanges { term: 7, owner: 5, last: 10 }],
        merge_id: None,
    };
    let known = KnownReplicaSet {
        set: set(),
        slots: vec![slots],
        is_from_owner: true,
        lease_remaining_ms: 400,
    };
    let follow_request =
        FollowRequest { slot, term: 7, number: 2, digest: 99, committed: true, urgent: true };
    let registration = Registration { set: set(), slots: vec![RangeTerm { slots, term: 7 }] };
    vec![
        table(TablePart::More, RecordsPart::More),
        table(
            TablePart::Last(TableVersion { history, committed: STAMP }),
            RecordsPart::Last(vec![RANGE]),
        ),
        PeerFrame::Replicate { tails: vec![tail()] },
        PeerFrame::Follow { slots: vec![follow_request] },
        PeerFrame::Register { number: 3, sets: vec![registration] },
        PeerFrame::Registered { number: 3, rejected: vec![SlotEpoch { slot, epoch: EPOCH }] },
        PeerFrame::Result { slot, number: 1, outcome: Outcome::Failed(ErrorCode::NoReplica) },
        PeerFrame::Promise(ClaimResponse {
            claim: 4,
            attempt: 1,
            part: 0,
            rejected: vec![],
            digests: vec![],
            interest: vec![],
            live: vec![],
            failed: vec![],
            last: true,
            omissions: Some(ClaimOmissions::default()),
            replica_sets: vec![known],
        }),
    ]
}
