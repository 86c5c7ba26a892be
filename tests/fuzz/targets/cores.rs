//! Fuzzes the frames between nodes. Three state machines receive them while they serve clients. An input is a sequence
//! of steps in MessagePack: frames that no correct node sends, mixed with client requests and clock ticks.
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use orbweb_delivery::event::{
    Action, Event, HistoryQuery, OutgoingFrame, Recover, Request, RequestId, RequestKind, ShardId,
    TICK_MS,
};
use orbweb_delivery::state_machine::{Settings, StateMachine};
use orbweb_ownership::placement::Placement;
use orbweb_ownership::presence::SessionTimeouts;
use orbweb_ownership::serving::Serving;
use orbweb_ownership::state::ClusterState;
use orbweb_ownership::validate::check;
use orbweb_ownership::view::{Member, View};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Incarnation, NodeId};
use orbweb_protocol::message::{ClientInfo, Message};
use orbweb_protocol::peer::{OperationBody, PeerFrame, Query};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::UserChange;
use serde::{Deserialize, Serialize};

use super::{outcome, seeds::golden, size_bucket};

const SLOTS: u16 = 16;
const NODES: [Incarnation; 3] = [Incarnation(1), Incarnation(2), Incarnation(3)];
const SETTINGS: Settings = Settings {
    slots: SLOTS,
    copies: 2,
    sessions: SessionTimeouts { offline_after_ms: 500, ttl_ms: 2_000 },
};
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
    let mut reader = rmp_serde::Deserializer::from_read_ref(input);
    let mut steps = 0;
    while steps < STEPS_MAX
        && let Ok(step) = Step::deserialize(&mut reader)
    {
        cluster.apply(step);
        steps += 1;
    }
    cluster.advance(2);
    let sizes = cluster.sizes();
    outcome((
        size_bucket(steps),
        size_bucket(cluster.replies),
        cluster.delivered.min(3),
        cluster.valid,
        sizes,
    ))
}

/// The cluster state for each subset of the nodes, indexed by bitmask.
static CLUSTER_STATES: LazyLock<[Arc<ClusterState>; 8]> = LazyLock::new(|| {
    std::array::from_fn(|bits| {
        let nodes: Vec<_> =
            NODES.into_iter().filter(|node| bits >> (node.0 - 1) & 1 == 1).collect();
        Arc::new(cluster_state(&nodes))
    })
});

fn cluster_state(nodes: &[Incarnation]) -> ClusterState {
    let member = |node: &Incarnation| {
        let name = format!("n{}", { node.0 }).parse().expect("a name");
        Member { id: NodeId { name, incarnation: *node }, weight: 1 }
    };
    let view = View::new(nodes.iter().map(member));
    let placement = Arc::new(Placement::compute(&view, SLOTS));
    ClusterState {
        names: nodes.iter().map(|node| (*node, member(node).id.name)).collect(),
        dead: vec![],
        zones: Default::default(),
        memberships: None,
        absent: vec![],
        view,
        planned: placement.clone(),
        placement,
        joining: vec![],
        copies: SETTINGS.copies,
        serving: Serving::Full,
        live: nodes.iter().copied().collect(),
    }
}

struct Cluster {
    machines: BTreeMap<Incarnation, StateMachine>,
    now: u64,
    last_request: u64,
    replies: usize,
    delivered: usize,
    /// The kinds of the input frames that passed validation.
    valid: Vec<std::mem::Discriminant<PeerFrame>>,
    /// A few frames of each kind that the state machines sent to each other; `None` unless recording.
    recorded: Option<Vec<Step>>,
}

impl Cluster {
    /// Three nodes that own and follow their slots.
    fn new() -> Self {
        let machine = |node: Incarnation| (node, StateMachine::new(node, SETTINGS, node.0 as u64));
        let mut cluster = Self {
            machines: NODES.map(machine).into(),
            now: 1,
            last_request: 0,
            replies: 0,
            delivered: 0,
            valid: vec![],
            recorded: None,
        };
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
                self.dispatch(node(to), Event::Frames { from, frames: vec![*frame] });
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
        for _ in 0..ticks {
            self.now += TICK_MS;
            NODES.iter().for_each(|node| self.dispatch(*node, Event::Tick));
        }
    }

