//! Samples of the types inside frames.
use super::*;

pub(super) const NODE: Incarnation = Incarnation(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);
pub(super) const CLIENT: ClientId = ClientId(0xffee_ddcc_bbaa_9988_7766_5544_3322_1100);
pub(super) const SLOT: Slot = Slot(4711);
pub(super) const EPOCH: Epoch = Epoch { term: 7, owner: NODE };
pub(super) const STREAM: StreamEpoch = StreamEpoch { epoch: EPOCH, index: 3 };
pub(super) const POSITION: Position = Position { epoch: STREAM, offset: 300 };
pub(super) const STAMP: Stamp = Stamp { epoch: EPOCH, index: 9 };
pub(super) const OPERATION: OperationId = OperationId { requester: NODE, number: 70_000 };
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

pub(super) fn entry() -> EntrySnapshot {
    EntrySnapshot { publication: publication(), operation: OPERATION, ttl_ms: 299_000 }
}

pub(super) fn stamped(change: UserChange) -> StampedChange {
    StampedChange { stamp: STAMP, change }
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
    let history =
        HistoryQuery { limit: 10, since: Some(POSITION), reverse: true, bytes: 512 * 1024 };
    let subscribe = |info, recover| Query::Subscribe { info, recover };
    vec![
        subscribe(Some(info()), Recover::No),
        subscribe(None, Recover::From(POSITION)),
        subscribe(None, Recover::Offset(12)),
        subscribe(None, Recover::Unknown),
        Query::Resume(POSITION),
        Query::History(history),
        Query::Presence,
        Query::PresenceStats,
        Query::User,
        Query::Attributes(None),
        Query::Attributes(Some("theme".into())),
        Query::Fanout(message()),
        Query::Requesters,
    ]
}

