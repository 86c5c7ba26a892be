//! Golden files: the bytes that nodes of released versions send and understand. A cluster is upgraded
//! node by node, so a line that stands in one of these files never changes.
//!
//! A new kind of frame or a new field adds lines. The test that fails prints them; add them to the
//! file of the newest version.
//! Nodes never send these to a node that speaks an older version of the protocol: see
//! [`super::link::PROTOCOL_MAX`].
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::channel::{Channel, ChannelOptions};
use super::codes::ErrorCode;
use super::ids::{ClientId, Epoch, Incarnation, NodeId, Position, Slot, StreamEpoch};
use super::link::{Accept, Hello, LinkFrame, Refusal, Refuse};
use super::message::{ClientInfo, History, Message, OperationId, Publication, Recover};
use super::peer::*;
use super::user::{Revoked, Stamp, Stamped, Status, UserChange, UserState};

const FRAMES: &str = concat!(
    include_str!("../../../tests/golden/frames-1.txt"),
    include_str!("../../../tests/golden/frames-2.txt"),
    include_str!("../../../tests/golden/frames-3.txt"),
    include_str!("../../../tests/golden/frames-4.txt")
);
const LINK_FRAMES: &str = include_str!("../../../tests/golden/link-frames-1.txt");

const NODE: Incarnation = Incarnation(0x0011_2233_4455_6677_8899_aabb_ccdd_eeff);
const CLIENT: ClientId = ClientId(0xffee_ddcc_bbaa_9988_7766_5544_3322_1100);
const SLOT: Slot = Slot(4711);
const EPOCH: Epoch = Epoch { term: 7, owner: NODE };
const STREAM: StreamEpoch = StreamEpoch { epoch: EPOCH, index: 3 };
const AT: Position = Position { epoch: STREAM, offset: 300 };
const STAMP: Stamp = Stamp { epoch: EPOCH, index: 9 };
const OPERATION: OperationId = OperationId { gateway: NODE, number: 70_000 };
const OPTIONS: ChannelOptions = ChannelOptions {
    history_size: 100,
    history_ttl_ms: 300_000,
    presence: true,
    join_leave: false,
};

fn channel() -> Channel {
    Channel::parse("chat:lobby").expect("a name")
}

fn inbox() -> Channel {
    Channel::inbox("alice").expect("a name")
}

fn info() -> ClientInfo {
    let (conn_info, chan_info) = (Bytes::from_static(b"{\"n\":1}"), Bytes::new());
    ClientInfo { user: "alice".into(), client: CLIENT, conn_info, chan_info }
}

fn message() -> Arc<Message> {
    Arc::new(Message {
        data: Bytes::from_static(b"{\"text\":\"hello\"}"),
        info: Some(info()),
        tags: BTreeMap::from([("lang".to_owned(), "en".to_owned())]),
        time_ms: 1_700_000_000_000,
    })
}

fn publication() -> Publication {
    Publication { epoch: STREAM, offset: 301, message: message() }
}

fn entry() -> EntryCopy {
    EntryCopy { publication: publication(), operation: OPERATION, ttl_ms: 299_000 }
}

fn stamped(change: UserChange) -> Stamped {
    Stamped { stamp: STAMP, change }
}

fn user_changes() -> Vec<UserChange> {
    vec![
        UserChange::Subscribe(channel()),
        UserChange::Unsubscribe(channel()),
        UserChange::Set { key: "theme".into(), value: Bytes::from_static(b"\"dark\"") },
        UserChange::Delete { key: "theme".into() },
        UserChange::Online,
        UserChange::Offline { ago_ms: 10_000 },
    ]
}

