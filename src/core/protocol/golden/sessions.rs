//! Samples of the frames for member lists and sessions (versions 6 to 8).
use super::*;
use crate::user::{PositionField, RecordState};

pub(super) fn frames() -> Vec<PeerFrame> {
    let (slot, epoch, options) = (SLOT, EPOCH, OPTIONS);
    let recoveries = [
        Recover::Last,
        Recover::Since(POSITION),
        Recover::Unread(Some(POSITION)),
        Recover::Again(Some(POSITION)),
    ];
    let queries = recoveries.map(|recover| Query::Subscribe { info: None, recover });
    let queries = queries.into_iter().chain([Query::Received(POSITION)]);
    let mut frames: Vec<PeerFrame> = queries
        .map(|query| PeerFrame::Query { number: 5, slot, epoch, channel: inbox(), options, query })
        .collect();

    let record = RecordState {
        channels: vec![channel()],
        revoked: vec![],
        starts: vec![(channel(), POSITION)],
        attributes: Some(vec![Attribute { key: "theme".into(), value: Bytes::from_static(b"1") }]),
        loss_age_ms: None,
    };
    let subscribed = Subscribed {
        position: Some(POSITION),
        user: record.into(),
        replay: Some(Replay { after: 3, is_complete: true }),
        ..Subscribed::default()
    };
    let start = PositionField::start_of(&channel()).set(POSITION, 5_000);
    let muted = Subscription { mutes_join_leave: true, ..Subscription::new(channel()) };
    let command = ControlCommand::Connections {
        user: inbox(),
        selector: ConnectionSelector::default(),
        action: ConnectionAction::Subscribe(muted.into()),
    };
    let members_digest = Some(info().digest());
    frames.extend([
        PeerFrame::Response { number: 5, response: Response::Subscribed(subscribed) },
        PeerFrame::Operation(Operation {
            slot,
            epoch,
            lowest_pending: 1,
            number: 1,
            channel: inbox(),
            options,
            body: OperationBody::User(start),
        }),
        PeerFrame::ControlCommand { number: 14, command: command.into() },
        PeerFrame::DigestResponse {
            slots: vec![SlotComparison { slot, equal: true, positions_digest: 9, members_digest }],
        },
    ]);
    frames
}

pub(super) fn frames_of_version_7() -> Vec<PeerFrame> {
    let (slot, epoch, options) = (SLOT, EPOCH, OPTIONS);
    let body = OperationBody::ClientAttribute(UserChange::Delete { key: "theme".into() });
    vec![
        PeerFrame::Operation(Operation {
            slot,
            epoch,
            lowest_pending: 1,
            number: 1,
            channel: inbox(),
            options,
            body,
        }),
        PeerFrame::Query {
            number: 5,
            slot,
            epoch,
            channel: inbox(),
            options,
            query: Query::Undelivered,
        },
        PeerFrame::Response { number: 5, response: Response::Undelivered(3) },
    ]
}
