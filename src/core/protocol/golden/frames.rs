//! Samples of each kind of frame.
use super::*;

/// Frames from requesters to owners and back.
pub(super) fn requests() -> Vec<PeerFrame> {
    let (slot, epoch, options) = (SLOT, EPOCH, OPTIONS);
    let operation = |channel, body| {
        PeerFrame::Operation(Operation {
            slot,
            epoch,
            lowest_pending: 69_999,
            number: 70_000,
            channel,
            options,
            body,
        })
    };
    let publish = |key| operation(channel(), OperationBody::Publish { message: message(), key });
    let remove = operation(channel(), OperationBody::RemoveHistory);
    let transient = operation(
        channel(),
        OperationBody::PublishTransient { message: message(), key: "key-1".into() },
    );
    let mut frames = vec![publish(None), publish(Some("key-1".into())), remove, transient];
    let user_changes = user_changes().into_iter();
    frames.extend(user_changes.map(|change| operation(inbox(), OperationBody::User(change))));
    frames.extend(values::bodies().into_iter().map(|body| operation(channel(), body)));
    frames.extend([queries(), values::queries()].concat().into_iter().map(|query| {
        PeerFrame::Query { number: 5, slot, epoch, channel: channel(), options, query }
    }));
    let responses = [responses(), values::responses()].concat();
    frames
        .extend(responses.into_iter().map(|response| PeerFrame::Response { number: 5, response }));
    let result = |outcome| PeerFrame::Result { slot, number: 70_000, outcome };
    frames.extend([outcomes(), values::outcomes()].concat().into_iter().map(result));
    let interest = SlotInterest {
        slot,
        channels: vec![ChannelInterest {
            latest_time_ms: None,
            channel: channel(),
            options,
            position: Some(POSITION),
            present: vec![info()],
        }],
    };
    let span = InterestSpan {
        after: Some(InterestBound { channel: channel(), client: Some(CLIENT) }),
        up_to: Some(InterestBound { channel: inbox(), client: None }),
    };
    frames.extend([
        PeerFrame::Unsubscribe { slot, channel: channel(), client: CLIENT, detach: true },
        PeerFrame::Digest { slots: vec![SlotDigest { slot, digest: u64::MAX }] },
        PeerFrame::Interest { interest, span },
        PeerFrame::NotOwner { number: 5, owner: Some(NODE) },
        PeerFrame::Deliver {
            slot,
            channel: channel(),
            previous: Some(POSITION),
            publication: publication(),
        },
        PeerFrame::Deliver { slot, channel: channel(), previous: None, publication: publication() },
        PeerFrame::Ephemeral { slot, channel: channel(), message: message() },
        PeerFrame::Presence { slot, channel: channel(), info: info(), joined: true },
        PeerFrame::UserChanged { slot, channel: inbox() },
        PeerFrame::StreamLost { slot, channel: channel() },
        PeerFrame::WaitApplied { number: 8, user: inbox(), channel: channel() },
        PeerFrame::Applied { number: 8 },
        PeerFrame::DigestResponse {
            slots: vec![
                SlotComparison {
                    slot,
                    equal: true,
                    positions_digest: UNSOLICITED,
                    members_digest: None,
                },
                SlotComparison { slot, equal: false, positions_digest: 9, members_digest: None },
            ],
        },
    ]);
    frames
}

/// Control commands of the server API, and their results.
pub(super) fn control_commands() -> Vec<PeerFrame> {
    let selector =
        ConnectionSelector { client: Some(CLIENT), session: Some(CLIENT), except: vec![CLIENT] };
    let actions = [
        ConnectionAction::Count,
        ConnectionAction::Describe,
        ConnectionAction::Close { code: 3503, reason: "force disconnect".into() },
        ConnectionAction::Unsubscribe(channel()),
        ConnectionAction::Subscribe(Box::new(Subscription {
            channel: channel(),
            recover: Recover::From(POSITION),
            info: Bytes::from_static(b"{}"),
            data: Bytes::from_static(b"1"),
            expires: Some(1_700_000_000),
            hidden: false,
            recovery: Some(true),
            mutes_join_leave: false,
        })),
        ConnectionAction::Refresh(Some(1_700_000_000)),
        ConnectionAction::Renew { expires: None, info: Bytes::from_static(b"{}") },
    ];
    let mut commands: Vec<ControlCommand> = actions
        .into_iter()
        .map(|action| ControlCommand::Connections {
            user: inbox(),
            selector: selector.clone(),
            action,
        })
        .collect();
    commands.extend([ControlCommand::Channels { pattern: "chat:*".into() }, ControlCommand::Count]);
    let results = [
        ControlResult::Connections(vec![Bytes::from_static(b"{}")]),
        ControlResult::Channels(Some(vec![ChannelSummary { channel: channel(), clients: 3 }])),
        ControlResult::Channels(None),
        ControlResult::Count { users: 2, subscriptions: 300 },
    ];
    let commands = commands
        .into_iter()
        .map(|command| PeerFrame::ControlCommand { number: 14, command: command.into() });
    commands
        .chain(results.map(|results| PeerFrame::ControlResult { number: 14, result: results }))
        .collect()
}