pub(super) fn responses() -> Vec<Response> {
    let subscribed = |position, user| {
        Response::Subscribed(Subscribed {
            position,
            recovered: true,
            publications: vec![publication()],
            user,
            replay: None,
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
    let mut responses = vec![
        subscribed(Some(POSITION), UserState::None),
        subscribed(None, UserState::Subscriptions(vec![channel()])),
        Response::History { publications: vec![publication()], position: POSITION },
        Response::Presence(vec![info()]),
        Response::PresenceStats { clients: 3, users: 2 },
        Response::User(UserState::Status(Status::Online)),
        Response::User(UserState::Status(Status::Offline(5_000))),
        Response::User(UserState::Status(Status::Unknown)),
        Response::User(UserState::WithRevocations {
            channels: vec![channel()],
            revoked: vec![
                TokenRevocation::Token("id-1".into()),
                TokenRevocation::IssuedBefore(1_700_000_000),
            ],
        }),
        Response::Attributes(vec![Attribute {
            key: "theme".into(),
            value: Bytes::from_static(b"\"dark\""),
        }]),
        Response::Accepted,
        Response::Requesters(vec![NODE]),
    ];
    responses.extend(codes.map(Response::Failed));
    responses
}

pub(super) fn outcomes() -> Vec<Outcome> {
    vec![
        Outcome::Published { position: Some(POSITION), replicas: 2 },
        Outcome::Published { position: None, replicas: 2 },
        Outcome::Changed { replicas: 2 },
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
    let publish = |previous, key| {
        let (channel, options) = (channel(), OPTIONS);
        Change::Publish { channel, options, previous, entry: entry(), key, event: None }
    };
    let mut changes = vec![
        publish(None, None),
        publish(Some(POSITION), Some("key-1".into())),
        Change::CreateStream { channel: channel(), options: OPTIONS, epoch: STREAM },
        Change::DeleteStream { channel: channel(), position: POSITION },
        Change::PurgeUserTombstones { user: inbox(), up_to: STAMP },
    ];
    changes.extend(user_changes().into_iter().map(|change| user(stamped(change))));
    changes
}

pub(super) fn slot_snapshot() -> SlotSnapshot {
    let forks = ForksSnapshot {
        epochs: vec![
            ForkEpoch { epoch: STREAM, start: ForkStart { first: 5, previous: Some(POSITION) } },
            ForkEpoch { epoch: STREAM, start: ForkStart { first: 1, previous: None } },
        ],
        positions: vec![ForkPosition { position: POSITION, operation: OPERATION }],
        gaps: vec![ForkGap { last: POSITION, gap_offset: 12 }],
        merged: vec![MergedEpoch { epoch: STREAM, up_to: 13 }],
    };
    let stream = StreamSnapshot {
        channel: channel(),
        options: OPTIONS,
        epoch_history: vec![EpochStart { epoch: STREAM, first: 1 }],
        last_offset: 301,
        low: 201,
        committed: 300,
        idle_ms: 40,
        after: 300,
        entries: vec![entry()],
        has_more: false,
        forks,
        gap: 2,
    };
    let detached = DetachedPublication { options: OPTIONS, previous: POSITION, entry: entry() };
    let field = FieldSnapshot { stamped: stamped(UserChange::Online), committed: true, age_ms: 77 };
    SlotSnapshot {
        slot: SLOT,
        applied: vec![OperationId { requester: NODE, number: 70_000 }],
        streams: vec![stream],
        detached: vec![DetachedSnapshot { channel: channel(), publication: detached }],
        keys: vec![KeySnapshot {
            channel: channel(),
            key: "key-1".into(),
            operation: OPERATION,
            ttl_ms: 250_000,
            position: None,
        }],
        users: vec![UserSnapshot { user: inbox(), ttl_ms: 120_000, fields: vec![field] }],
        extensions: None,
    }
}

pub(super) fn removal() -> Removal {
    Removal { last_positions: vec![POSITION], ttl_ms: 300_000 }
}

/// A slot snapshot from a node of protocol version 2.
pub(super) fn slot_snapshot_v2() -> SlotSnapshot {
    let mut snapshot = slot_snapshot();
    for key in &mut snapshot.keys {
        key.position = Some(POSITION);
    }
    snapshot
}

/// A slot snapshot with extensions.
pub(super) fn snapshot_with_extensions() -> SlotSnapshot {
    let mut snapshot = slot_snapshot_v2();
    snapshot.extensions_mut().removed =
        vec![RemovalSnapshot { channel: channel(), removal: removal() }];
    snapshot
}

pub(super) fn watermark() -> EventWatermark {
    EventWatermark { epoch: EPOCH, up_to: 8, dropped: 3, reported: 2 }
}

/// A slot snapshot with webhook events.
pub(super) fn snapshot_with_events() -> SlotSnapshot {
    let event =
        PendingEvent { stamp: STAMP, subject: inbox(), is_present: true, ago_ms: 40, detail: None };
    let mut snapshot = snapshot_with_extensions();
    snapshot
        .extensions_mut()
        .add_events(EventsSnapshot { pending: vec![event], watermarks: vec![watermark()] });
    snapshot
}

/// A slot snapshot with webhook events about a connection and a publication.
pub(super) fn snapshot_with_publication_events() -> SlotSnapshot {
    let event = |subject, detail| {
        let detail = Some(Box::new(detail));
        PendingEvent { stamp: STAMP, subject, is_present: true, ago_ms: 40, detail }
    };
    let publication = EventDetail::Publication { position: POSITION, message: message() };
    let connection = event(inbox(), EventDetail::Connection(CLIENT));
    let pending = vec![connection, event(channel(), publication)];
    let mut snapshot = snapshot_with_extensions();
    snapshot.extensions_mut().add_events(EventsSnapshot { pending, watermarks: vec![] });
    snapshot
}

/// Changes that trigger webhook events about connections and publications.
pub(super) fn changes_with_events() -> Vec<Arc<Change>> {
    let user = |change| {
        let (user, ttl_ms, stamped) = (inbox(), 120_000, stamped(change));
        Change::User { user, ttl_ms, operation: None, stamped, range: None }
    };
    let (channel, options, entry) = (channel(), OPTIONS, entry());
    let (previous, key, event) = (None, None, Some(Box::new(STAMP)));
    let publish = Change::Publish { channel, options, previous, entry, key, event };
    let connections = [UserChange::Connected(CLIENT), UserChange::Disconnected(CLIENT)];
    connections.map(user).into_iter().chain([publish]).map(Arc::new).collect()
}
