//! Samples of each kind of frame.
use super::*;

/// Frames from gateways to owners and back.
pub(super) fn requests() -> Vec<PeerFrame> {
    let (slot, epoch, options) = (SLOT, EPOCH, OPTIONS);
    let operation = |channel, body| {
        PeerFrame::Operation(Operation {
            slot,
            epoch,
            lowest: 69_999,
            number: 70_000,
            channel,
            options,
            body,
        })
    };
    let publish = |key| operation(channel(), Body::Publish { message: message(), key });
    let remove = operation(channel(), Body::RemoveHistory);
    let show = operation(channel(), Body::Show { message: message(), key: "key-1".into() });
    let mut frames = vec![publish(None), publish(Some("key-1".into())), remove, show];
    let user_changes = user_changes().into_iter();
    frames.extend(user_changes.map(|change| operation(inbox(), Body::User(change))));
    frames.extend(values::bodies().into_iter().map(|body| operation(channel(), body)));
    frames.extend([queries(), values::queries()].concat().into_iter().map(|query| {
        PeerFrame::Ask { number: 5, slot, epoch, channel: channel(), options, query }
    }));
    let answers = [answers(), values::answers()].concat();
    frames.extend(answers.into_iter().map(|answer| PeerFrame::Answer { number: 5, answer }));
    let result = |outcome| PeerFrame::Result { slot, number: 70_000, outcome };
    frames.extend([outcomes(), values::outcomes()].concat().into_iter().map(result));
    let interest = SlotInterest {
        slot,
        channels: vec![ChannelInterest {
            channel: channel(),
            options,
            position: Some(AT),
            present: vec![info()],
        }],
    };
    let span = Span {
        after: Some(Mark { channel: channel(), client: Some(CLIENT) }),
        up_to: Some(Mark { channel: inbox(), client: None }),
    };
    frames.extend([
        PeerFrame::Fanout { slot, channel: channel(), message: message(), forwarded: false },
        PeerFrame::Unsubscribe { slot, channel: channel(), client: CLIENT, detach: true },
        PeerFrame::Digest { slots: vec![SlotDigest { slot, digest: u64::MAX }] },
        PeerFrame::Interest { interest, span },
        PeerFrame::NotOwner { number: 5, owner: Some(NODE) },
        PeerFrame::Deliver {
            slot,
            channel: channel(),
            follows: Some(AT),
            publication: publication(),
        },
        PeerFrame::Deliver { slot, channel: channel(), follows: None, publication: publication() },
        PeerFrame::Ephemeral { slot, channel: channel(), message: message() },
        PeerFrame::Presence { slot, channel: channel(), info: info(), here: true },
        PeerFrame::UserChanged { slot, channel: inbox() },
        PeerFrame::Lost { slot, channel: channel() },
        PeerFrame::Heed { number: 8, user: inbox(), channel: channel() },
        PeerFrame::Heeded { number: 8 },
        PeerFrame::DigestAnswer {
            slots: vec![
                ComparedSlot { slot, equal: true, tops: UNASKED },
                ComparedSlot { slot, equal: false, tops: 9 },
            ],
        },
    ]);
    frames
}

/// Orders of the server API, and their answers.
pub(super) fn orders() -> Vec<PeerFrame> {
    let some = Selection { client: Some(CLIENT), session: Some(CLIENT), except: vec![CLIENT] };
    let acts = [
        Act::Count,
        Act::Describe,
        Act::Close { code: 3503, reason: "force disconnect".into() },
        Act::Unsubscribe(channel()),
        Act::Subscribe(Box::new(Subscription {
            channel: channel(),
            recover: Recover::From(AT),
            info: Bytes::from_static(b"{}"),
            data: Bytes::from_static(b"1"),
            expires: Some(1_700_000_000),
            hidden: false,
            recovery: Some(true),
        })),
        Act::Refresh(Some(1_700_000_000)),
        Act::Renew { expires: None, info: Bytes::from_static(b"{}") },
    ];
    let mut orders: Vec<Order> = acts
        .into_iter()
        .map(|act| Order::Connections { user: inbox(), of: some.clone(), act })
        .collect();
    orders.extend([Order::Channels { pattern: "chat:*".into() }, Order::Count]);
    let found = [
        Found::Connections(vec![Bytes::from_static(b"{}")]),
        Found::Channels(Some(vec![FoundChannel { channel: channel(), clients: 3 }])),
        Found::Channels(None),
        Found::Count { users: 2, subscriptions: 300 },
    ];
    let orders =
        orders.into_iter().map(|order| PeerFrame::Order { number: 14, order: order.into() });
    orders.chain(found.map(|found| PeerFrame::Ordered { number: 14, found })).collect()
}

