//! Samples of what frames carry.
use super::*;

pub(super) const NODE: Incarnation = Incarnation(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);
pub(super) const CLIENT: ClientId = ClientId(0xffee_ddcc_bbaa_9988_7766_5544_3322_1100);
pub(super) const SLOT: Slot = Slot(4711);
pub(super) const EPOCH: Epoch = Epoch { term: 7, owner: NODE };
pub(super) const STREAM: StreamEpoch = StreamEpoch { epoch: EPOCH, index: 3 };
pub(super) const AT: Position = Position { epoch: STREAM, offset: 300 };
pub(super) const STAMP: Stamp = Stamp { epoch: EPOCH, index: 9 };
pub(super) const OPERATION: OperationId = OperationId { gateway: NODE, number: 70_000 };
pub(super) const OPTIONS: ChannelOptions = ChannelOptions {
    history_size: 100,
    history_ttl_ms: 300_000,
    presence: true,
    join_leave: false,
};

pub(super) fn channel() -> Channel {
    Channel::parse("chat:lobby").expect("a name")
}

pub(super) fn inbox() -> Channel {
    Channel::inbox("alice").expect("a name")
}

pub(super) fn info() -> ClientInfo {
    let (conn_info, chan_info) = (Bytes::from_static(b"{\"n\":1}"), Bytes::new());
    ClientInfo { user: "alice".into(), client: CLIENT, conn_info, chan_info }
}

pub(super) fn message() -> Arc<Message> {
    Arc::new(Message {
        data: Bytes::from_static(b"{\"text\":\"hello\"}"),
        info: Some(info()),
        tags: BTreeMap::from([("lang".to_owned(), "en".to_owned())]),
        time_ms: 1_700_000_000_000,
    })
}

pub(super) fn publication() -> Publication {
    Publication { epoch: STREAM, offset: 301, message: message() }
}

pub(super) fn entry() -> EntryCopy {
    EntryCopy { publication: publication(), operation: OPERATION, ttl_ms: 299_000 }
}

pub(super) fn stamped(change: UserChange) -> Stamped {
    Stamped { stamp: STAMP, change }
}

pub(super) fn user_changes() -> Vec<UserChange> {
    vec![
        UserChange::Subscribe(channel()),
        UserChange::Unsubscribe(channel()),
        UserChange::Set { key: "theme".into(), value: Bytes::from_static(b"\"dark\"") },
        UserChange::Delete { key: "theme".into() },
        UserChange::Online,
        UserChange::Offline { ago_ms: 10_000 },
    ]
}

pub(super) fn queries() -> Vec<Query> {
    let history = History { limit: 10, since: Some(AT), reverse: true, bytes: 512 * 1024 };
    let subscribe = |info, recover| Query::Subscribe { info, recover };
    vec![
        subscribe(Some(info()), Recover::No),
        subscribe(None, Recover::From(AT)),
        subscribe(None, Recover::Offset(12)),
        subscribe(None, Recover::Unknown),
        Query::Resume(AT),
        Query::History(history),
        Query::Presence,
        Query::PresenceStats,
        Query::User,
        Query::Attributes(None),
        Query::Attributes(Some("theme".into())),
        Query::Fanout(message()),
        Query::Gateways,
    ]
}

pub(super) fn answers() -> Vec<Answer> {
    let subscribed = |position, user| {
        Answer::Subscribed(Subscribed {
            position,
            recovered: true,
            publications: vec![publication()],
            user,
        })
    };
    let codes = [
        ErrorCode::Internal,
        ErrorCode::Unauthorized,
        ErrorCode::UnknownChannel,
        ErrorCode::PermissionDenied,
        ErrorCode::MethodNotFound,
        ErrorCode::AlreadySubscribed,
        ErrorCode::LimitExceeded,
        ErrorCode::BadRequest,
        ErrorCode::NotAvailable,
        ErrorCode::TokenExpired,
        ErrorCode::Expired,
        ErrorCode::TooManyRequests,
        ErrorCode::UnrecoverablePosition,
        ErrorCode::NoMemory,
        ErrorCode::NoDisk,
    ];
    let mut answers = vec![
        subscribed(Some(AT), UserState::None),
        subscribed(None, UserState::Subscriptions(vec![channel()])),
        Answer::History { publications: vec![publication()], position: AT },
        Answer::Presence(vec![info()]),
        Answer::PresenceStats { clients: 3, users: 2 },
        Answer::User(UserState::Status(Status::Online)),
        Answer::User(UserState::Status(Status::Offline(5_000))),
        Answer::User(UserState::Status(Status::Unknown)),
        Answer::User(UserState::Revoking {
            channels: vec![channel()],
            revoked: vec![Revoked::Token("id-1".into()), Revoked::MadeBefore(1_700_000_000)],
        }),
        Answer::Attributes(vec![Attribute {
            key: "theme".into(),
            value: Bytes::from_static(b"\"dark\""),
        }]),
        Answer::Taken,
        Answer::Gateways(vec![NODE]),
    ];
    answers.extend(codes.map(Answer::Failed));
    answers
}

