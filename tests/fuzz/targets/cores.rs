//! Fuzzes the frames between nodes. Three state machines receive them while they serve clients. An input is a sequence
//! of steps in MessagePack: frames that no correct node sends, mixed with client requests and clock ticks.
use std::io::Cursor;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use orbweb_delivery::event::{Event, HistoryQuery, Recover, RequestKind, TICK_MS};
use orbweb_delivery::mesh::{Mesh, MeshConfig, SentFrame};
use orbweb_delivery::state_machine::{Settings, StateMachine};
use orbweb_members::state::ClusterState;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Incarnation};
use orbweb_protocol::message::{ClientInfo, Message};
use orbweb_protocol::peer::{OperationBody, PeerFrame, Query};
use orbweb_protocol::user::UserChange;
use orbweb_slots::sessions::SessionSettings;
use orbweb_slots::validate::check;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::{outcome, seeds::golden, size_bucket};

const SLOTS: u16 = 16;
const NODES: [Incarnation; 3] = [Incarnation(1), Incarnation(2), Incarnation(3)];
const SETTINGS: Settings = Settings {
    slots: SLOTS,
    copies: 2,
    sessions: SessionSettings { offline_after_ms: 500, ttl_ms: 2_000, pushes_attributes: true },
};
const OPTIONS: ChannelOptions =
    ChannelOptions { history_size: 10, history_ttl_ms: 2_000, presence: true, join_leave: true };
const CONFIG: MeshConfig = MeshConfig { settings: SETTINGS, options: OPTIONS, tick_ms: TICK_MS };
/// The maximum number of steps that run per input.
const STEPS_MAX: usize = 64;
/// The maximum number of frames that one step may cause. Three nodes exchange their whole state of 16 slots in far
/// fewer.
const FRAMES_MAX: usize = 20_000;
/// How many frames of each kind become seeds.
const SEEDS_PER_KIND: usize = 3;

/// One step of an input.
#[derive(Serialize, Deserialize)]
enum Step {
    /// A node receives a frame.
    Frame { from: u8, to: u8, frame: Box<PeerFrame> },
    /// A client of a node makes a request for a channel.
    #[serde(rename = "Ask")]
    Request { node: u8, channel: u8, what: u8 },
    /// The clock advances by this many ticks.
    Wait(u8),
    /// The view changes to the nodes in this bitmask.
    #[serde(rename = "See")]
    SetView(u8),
}

pub(crate) fn run(input: &[u8]) -> u64 {
    let mut cluster = Cluster::new();
    // Only the library finds the end of a step. `IgnoredAny` keeps it from compiling a decoder for every frame.
    let mut reader = rmp_serde::Deserializer::new(Cursor::new(input));
    let mut steps = 0;
    while steps < STEPS_MAX
        && let Ok(step) = orbweb_protocol::msgpack::decode(&input[reader.position() as usize..])
        && IgnoredAny::deserialize(&mut reader).is_ok()
    {
        cluster.apply(step);
        steps += 1;
    }
    cluster.advance(2);
    let sizes = cluster.sizes();
    outcome((
        size_bucket(steps),
        size_bucket(cluster.mesh.replies.len()),
        cluster.mesh.deliveries.min(3),
        cluster.valid,
        sizes,
    ))
}

/// The cluster state for each subset of the nodes, indexed by bitmask.
static CLUSTER_STATES: LazyLock<[Arc<ClusterState>; 8]> = LazyLock::new(|| {
    std::array::from_fn(|bits| {
        let nodes: Vec<_> =
            NODES.into_iter().filter(|node| bits >> (node.0 - 1) & 1 == 1).collect();
        Arc::new(Mesh::start(&[], CONFIG).cluster_state(&nodes, &[]))
    })
});

struct Cluster {
    mesh: Mesh,
    /// The kinds of the input frames that passed validation.
    valid: Vec<std::mem::Discriminant<PeerFrame>>,
}

impl Cluster {
    /// Three nodes that own and follow their slots.
    fn new() -> Self {
        let mut cluster = Self { mesh: Mesh::start(&NODES, CONFIG), valid: vec![] };
        cluster.mesh.events_max = FRAMES_MAX;
        cluster.set_view(&NODES);
        cluster.advance(4);
        cluster
    }

    fn apply(&mut self, step: Step) {
        let node = |number: u8| NODES[usize::from(number) % NODES.len()];
        match step {
            Step::Frame { from, to, frame } => {
                if check(&frame, SLOTS).is_ok() {
                    self.valid.push(std::mem::discriminant(&frame));
                }
                // The maximum value stands for an unknown node.
                let from = if from == u8::MAX { Incarnation(9) } else { node(from) };
                self.mesh.inject(node(to), Event::Frames { from, frames: vec![*frame] });
            }
            Step::Request { node: at, channel, what: selector } => {
                self.request(node(at), channel, selector)
            }
            Step::Wait(ticks) => self.advance(ticks % 64),
            Step::SetView(bits) => {
                let is_member = |node: &Incarnation| bits >> (node.0 - 1) & 1 == 1;
                self.set_view(&NODES.into_iter().filter(is_member).collect::<Vec<_>>());
            }
        }
    }

    fn advance(&mut self, ticks: u8) {
        self.mesh.run(u64::from(ticks) * TICK_MS);
    }