    fn set_view(&mut self, nodes: &[Incarnation]) {
        let bits = nodes.iter().fold(0, |bits, node| bits | 1 << (node.0 - 1));
        let state = &CLUSTER_STATES[bits];
        nodes.iter().for_each(|node| self.dispatch(*node, Event::ClusterState(state.clone())));
    }

    /// Dispatches an event to a node, then delivers the resulting frames until no node sends any more.
    fn dispatch(&mut self, node: Incarnation, event: Event) {
        let mut queue = VecDeque::from([(node, event)]);
        let (mut handled, mut actions) = (0, Vec::new());
        while let Some((node, event)) = queue.pop_front() {
            handled += 1;
            assert!(handled < FRAMES_MAX, "the nodes never stop sending frames");
            let Some(machine) = self.machines.get_mut(&node) else { continue };
            machine.handle(event, Millis(self.now), &mut actions);
            for action in actions.drain(..) {
                match action {
                    Action::Send(OutgoingFrame { to, frame, .. }) => {
                        self.record(node, to[0], &frame);
                        queue.extend(to.into_iter().map(|to| {
                            (to, Event::Frames { from: node, frames: vec![frame.clone()] })
                        }));
                    }
                    Action::Reply { .. } => self.replies += 1,
                    Action::Deliver { .. } => self.delivered += 1,
                    _ => {}
                }
            }
        }
    }

    fn record(&mut self, from: Incarnation, to: Incarnation, frame: &PeerFrame) {
        let Some(recorded) = &mut self.recorded else { return };
        let kind = std::mem::discriminant(frame);
        let same_kind = |step: &&Step| match step {
            Step::Frame { frame, .. } => std::mem::discriminant(&**frame) == kind,
            _ => false,
        };
        if recorded.iter().filter(same_kind).count() < SEEDS_PER_KIND {
            let number = |node: Incarnation| node.0 as u8 - 1;
            let frame = Box::new(frame.clone());
            recorded.push(Step::Frame { from: number(from), to: number(to), frame });
        }
    }

    fn request(&mut self, node: Incarnation, channel: u8, selector: u8) {
        self.last_request += 1;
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
        let options = ChannelOptions {
            history_size: 10,
            history_ttl_ms: 2_000,
            presence: true,
            join_leave: true,
        };
        let id = RequestId { shard: ShardId(0), number: self.last_request };
        self.dispatch(node, Event::Request(Request { id, channel, options, kind }));
    }

    /// The bucketed size of each state machine's state.
    fn sizes(&self) -> Vec<[u32; 4]> {
        let sizes_of = |machine: &StateMachine| {
            let status = machine.status();
            [status.streams, status.parked, status.pending, status.channels]
                .map(|number| size_bucket(number as usize))
        };
        self.machines.values().map(sizes_of).collect()
    }
}

/// The seeds are the golden frames, and frames recorded while clients make every kind of request and a node leaves and
/// rejoins.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut cluster = Cluster::new();
    let owned: u32 = cluster.machines.values().map(|machine| machine.status().slots_owned).sum();
    assert_eq!(owned, u32::from(SLOTS), "every slot must have an owner");
    cluster.recorded = Some(vec![]);
    let requests = |channel: u8| {
        (0..11).map(move |selector| Step::Request { node: selector, channel, what: selector })
    };
    let serve = || (0..4).flat_map(requests).chain([Step::Wait(5)]);
    let scenario =
        || serve().chain([Step::SetView(3), Step::Wait(30), Step::SetView(7)]).chain(serve());
    scenario().chain([Step::Wait(60)]).for_each(|step| cluster.apply(step));

    let encode = |step: &Step| rmp_serde::to_vec(step).expect("a step is serializable");
    let prefix: Vec<u8> = serve().flat_map(|step| encode(&step)).collect();
    let frames = cluster.recorded.take().unwrap_or_default();
    let golden = golden(include_str!("../../fixtures/golden/frames-1.txt"), &[]);
    let golden = golden.iter().filter_map(|bytes| rmp_serde::from_slice(bytes).ok());
    let golden = golden.map(|frame| Step::Frame { from: 0, to: 1, frame });
    let single_frames: Vec<Vec<u8>> =
        frames.iter().chain(&golden.collect::<Vec<_>>()).map(encode).collect();
    let prefixed =
        single_frames.iter().take(frames.len()).map(|frame| [&prefix[..], frame].concat());
    let all: Vec<u8> = scenario().flat_map(|step| encode(&step)).collect();
    prefixed.chain([all]).chain(single_frames.iter().cloned()).collect()
}