/// Frames between owners, followers and claimants.
pub(super) fn ownership() -> Vec<PeerFrame> {
    let slot = SLOT;
    let range = RangeTerm { slots: SlotRange { first: Slot(3), last: slot }, term: 7 };
    let digest = SlotDigest { slot, digest: 99 };
    let last = LastPosition { channel: channel(), position: POSITION };
    let tail = SlotTail {
        slot,
        term: 7,
        from: 1,
        after: 8,
        changes: changes().into_iter().map(Arc::new).collect(),
        committed: 8,
        commit_on_receipt: true,
    };
    let removed = Change::Remove { channel: channel(), removal: removal(), operation: OPERATION };
    let tail_2 = SlotTail { changes: vec![removed.into()].into(), ..tail.clone() };
    let delivered = Change::EventsDelivered { subject: inbox(), watermarks: vec![watermark()] };
    let tail_3 = SlotTail { changes: vec![delivered.into()].into(), ..tail.clone() };
    let tail_4 = SlotTail { changes: changes_with_events().into(), ..tail.clone() };
    let key = Change::IdempotencyKey {
        channel: channel(),
        key: "key-1".into(),
        operation: OPERATION,
        range: None,
    };
    let tail_5 = SlotTail { changes: vec![key.into()].into(), ..tail.clone() };
    let tail_6 = SlotTail { changes: values::changes().into(), ..tail.clone() };
    let ack = TailAck {
        slot,
        term: 7,
        from: 1,
        index: 9,
        has_gap: false,
        delivered_after: 8,
        revoked_snapshot: None,
    };
    let follow_request = FollowRequest {
        slot,
        term: 7,
        number: 2,
        digest: 99,
        committed: true,
        urgent: false,
        is_large: false,
    };
    vec![
        PeerFrame::Replicated { slots: vec![TailAck { revoked_snapshot: Some(2), ..ack }] },
        PeerFrame::Owned { slots: vec![range], is_preferred_owner: true },
        PeerFrame::Promise(ClaimResponse {
            predecessors: vec![],
            claim: 4,
            attempt: 1,
            part: 0,
            rejected: vec![SlotEpoch { slot, epoch: EPOCH }],
            digests: vec![digest],
            reports: vec![SlotInterest { slot, channels: vec![] }],
            live: vec![NODE],
            failed: vec![FailedMember { node: NODE, ago_ms: 900 }],
            last: true,
            omissions: None,
            replica_sets: vec![],
        }),
        PeerFrame::Pull {
            claim: 4,
            pull: 6,
            slots: vec![SlotPositions { slot, streams: vec![last], table: None }],
        },
        PeerFrame::Pulled {
            claim: 4,
            pull: 6,
            number: 0,
            snapshots: vec![slot_snapshot()],
            last: true,
        },
        PeerFrame::Pulled {
            claim: 4,
            pull: 6,
            number: 0,
            snapshots: vec![slot_snapshot_v2()],
            last: true,
        },
        PeerFrame::Pulled {
            claim: 4,
            pull: 6,
            number: 0,
            snapshots: vec![snapshot_with_extensions()],
            last: true,
        },
        PeerFrame::Pulled {
            claim: 4,
            pull: 6,
            number: 0,
            snapshots: vec![snapshot_with_events()],
            last: true,
        },
        PeerFrame::Pulled {
            claim: 4,
            pull: 6,
            number: 0,
            snapshots: vec![snapshot_with_publication_events()],
            last: true,
        },
        PeerFrame::Pulled {
            claim: 4,
            pull: 6,
            number: 0,
            snapshots: vec![values::snapshot()],
            last: true,
        },
        PeerFrame::PulledAck { pull: 6, number: 1 },
        PeerFrame::OrphanReport { slots: vec![digest] },
        PeerFrame::OrphanAck {
            slots: vec![AckedOrphan { slot, digest: 99, is_full_replica: true }],
        },
        PeerFrame::Replicate { tails: vec![tail] },
        PeerFrame::Replicate { tails: vec![tail_2] },
        PeerFrame::Replicate { tails: vec![tail_3] },
        PeerFrame::Replicate { tails: vec![tail_4] },
        PeerFrame::Replicate { tails: vec![tail_5] },
        PeerFrame::Replicate { tails: vec![tail_6] },
        PeerFrame::Replicated { slots: vec![ack] },
        PeerFrame::Fenced { slots: vec![SlotEpoch { slot, epoch: EPOCH }] },
        PeerFrame::Follow { slots: vec![follow_request] },
        PeerFrame::Followed { slots: vec![FollowAck { slot, term: 7, number: 2 }] },
        PeerFrame::NodeLeaseRequest { number: 11, slots: vec![range] },
        PeerFrame::NodeLeaseGrant {
            number: 11,
            generation: 300,
            rejected: vec![SlotEpoch { slot, epoch: EPOCH }],
        },
        PeerFrame::CaughtUp,
        PeerFrame::Inspect { number: 12 },
        PeerFrame::Inspected { number: 12, report: Bytes::from_static(b"{}") },
        PeerFrame::ForwardCommands {
            number: 13,
            client: CLIENT,
            session: CLIENT,
            commands: Bytes::from_static(b"{\"id\":3,\"ping\":{}}"),
        },
        PeerFrame::CommandsForwarded { number: 13, accepted: true },
        PeerFrame::GatewayWorker { packet: Bytes::from_static(b"letter") },
        PeerFrame::AdminQuery { number: 14, query: Bytes::from_static(b"\"survey\"") },
        PeerFrame::Bus { packet: Bytes::from_static(b"letter") },
        PeerFrame::Prepare { claim: 4, attempt: 1, slots: vec![range], live_hash: 0xfeed },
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
            omissions: Some(ClaimOmissions { same_live_nodes: true, is_unaffected: false }),
            replica_sets: vec![],
        }),
    ]
}