    fn set_view(&mut self, nodes: &[Incarnation]) {
        let bits = nodes.iter().fold(0, |bits, node| bits | 1 << (node.0 - 1));
        for node in nodes {
            self.mesh.inject(*node, Event::ClusterState(CLUSTER_STATES[bits].clone()));
        }
    }

    fn request(&mut self, node: Incarnation, channel: u8, selector: u8) {
        let names = ["chat", "#alice", "@alice", "dm:x#a,b"];
        let channel = Channel::parse(names[usize::from(channel) % names.len()]).expect("a name");
        let client = ClientId(u128::from(selector >> 6) + 1);
        let info = ClientInfo {
            user: "alice".into(),
            client,
            conn_info: Bytes::new(),
            chan_info: Bytes::new(),
        };
        let message = Message { data: Bytes::from_static(b"{}"), ..Message::default() };
        let (key, value) = ("k".into(), Bytes::from_static(b"1"));
        let kind = match selector % 11 {
            0 => RequestKind::Subscribe { client, info: Some(info), recover: Recover::No },
            1 => RequestKind::Subscribe { client, info: None, recover: Recover::Offset(1) },
            2 => RequestKind::Unsubscribe { client },
            3 => RequestKind::Operation(OperationBody::Publish {
                message: message.into(),
                key: None,
            }),
            4 => RequestKind::Operation(OperationBody::Publish {
                message: message.into(),
                key: Some("key".into()),
            }),
            5 => RequestKind::Read(Query::History(HistoryQuery {
                limit: 9,
                since: None,
                reverse: false,
                bytes: u32::MAX,
            })),
            6 => RequestKind::Read(Query::Presence),
            7 => RequestKind::Read(Query::PresenceStats),
            _ if channel.inbox_user().is_none() => RequestKind::Read(Query::User),
            8 => RequestKind::Operation(OperationBody::User(UserChange::Set { key, value })),
            9 => RequestKind::Operation(OperationBody::User(UserChange::Subscribe(
                channel.to_status_channel(),
            ))),
            _ => RequestKind::Read(Query::Attributes(None)),
        };
        // Only status channels have a status.
        if matches!(kind, RequestKind::Read(Query::User)) && channel.status_user().is_none() {
            return;
        }
        self.mesh.start_request(node, channel, kind);
    }

    /// The bucketed size of each state machine's state.
    fn sizes(&self) -> Vec<[u32; 4]> {
        let sizes_of = |machine: &StateMachine| {
            let status = machine.status();
            [status.streams, status.parked, status.pending, status.channels]
                .map(|number| size_bucket(number as usize))
        };
        self.mesh.machines.values().map(sizes_of).collect()
    }
}

/// The seeds are the golden frames, and frames recorded while clients make every kind of request and a node leaves and
/// rejoins.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut cluster = Cluster::new();
    let owned: u32 =
        cluster.mesh.machines.values().map(|machine| machine.status().slots_owned).sum();
    assert_eq!(owned, u32::from(SLOTS), "every slot must have an owner");
    cluster.mesh.sent = Some(vec![]);
    let requests = |channel: u8| {
        (0..11).map(move |selector| Step::Request { node: selector, channel, what: selector })
    };
    let serve = || (0..4).flat_map(requests).chain([Step::Wait(5)]);
    let scenario =
        || serve().chain([Step::SetView(3), Step::Wait(30), Step::SetView(7)]).chain(serve());
    for step in scenario().chain([Step::Wait(60)]) {
        cluster.apply(step);
    }

    let encode = |step: &Step| rmp_serde::to_vec(step).expect("a step is serializable");
    let prefix: Vec<u8> = serve().flat_map(|step| encode(&step)).collect();
    let frames = first_of_each_kind(cluster.mesh.sent.take().unwrap_or_default());
    let golden = golden(include_str!("../../fixtures/golden/frames-1.txt"), &[]);
    let golden = golden.iter().filter_map(|bytes| orbweb_protocol::msgpack::decode(bytes).ok());
    let golden = golden.map(|frame| Step::Frame { from: 0, to: 1, frame });
    let single_frames: Vec<Vec<u8>> =
        frames.iter().chain(&golden.collect::<Vec<_>>()).map(encode).collect();
    let prefixed =
        single_frames.iter().take(frames.len()).map(|frame| [&prefix[..], frame].concat());
    let all: Vec<u8> = scenario().flat_map(|step| encode(&step)).collect();
    prefixed.chain([all]).chain(single_frames.iter().cloned()).collect()
}

/// The first few frames of each kind, as steps. A frame with several receivers counts once.
fn first_of_each_kind(mut frames: Vec<SentFrame>) -> Vec<Step> {
    frames.dedup_by(|one, other| one.from == other.from && one.frame == other.frame);
    let (mut kinds, mut steps) = (Vec::new(), Vec::new());
    for SentFrame { from, to, frame } in frames {
        let kind = std::mem::discriminant(&frame);
        if kinds.iter().filter(|known| **known == kind).count() < SEEDS_PER_KIND {
            kinds.push(kind);
            let [from, to] = [from, to].map(|node| node.0 as u8 - 1);
            steps.push(Step::Frame { from, to, frame: Box::new(frame) });
        }
    }
    steps
}