pub(super) fn outcomes() -> Vec<Outcome> {
    vec![
        Outcome::Published { position: Some(AT), copies: 2 },
        Outcome::Published { position: None, copies: 2 },
        Outcome::Changed { copies: 2 },
        Outcome::Expected(5),
        Outcome::NotOwner(Some(NODE)),
        Outcome::NotOwner(None),
        Outcome::Failed(ErrorCode::TooManyRequests),
        Outcome::Failed(ErrorCode::NoMemory),
    ]
}

pub(super) fn changes() -> Vec<Change> {
    let user = |stamped| Change::User {
        range: None,
        user: inbox(),
        ttl_ms: 120_000,
        operation: Some(OPERATION),
        stamped,
    };
    let publish = |follows, key| {
        let (channel, options) = (channel(), OPTIONS);
        Change::Publish { channel, options, follows, entry: entry(), key, event: None }
    };
    let mut changes = vec![
        publish(None, None),
        publish(Some(AT), Some("key-1".into())),
        Change::Begin { channel: channel(), options: OPTIONS, epoch: STREAM },
        Change::Forget { channel: channel(), position: AT },
        Change::ForgetUser { user: inbox(), upto: STAMP },
    ];
    changes.extend(user_changes().into_iter().map(|change| user(stamped(change))));
    changes
}

pub(super) fn slot_copy() -> SlotCopy {
    let sides = SidesCopy {
        epochs: vec![
            SideEpoch { epoch: STREAM, side: Side { first: 5, follows: Some(AT) } },
            SideEpoch { epoch: STREAM, side: Side { first: 1, follows: None } },
        ],
        names: vec![SideName { position: AT, operation: OPERATION }],
        gone: vec![DroppedSide { last: AT, before: 12 }],
        taken: vec![TakenEpoch { epoch: STREAM, upto: 13 }],
    };
    let stream = StreamCopy {
        channel: channel(),
        options: OPTIONS,
        lineage: vec![EpochStart { epoch: STREAM, first: 1 }],
        top: 301,
        low: 201,
        committed: 300,
        idle_ms: 40,
        after: 300,
        entries: vec![entry()],
        goes_on: false,
        sides,
        gap: 2,
    };
    let loose = LoosePublication { options: OPTIONS, follows: AT, entry: entry() };
    let field = FieldCopy { stamped: stamped(UserChange::Online), committed: true, age_ms: 77 };
    SlotCopy {
        slot: SLOT,
        applied: vec![OperationId { gateway: NODE, number: 70_000 }],
        streams: vec![stream],
        loose: vec![LooseCopy { channel: channel(), publication: loose }],
        keys: vec![KeyCopy {
            channel: channel(),
            key: "key-1".into(),
            operation: OPERATION,
            ttl_ms: 250_000,
            position: None,
        }],
        users: vec![UserCopy { user: inbox(), ttl_ms: 120_000, fields: vec![field] }],
        rare: None,
    }
}

pub(super) fn removal() -> Removal {
    Removal { names: vec![AT], ttl_ms: 300_000 }
}

/// A copy of a slot from a node that speaks version 2.
pub(super) fn slot_copy_2() -> SlotCopy {
    let mut copy = slot_copy();
    copy.keys.iter_mut().for_each(|key| key.position = Some(AT));
    copy
}

/// A copy of a slot with what few slots have.
pub(super) fn rare_copy() -> SlotCopy {
    let mut copy = slot_copy_2();
    copy.rare_mut().removed = vec![RemovedCopy { channel: channel(), removal: removal() }];
    copy
}

pub(super) fn past() -> PastEvents {
    PastEvents { epoch: EPOCH, upto: 8, dropped: 3, reported: 2 }
}

/// A copy of a slot with events for the operator's backend.
pub(super) fn copy_with_events() -> SlotCopy {
    let event =
        WaitingEvent { stamp: STAMP, subject: inbox(), came: true, ago_ms: 40, detail: None };
    let mut copy = rare_copy();
    copy.rare_mut().add_events(EventsCopy { waiting: vec![event], past: vec![past()] });
    copy
}

/// The same with events about a connection and a publication.
pub(super) fn copy_with_details() -> SlotCopy {
    let event = |subject, detail| {
        let detail = Some(Box::new(detail));
        WaitingEvent { stamp: STAMP, subject, came: true, ago_ms: 40, detail }
    };
    let publication = Detail::Publication { position: AT, message: message() };
    let connection = event(inbox(), Detail::Connection(CLIENT));
    let waiting = vec![connection, event(channel(), publication)];
    let mut copy = rare_copy();
    copy.rare_mut().add_events(EventsCopy { waiting, past: vec![] });
    copy
}

/// Changes that make events about connections and publications.
pub(super) fn changes_with_events() -> Vec<Arc<Change>> {
    let user = |change| {
        let (user, ttl_ms, stamped) = (inbox(), 120_000, stamped(change));
        Change::User { user, ttl_ms, operation: None, stamped, range: None }
    };
    let (channel, options, entry) = (channel(), OPTIONS, entry());
    let (follows, key, event) = (None, None, Some(Box::new(STAMP)));
    let publish = Change::Publish { channel, options, follows, entry, key, event };
    let connections = [UserChange::Connected(CLIENT), UserChange::Disconnected(CLIENT)];
    connections.map(user).into_iter().chain([publish]).map(Arc::new).collect()
}