/// Frames between owners, followers and claimants.
pub(super) fn ownership() -> Vec<PeerFrame> {
    let slot = SLOT;
    let range = RangeTerm { slots: SlotRange { first: Slot(3), last: slot }, term: 7 };
    let (term, digest) = (SlotTerm { slot, term: 7 }, SlotDigest { slot, digest: 99 });
    let top = StreamTop { channel: channel(), position: AT };
    let tail = SlotTail {
        slot,
        term: 7,
        from: 1,
        after: 8,
        changes: changes().into_iter().map(Arc::new).collect(),
        committed: 8,
        enough: true,
    };
    let removed = Change::Remove { channel: channel(), removal: removal(), operation: OPERATION };
    let tail_2 = SlotTail { changes: vec![removed.into()], ..tail.clone() };
    let told = Change::Told { subject: inbox(), past: vec![past()] };
    let tail_3 = SlotTail { changes: vec![told.into()], ..tail.clone() };
    let tail_4 = SlotTail { changes: changes_with_events(), ..tail.clone() };
    let key =
        Change::Key { channel: channel(), key: "key-1".into(), operation: OPERATION, range: None };
    let tail_5 = SlotTail { changes: vec![key.into()], ..tail.clone() };
    let tail_6 = SlotTail { changes: values::changes(), ..tail.clone() };
    let ack = TailAck { slot, term: 7, from: 1, index: 9, behind: false, shown_after: 8 };
    let followed =
        FollowedSlot { slot, term: 7, number: 2, digest: 99, committed: true, urgent: false };
    vec![
        PeerFrame::Owned { slots: vec![range], yours: true },
        PeerFrame::Prepare { claim: 4, attempt: 1, slots: vec![range], live: None },
        PeerFrame::Promise(ClaimAnswer {
            claim: 4,
            attempt: 1,
            part: 0,
            rejected: vec![SlotEpoch { slot, epoch: EPOCH }],
            digests: vec![digest],
            interest: vec![SlotInterest { slot, channels: vec![] }],
            live: vec![NODE],
            vanished: vec![Vanished { node: NODE, ago_ms: 900 }],
            last: true,
            brief: None,
            replica_sets: vec![],
        }),
        PeerFrame::Pull { claim: 4, pull: 6, slots: vec![SlotTops { slot, streams: vec![top] }] },
        PeerFrame::Pulled { claim: 4, pull: 6, number: 0, copies: vec![slot_copy()], last: true },
        PeerFrame::Pulled { claim: 4, pull: 6, number: 0, copies: vec![slot_copy_2()], last: true },
        PeerFrame::Pulled { claim: 4, pull: 6, number: 0, copies: vec![rare_copy()], last: true },
        PeerFrame::Pulled {
            claim: 4,
            pull: 6,
            number: 0,
            copies: vec![copy_with_events()],
            last: true,
        },
        PeerFrame::Pulled {
            claim: 4,
            pull: 6,
            number: 0,
            copies: vec![copy_with_details()],
            last: true,
        },
        PeerFrame::Pulled {
            claim: 4,
            pull: 6,
            number: 0,
            copies: vec![values::copy()],
            last: true,
        },
        PeerFrame::PulledAck { pull: 6, number: 1 },
        PeerFrame::Stray { slots: vec![digest] },
        PeerFrame::Kept { slots: vec![KeptSlot { slot, digest: 99, whole: true }] },
        PeerFrame::Replicate { tails: vec![tail] },
        PeerFrame::Replicate { tails: vec![tail_2] },
        PeerFrame::Replicate { tails: vec![tail_3] },
        PeerFrame::Replicate { tails: vec![tail_4] },
        PeerFrame::Replicate { tails: vec![tail_5] },
        PeerFrame::Replicate { tails: vec![tail_6] },
        PeerFrame::Replicated { slots: vec![ack] },
        PeerFrame::Fenced { slots: vec![SlotEpoch { slot, epoch: EPOCH }] },
        PeerFrame::Follow { slots: vec![followed] },
        PeerFrame::Followed { slots: vec![HeldCopy { slot, term: 7, number: 2 }] },
        PeerFrame::Confirm { number: 11, slots: vec![term] },
        PeerFrame::Confirmed { number: 11, slots: vec![term] },
        PeerFrame::Covered,
        PeerFrame::Inspect { number: 12 },
        PeerFrame::Inspected { number: 12, report: Bytes::from_static(b"{}") },
        PeerFrame::Carry {
            number: 13,
            client: CLIENT,
            session: CLIENT,
            commands: Bytes::from_static(b"{\"id\":3,\"ping\":{}}"),
        },
        PeerFrame::Carried { number: 13, taken: true },
        PeerFrame::GatewayWorker { letter: Bytes::from_static(b"letter") },
        PeerFrame::Question { number: 14, question: Bytes::from_static(b"\"survey\"") },
        PeerFrame::Bus { letter: Bytes::from_static(b"letter") },
        PeerFrame::Prepare { claim: 4, attempt: 1, slots: vec![range], live: Some(0xfeed) },
        PeerFrame::Promise(ClaimAnswer {
            claim: 4,
            attempt: 1,
            part: 0,
            rejected: vec![],
            digests: vec![],
            interest: vec![],
            live: vec![],
            vanished: vec![],
            last: true,
            brief: Some(BriefAnswer { sees_same: true, is_unconcerned: false }),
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
    };
    vec![
        LinkFrame::Hello(Box::new(hello)),
        LinkFrame::Accept(Accept { version: 1 }),
        LinkFrame::Ping { number: 300 },
        LinkFrame::Pong { number: 300 },
        LinkFrame::Gossip(Bytes::from_static(b"gossip")),
    ]
}

pub(super) fn refusals() -> Vec<Refusal> {
    let holder = NodeId { name: "n1".parse().expect("a name"), incarnation: NODE };
    let [yours, theirs] =
        ["10.0.0.1:7400", "10.0.0.2:7400"].map(|address| address.parse().expect("an address"));
    vec![
        Refusal::Secret,
        Refusal::Identity { hello: "n1".into(), certificate: "n2".into() },
        Refusal::DuplicateName { holder, yours, theirs, age_ms: 300, links: 2 },
        Refusal::Version { yours: (1, 1), ours: (2, 3) },
        Refusal::Accepted { yours: 1, ours: 2 },
        Refusal::Cluster { yours: "one".into(), ours: "other".into() },
        Refusal::Slots { yours: 16, ours: 16384 },
        Refusal::Copies { yours: 1, ours: 2 },
        Refusal::AlreadyLinked,
        Refusal::Myself(NODE),
        Refusal::Other("busy".into()),
    ]
}