fn queries() -> Vec<Query> {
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

fn answers() -> Vec<Answer> {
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

fn outcomes() -> Vec<Outcome> {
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

fn changes() -> Vec<Change> {
    let user = |stamped| Change::User {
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

fn slot_copy() -> SlotCopy {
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

fn removal() -> Removal {
    Removal { names: vec![AT], ttl_ms: 300_000 }
}

/// A copy of a slot from a node that speaks version 2.
fn slot_copy_2() -> SlotCopy {
    let mut copy = slot_copy();
    copy.keys.iter_mut().for_each(|key| key.position = Some(AT));
    copy
}

/// A copy of a slot with what few slots have.
fn rare_copy() -> SlotCopy {
    let mut copy = slot_copy_2();
    copy.rare_mut().removed = vec![RemovedCopy { channel: channel(), removal: removal() }];
    copy
}

fn past() -> PastEvents {
    PastEvents { epoch: EPOCH, upto: 8, dropped: 3, reported: 2 }
}

/// A copy of a slot with events for the operator's backend.
fn copy_with_events() -> SlotCopy {
    let event =
        WaitingEvent { stamp: STAMP, subject: inbox(), came: true, ago_ms: 40, detail: None };
    let mut copy = rare_copy();
    copy.rare_mut().add_events(EventsCopy { waiting: vec![event], past: vec![past()] });
    copy
}

/// The same with events about a connection and a publication.
fn copy_with_details() -> SlotCopy {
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
fn changes_with_events() -> Vec<Arc<Change>> {
    let user = |change| {
        let (user, ttl_ms, stamped) = (inbox(), 120_000, stamped(change));
        Change::User { user, ttl_ms, operation: None, stamped }
    };
    let (channel, options, entry) = (channel(), OPTIONS, entry());
    let (follows, key, event) = (None, None, Some(Box::new(STAMP)));
    let publish = Change::Publish { channel, options, follows, entry, key, event };
    let connections = [UserChange::Connected(CLIENT), UserChange::Disconnected(CLIENT)];
    connections.map(user).into_iter().chain([publish]).map(Arc::new).collect()
}

/// Frames from gateways to owners and back.
fn requests() -> Vec<PeerFrame> {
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
fn orders() -> Vec<PeerFrame> {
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
fn ownership() -> Vec<PeerFrame> {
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
    let key = Change::Key { channel: channel(), key: "key-1".into(), operation: OPERATION };
    let tail_5 = SlotTail { changes: vec![key.into()], ..tail.clone() };
    let tail_6 = SlotTail { changes: values::changes(), ..tail.clone() };
    let ack = TailAck { slot, term: 7, from: 1, index: 9, behind: false, shown_after: 8 };
    let followed = FollowedSlot { slot, term: 7, number: 2, digest: 99, committed: true };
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
        }),
    ]
}

fn link_frames() -> Vec<LinkFrame> {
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

fn refusals() -> Vec<Refusal> {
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

/// The name of a value in its file: the names of its enums, outermost first.
fn name_of(value: &impl Debug) -> String {
    let text = format!("{value:?}");
    text.chars().take_while(|c| c.is_alphanumeric()).collect()
}

/// The names of an enum's variants: serde lists them in its error about a variant that doesn't exist.
fn variants<T: DeserializeOwned + Debug>() -> Vec<String> {
    let error = serde_json::from_str::<T>("\"?\"").expect_err("no variant has this name");
    let text = error.to_string();
    let names: Vec<String> = text.split('`').skip(3).step_by(2).map(str::to_owned).collect();
    assert!(!names.is_empty(), "no variants in {text:?}");
    names
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(byte).collect()
}

/// Compares values with the lines of a golden file. Each value must be encoded to the bytes of a line, and
/// the bytes of each line must be read as one of the values.
fn compare<T: PartialEq + Debug>(
    values: &[T],
    golden: &str,
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> T,
) {
    let lines: BTreeSet<&str> = golden.lines().filter(|line| !line.starts_with('#')).collect();
    let wanted = |value: &T| format!("{} {}", name_of(value), hex(&encode(value)));
    let missing: Vec<String> =
        values.iter().map(wanted).filter(|line| !lines.contains(&**line)).collect();
    assert!(
        missing.is_empty(),
        "not in the golden file. If these are new kinds, add them; else the bytes of a released \
         version have changed, which breaks clusters that are being upgraded:\n{}",
        missing.join("\n")
    );
    for line in lines {
        let (name, bytes) = line.split_once(' ').expect("a name and bytes");
        let value = decode(&unhex(bytes));
        assert_eq!(name_of(&value), name);
        assert!(values.contains(&value), "{name} is read as something else: {value:?}");
    }
}

/// Checks that every variant is in the encoded bytes, where MessagePack writes its name as a short text.
fn assert_all_shown<T: DeserializeOwned + Debug>(encoded: &[Vec<u8>]) {
    for variant in variants::<T>() {
        let mut text = rmp_serde::to_vec(&variant).expect("a text");
        // A text of 32 bytes and more has a longer head; no name is that long.
        assert_eq!(text.len(), variant.len() + 1, "{variant}");
        let shown = encoded.iter().any(|bytes| bytes.windows(text.len()).any(|w| w == text));
        assert!(shown, "no golden frame shows {variant} of {}", std::any::type_name::<T>());
        text.clear();
    }
}

fn pack(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("our own types")
}

#[test]
fn frames_between_cores_are_those_of_released_versions() {
    let frames = [requests(), orders(), ownership()].concat();
    compare(&frames, FRAMES, pack, |bytes| rmp_serde::from_slice(bytes).expect("a frame"));
    let encoded: Vec<Vec<u8>> = frames.iter().map(pack).collect();
    assert_all_shown::<PeerFrame>(&encoded);
    assert_all_shown::<Body>(&encoded);
    assert_all_shown::<Outcome>(&encoded);
    assert_all_shown::<Query>(&encoded);
    assert_all_shown::<Answer>(&encoded);
    assert_all_shown::<Recover>(&encoded);
    assert_all_shown::<Change>(&encoded);
    assert_all_shown::<UserChange>(&encoded);
    assert_all_shown::<UserState>(&encoded);
    assert_all_shown::<Status>(&encoded);
    assert_all_shown::<Revoked>(&encoded);
    assert_all_shown::<Order>(&encoded);
    assert_all_shown::<Act>(&encoded);
    assert_all_shown::<Found>(&encoded);
    assert_all_shown::<Detail>(&encoded);
    assert_all_shown::<ErrorCode>(&encoded);
    values::assert_shown(&encoded);
}

#[test]
fn frames_of_links_are_those_of_released_versions() {
    let decode = |bytes: &[u8]| LinkFrame::decode(bytes).expect("a frame");
    let encode = |frame: &LinkFrame| frame.encode().expect("our own types");
    let (refused, links): (Vec<&str>, Vec<&str>) =
        LINK_FRAMES.lines().partition(|line| line.starts_with("Refuse "));
    compare(&link_frames(), &links.join("\n"), encode, decode);
    // The text is for people, so later versions may change it.
    let refuse = |reason| Refuse { text: "why".to_owned(), reason };
    let refuses: Vec<Refuse> = refusals().into_iter().map(refuse).collect();
    let encode = |refuse: &Refuse| rmp_serde::to_vec_named(refuse).expect("our own types");
    let decode = |bytes: &[u8]| rmp_serde::from_slice::<Refuse>(bytes).expect("a refusal");
    compare(&refuses, &refused.join("\n"), encode, decode);
    let encoded: Vec<Vec<u8>> = refuses.iter().map(encode).collect();
    assert_all_shown::<Refusal>(&encoded);
    let encoded: Vec<Vec<u8>> = link_frames().iter().filter_map(|f| f.encode().ok()).collect();
    assert_all_shown::<LinkFrame>(&encoded);
}