pub(super) fn link_frames() -> Vec<LinkFrame> {
    let hello = Hello {
        version_min: 1,
        version_max: 1,
        node: NodeId { name: "n1".parse().expect("a name"), incarnation: NODE },
        cluster: "orbweb".into(),
        slots: 16384,
        copies: 2,
        advertise: "127.0.0.1:7400".parse().expect("an address"),
        url: Some("http://127.0.0.1:8000".into()),
        age_ms: 5,
        links: 1,
        proofs: vec![Bytes::from_static(&[1; 32])],
        provenance: None,
        addresses: Vec::new(),
    };
    let identity = Identity { cluster: Some(ClusterId::new(1, 2)), disk: Some(DiskId(3)) };
    let provenance = Some(Provenance { identity, is_renamed: true, ..Provenance::default() });
    let addresses = vec![MemberAddress { name: hello.node.name.clone(), address: hello.advertise }];
    vec![
        LinkFrame::Hello(Box::new(Hello { provenance, addresses, ..hello.clone() })),
        LinkFrame::Hello(Box::new(Hello { provenance, ..hello.clone() })),
        LinkFrame::Hello(Box::new(hello)),
        LinkFrame::Accept(Accept { version: 1 }),
        LinkFrame::Ping { number: 300 },
        LinkFrame::Pong { number: 300 },
        LinkFrame::Gossip(Bytes::from_static(b"gossip")),
    ]
}

/// Each reason for which a node refuses a link.
pub(super) fn refusals() -> Vec<Refusal> {
    let holder = NodeId { name: "n1".parse().expect("a name"), incarnation: NODE };
    let [yours, theirs] =
        ["10.0.0.1:7400", "10.0.0.2:7400"].map(|address| address.parse().expect("an address"));
    vec![
        Refusal::Secret,
        Refusal::OtherCluster { yours: ClusterId::new(1, 2), ours: ClusterId::new(3, 4) },
        Refusal::CopiedDisk {
            copy: NodeId { name: "n2".parse().expect("a name"), ..holder },
            original: holder.clone(),
        },
        Refusal::Identity { hello: "n1".into(), certificate: "n2".into() },
        Refusal::DuplicateName { holder, yours, theirs, age_ms: 300, links: 2 },
        Refusal::Version { yours: (1, 1), ours: (2, 3) },
        Refusal::Accepted { yours: 1, ours: 2 },
        Refusal::Cluster { yours: "one".into(), ours: "other".into() },
        Refusal::Slots { yours: 16, ours: 16384 },
        Refusal::AlreadyLinked,
        Refusal::SelfDial(NODE),
        Refusal::Other("busy".into()),
    ]
}
