//! Frames between nodes. Three cores get them while they serve clients. An input is a list of steps in
//! MessagePack, one after the other: frames that no sound node sends, among requests and time.
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use orbweb::delivery::core::{Core, Settings};
use orbweb::delivery::event::{
    Action, Ask, Event, History, Recover, Request, RequestId, Sending, ShardId, TICK_MS,
};
use orbweb::ownership::attendance::Sessions;
use orbweb::ownership::outlook::Outlook;
use orbweb::ownership::placement::Placement;
use orbweb::ownership::serving::Serving;
use orbweb::ownership::validate::check;
use orbweb::ownership::view::{Member, View};
use orbweb::protocol::channel::{Channel, ChannelOptions};
use orbweb::protocol::ids::{ClientId, Incarnation, NodeId};
use orbweb::protocol::message::{ClientInfo, Message};
use orbweb::protocol::peer::{Body, PeerFrame, Query};
use orbweb::protocol::time::Millis;
use orbweb::protocol::user::UserChange;
use serde::{Deserialize, Serialize};

use super::{outcome, seeds::golden, size};

const SLOTS: u16 = 16;
const NODES: [Incarnation; 3] = [Incarnation(1), Incarnation(2), Incarnation(3)];
const SETTINGS: Settings = Settings {
    slots: SLOTS,
    copies: 2,
    sessions: Sessions { offline_after_ms: 500, ttl_ms: 2_000 },
};
/// Most steps of an input that are taken.
const STEPS_MAX: usize = 64;
/// Frames that one step may lead to: three nodes say all that they know of 16 slots in far fewer.
const FRAMES_MAX: usize = 20_000;
/// Frames of each kind that become seeds.
const SEEDS_OF_A_KIND: usize = 3;

/// The next event.
#[derive(Serialize, Deserialize)]
enum Step {
    /// A node gets a frame.
    Frame { from: u8, to: u8, frame: Box<PeerFrame> },
    /// A client of a node asks for something in a channel.
    Ask { node: u8, channel: u8, what: u8 },
    /// Ticks pass.
    Wait(u8),
    /// These nodes are the cluster from now on; there is one bit for each.
    See(u8),
}

pub(crate) fn run(input: &[u8]) -> u64 {
    let mut mesh = Mesh::new();
    let mut reader = rmp_serde::Deserializer::from_read_ref(input);
    let mut steps = 0;
    while steps < STEPS_MAX
        && let Ok(step) = Step::deserialize(&mut reader)
    {
        mesh.take(step);
        steps += 1;
    }
    mesh.wait(2);
    let sizes = mesh.sizes();
    outcome((size(steps), size(mesh.replies), mesh.delivered.min(3), mesh.valid, sizes))
}

/// The cluster of each set of nodes; there is one bit for each node.
static OUTLOOKS: LazyLock<[Arc<Outlook>; 8]> = LazyLock::new(|| {
    std::array::from_fn(|bits| {
        let nodes: Vec<_> =
            NODES.into_iter().filter(|node| bits >> (node.0 - 1) & 1 == 1).collect();
        Arc::new(outlook(&nodes))
    })
});

fn outlook(nodes: &[Incarnation]) -> Outlook {
    let member = |node: &Incarnation| {
        let name = format!("n{}", { node.0 }).parse().expect("a name");
        Member { id: NodeId { name, incarnation: *node }, weight: 1 }
    };
    let view = View::new(nodes.iter().map(member));
    let placement = Arc::new(Placement::compute(&view, SLOTS));
    Outlook {
        has_older_nodes: false,
        names: nodes.iter().map(|node| (*node, member(node).id.name)).collect(),
        dead: vec![],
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

struct Mesh {
    cores: BTreeMap<Incarnation, Core>,
    now: u64,
    numbers: u64,
    replies: usize,
    delivered: usize,
    /// The kinds of the input's frames that cores accepted.
    valid: Vec<std::mem::Discriminant<PeerFrame>>,
    /// Some frames of each kind that cores sent each other, if they are to be kept.
    seen: Option<Vec<Step>>,
}

impl Mesh {
    /// Three nodes that own and follow their slots.
    fn new() -> Self {
        let core = |node: Incarnation| (node, Core::new(node, SETTINGS, node.0 as u64));
        let mut mesh = Self {
            cores: NODES.map(core).into(),
            now: 1,
            numbers: 0,
            replies: 0,
            delivered: 0,
            valid: vec![],
            seen: None,
        };
        mesh.see(&NODES);
        mesh.wait(4);
        mesh
    }

    fn take(&mut self, step: Step) {
        let node = |number: u8| NODES[usize::from(number) % NODES.len()];
        match step {
            Step::Frame { from, to, frame } => {
                if check(&frame, SLOTS).is_ok() {
                    self.valid.push(std::mem::discriminant(&frame));
                }
                // The greatest number is a node that nobody knows.
                let from = if from == u8::MAX { Incarnation(9) } else { node(from) };
                self.tell(node(to), Event::Frames { from, frames: vec![*frame] });
            }
            Step::Ask { node: at, channel, what } => self.ask(node(at), channel, what),
            Step::Wait(ticks) => self.wait(ticks % 64),
            Step::See(bits) => {
                let in_it = |node: &Incarnation| bits >> (node.0 - 1) & 1 == 1;
                self.see(&NODES.into_iter().filter(in_it).collect::<Vec<_>>());
            }
        }
    }

    fn wait(&mut self, ticks: u8) {
        for _ in 0..ticks {
            self.now += TICK_MS;
            NODES.iter().for_each(|node| self.tell(*node, Event::Tick));
        }
    }

    fn see(&mut self, nodes: &[Incarnation]) {
        let bits = nodes.iter().fold(0, |bits, node| bits | 1 << (node.0 - 1));
        let outlook = &OUTLOOKS[bits];
        nodes.iter().for_each(|node| self.tell(*node, Event::Outlook(outlook.clone())));
    }

    /// Hands an event to a node, and then everything that follows from it, until no node sends anything more.
    fn tell(&mut self, node: Incarnation, event: Event) {
        let mut queue = VecDeque::from([(node, event)]);
        let (mut handled, mut actions) = (0, Vec::new());
        while let Some((node, event)) = queue.pop_front() {
            handled += 1;
            assert!(handled < FRAMES_MAX, "nodes never stop talking");
            let Some(core) = self.cores.get_mut(&node) else { continue };
            core.handle(event, Millis(self.now), &mut actions);
            for action in actions.drain(..) {
                match action {
                    Action::Send(Sending { to, frame, .. }) => {
                        self.keep(node, to[0], &frame);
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

    fn keep(&mut self, from: Incarnation, to: Incarnation, frame: &PeerFrame) {
        let Some(seen) = &mut self.seen else { return };
        let kind = std::mem::discriminant(frame);
        let alike = |step: &&Step| match step {
            Step::Frame { frame, .. } => std::mem::discriminant(&**frame) == kind,
            _ => false,
        };
        if seen.iter().filter(alike).count() < SEEDS_OF_A_KIND {
            let number = |node: Incarnation| node.0 as u8 - 1;
            let frame = Box::new(frame.clone());
            seen.push(Step::Frame { from: number(from), to: number(to), frame });
        }
    }

    fn ask(&mut self, node: Incarnation, channel: u8, what: u8) {
        self.numbers += 1;
        let names = ["chat", "#alice", "@alice", "dm:x#a,b"];
        let channel = Channel::parse(names[usize::from(channel) % names.len()]).expect("a name");
        let client = ClientId(u128::from(what >> 6) + 1);
        let info = ClientInfo {
            user: "alice".into(),
            client,
            conn_info: Bytes::new(),
            chan_info: Bytes::new(),
        };
        let message = Message { data: Bytes::from_static(b"{}"), ..Message::default() };
        let (key, value) = ("k".into(), Bytes::from_static(b"1"));
        let ask = match what % 11 {
            0 => Ask::Subscribe { client, info: Some(info), recover: Recover::No },
            1 => Ask::Subscribe { client, info: None, recover: Recover::Offset(1) },
            2 => Ask::Unsubscribe { client },
            3 => Ask::Operation(Body::Publish { message: message.into(), key: None }),
            4 => Ask::Operation(Body::Publish { message: message.into(), key: Some("key".into()) }),
            5 => Ask::Read(Query::History(History {
                limit: 9,
                since: None,
                reverse: false,
                bytes: u32::MAX,
            })),
            6 => Ask::Read(Query::Presence),
            7 => Ask::Read(Query::PresenceStats),
            _ if channel.inbox_user().is_none() => Ask::Read(Query::User),
            8 => Ask::Operation(Body::User(UserChange::Set { key, value })),
            9 => Ask::Operation(Body::User(UserChange::Subscribe(channel.status_of_inbox()))),
            _ => Ask::Read(Query::Attributes(None)),
        };
        // Only status channels have a status.
        if matches!(ask, Ask::Read(Query::User)) && channel.status_user().is_none() {
            return;
        }
        let options = ChannelOptions {
            history_size: 10,
            history_ttl_ms: 2_000,
            presence: true,
            join_leave: true,
        };
        let id = RequestId { shard: ShardId(0), number: self.numbers };
        self.tell(node, Event::Request(Request { id, channel, options, ask }));
    }

    /// How much the cores hold.
    fn sizes(&self) -> Vec<[u32; 4]> {
        let of = |core: &Core| {
            let status = core.status();
            [status.streams, status.parked, status.pending, status.channels]
                .map(|number| size(number as usize))
        };
        self.cores.values().map(of).collect()
    }
}

/// Frames between cores while clients ask for everything and a node leaves and comes back; and
/// golden frames.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut mesh = Mesh::new();
    let owned: u32 = mesh.cores.values().map(|core| core.status().slots_owned).sum();
    assert_eq!(owned, u32::from(SLOTS), "frames must find owners");
    mesh.seen = Some(vec![]);
    let asks = |channel: u8| (0..11).map(move |what| Step::Ask { node: what, channel, what });
    let serve = || (0..4).flat_map(asks).chain([Step::Wait(5)]);
    let story = || serve().chain([Step::See(3), Step::Wait(30), Step::See(7)]).chain(serve());
    story().chain([Step::Wait(60)]).for_each(|step| mesh.take(step));

    let write = |step: &Step| rmp_serde::to_vec(step).expect("our own types");
    let begun: Vec<u8> = serve().flat_map(|step| write(&step)).collect();
    let frames = mesh.seen.take().unwrap_or_default();
    let golden = golden(include_str!("../../golden/frames-1.txt"), &[]);
    let golden = golden.iter().filter_map(|bytes| rmp_serde::from_slice(bytes).ok());
    let golden = golden.map(|frame| Step::Frame { from: 0, to: 1, frame });
    let alone: Vec<Vec<u8>> = frames.iter().chain(&golden.collect::<Vec<_>>()).map(write).collect();
    let behind = alone.iter().take(frames.len()).map(|frame| [&begun[..], frame].concat());
    let all: Vec<u8> = story().flat_map(|step| write(&step)).collect();
    behind.chain([all]).chain(alone.iter().cloned()).collect()
}
