//! The cores of a few nodes; a test may lose their frames.
mod absence;
mod claims;
mod copies;
mod events;
mod found;
mod handover;
mod heeding;
mod journal;
mod keyed;
mod lines;
mod locks;
mod memory;
mod operations;
mod orders;
mod owners;
mod reads;
mod removal;
mod replicas;
mod status;
mod subscriptions;
mod unsynced;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::delivery::event::{
    Ask, DeliveryBody, Recover, Reply, Request, RequestId, Sending, ShardId,
};
use crate::delivery::operations::{OPERATION_MS, SLOT_OPERATIONS_MAX};
use crate::delivery::router::{QUESTION_BYTES_MAX, QUESTIONS_MAX};
use crate::ownership::outlook::Outlook;
use crate::ownership::placement::Placement;
use crate::ownership::serving::Serving;
use crate::ownership::view::{Member, NameHash, View};
use crate::protocol::backend::EventBatch;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{ClientId, NodeId, NodeName, Position};
use crate::protocol::message::{ClientInfo, History, Message};
use crate::protocol::peer::{
    Act, Answer, Body, ChannelInterest, Query, SlotInterest, Span, Subscribed,
};
use crate::protocol::user::{Revoked, Status, USER_SUBSCRIPTIONS_MAX, UserChange, UserState};

const SLOTS: u16 = 16;
/// A node whose incarnation is higher by this has the same name.
const RESTARTED: u128 = 1_000;
const SESSIONS: Sessions = Sessions { offline_after_ms: 10_000, ttl_ms: 120_000 };
const SETTINGS: Settings = Settings { slots: SLOTS, copies: 2, sessions: SESSIONS };
const OPTIONS: ChannelOptions =
    ChannelOptions { history_size: 10, history_ttl_ms: 60_000, presence: false, join_leave: false };

/// The owner's answer in a reply, or its error.
fn answer(reply: Reply) -> Result<Answer, ErrorCode> {
    match reply {
        Reply::Read(answer) => Ok((*answer).clone()),
        Reply::Failed(code) => Err(code),
        other => panic!("not an answer: {other:?}"),
    }
}

struct Mesh {
    cores: BTreeMap<Incarnation, Core>,
    now: u64,
    numbers: u64,
    /// Frames that are lost.
    lost: fn(&PeerFrame) -> bool,
    replies: BTreeMap<u64, Reply>,
    /// Users' subscriptions, as shards were told of them.
    told: Vec<(Incarnation, Vec<Channel>)>,
    /// Revoked tokens, as shards were told of them.
    revoked: Vec<(Incarnation, Vec<Revoked>)>,
    /// Orders that shards have carried out.
    obeyed: Vec<(Incarnation, Act)>,
    /// Messages that shards were handed, such as changes of a status: when, on which node, and the text.
    heard: Vec<(u64, Incarnation, String)>,
    /// The positions that shards were told without a delivery.
    reached: Vec<Position>,
    /// How many publications told a new epoch.
    new_epochs: usize,
    /// Events for the operator's backend, with the nodes that told them.
    batches: Vec<(Incarnation, EventBatch)>,
    /// Nodes that may exit.
    drained: Vec<Incarnation>,
    /// Nodes to which owners sent publications.
    handed: Vec<Incarnation>,
    /// Nodes that were told of a new owner.
    announced: Vec<Incarnation>,
    /// How many nodes are to hold each slot.
    copies: u8,
    has_older_nodes: bool,
    /// These nodes reach only each other.
    cut: Vec<Incarnation>,
    /// The stable membership, with `partition = "majority"`.
    stable: Option<Vec<Incarnation>>,
    /// The seeds of all nodes.
    seeds: Vec<Incarnation>,
}

impl Mesh {
    /// Three nodes that own and follow their slots.
    fn new() -> Self {
        Self::with_copies(SETTINGS.copies)
    }

    fn with_copies(copies: u8) -> Self {
        let (nodes, settings) = ([1, 2, 3].map(Incarnation), Settings { copies, ..SETTINGS });
        let cores = nodes.map(|node| (node, Core::new(node, settings, node.0 as u64)));
        let lost: fn(&PeerFrame) -> bool = |_| false;
        let mut mesh = Self {
            cores: cores.into(),
            now: 1,
            numbers: 0,
            lost,
            replies: BTreeMap::new(),
            told: vec![],
            revoked: vec![],
            obeyed: vec![],
            heard: vec![],
            reached: vec![],
            new_epochs: 0,
            batches: vec![],
            drained: vec![],
            handed: vec![],
            announced: vec![],
            copies,
            has_older_nodes: false,
            cut: vec![],
            stable: None,
            seeds: vec![],
        };
        mesh.see(&nodes);
        mesh.run(500);
        mesh
    }

    /// These nodes are the cluster from now on.
    fn see(&mut self, nodes: &[Incarnation]) {
        self.show(nodes, nodes, &[]);
    }

    /// From now on, the nodes in `to` see `nodes` in the view, and `joining` as nodes that want to enter it.
    fn show(&mut self, to: &[Incarnation], nodes: &[Incarnation], joining: &[Incarnation]) {
        let placement = Arc::new(Placement::compute(&view(nodes), SLOTS));
        let planned = view(&[nodes, joining].concat());
        let planned = Arc::new(Placement::compute(&planned, SLOTS));
        let joining = view(joining).members().to_vec();
        let (view, serving) = (view(nodes), Serving::Full);
        let others =
            joining.iter().map(|member| member.id.incarnation).chain(nodes.iter().copied());
        let live: BTreeSet<_> = others.collect();
        let absent = self.seeds.iter().filter(|seed| !nodes.contains(seed));
        let copies = self.copies;
        let outlook = Outlook {
            absent: absent.map(|seed| name(*seed).to_string()).collect(),
            view,
            placement,
            planned,
            joining,
            live,
            copies,
            serving,
            has_older_nodes: self.has_older_nodes,
            memberships: self.stable.as_ref().map(|stable| {
                [stable.iter().map(|node| NameHash::of(&name(*node))).collect()].into()
            }),
            ..Outlook::default()
        };
        for node in to {
            let mut outlook = outlook.clone();
            outlook.live.insert(*node);
            outlook.names = outlook.live.iter().map(|node| (*node, name(*node))).collect();
            self.tell(*node, Event::Outlook(Arc::new(outlook)));
        }
    }

    fn tell(&mut self, node: Incarnation, event: Event) {
        let mut queue = VecDeque::from([(node, event)]);
        while let Some((node, event)) = queue.pop_front() {
            let Some(core) = self.cores.get_mut(&node) else { continue };
            let mut actions = Vec::new();
            core.handle(event, Millis(self.now), &mut actions);
            for action in actions {
                match action {
                    Action::Send(Sending { to, frame, .. }) if !(self.lost)(&frame) => {
                        match frame {
                            PeerFrame::Deliver { .. } => self.handed.extend(&to),
                            PeerFrame::Owned { .. } => self.announced.extend(&to),
                            _ => {}
                        }
                        let is_near = |to: &_| self.cut.contains(to) == self.cut.contains(&node);
                        queue.extend(to.into_iter().filter(is_near).map(|to| {
                            (to, Event::Frames { from: node, frames: vec![frame.clone()] })
                        }));
                    }
                    Action::Reply { to, reply } => drop(self.replies.insert(to.number, reply)),
                    Action::Deliver { delivery, .. } => match &delivery.body {
                        DeliveryBody::Subscriptions(channels) => {
                            self.told.push((node, channels.clone()));
                        }
                        DeliveryBody::Revoked(revoked) => {
                            self.revoked.push((node, revoked.clone()));
                        }
                        DeliveryBody::Order { of, act, .. } => {
                            self.obeyed.push((node, act.clone()));
                            let connections = vec![Bytes::from(format!("{node}"))];
                            let ask = Ask::Obeyed { of: *of, connections };
                            let id = RequestId { shard: ShardId(0), number: 0 };
                            let (channel, options) = (alice(), ChannelOptions::default());
                            let obeyed = Request { id, channel, options, ask };
                            queue.push_back((node, Event::Request(obeyed)));
                        }
                        DeliveryBody::Reached(position) => self.reached.push(*position),
                        DeliveryBody::Publication {
                            message, new_epoch_after, tells_epoch, ..
                        } => {
                            self.new_epochs +=
                                usize::from(new_epoch_after.is_some() || *tells_epoch);
                            let text = String::from_utf8_lossy(&message.data).into_owned();
                            self.heard.push((self.now, node, text));
                        }
                        _ => {}
                    },
                    Action::Echo { shard, user: channel, of } => {
                        let (id, ask) = (RequestId { shard, number: 0 }, Ask::Echo { of });
                        let options = ChannelOptions::default();
                        let echo = Request { id, channel, options, ask };
                        queue.push_back((node, Event::Request(echo)));
                    }
                    Action::Tell(batch) => self.batches.push((node, batch)),
                    Action::Drained => self.drained.push(node),
                    _ => {}
                }
            }
        }
    }

    /// Hands a frame of one node to another, and returns what that sends.
    fn sent(&mut self, to: Incarnation, from: Incarnation, frame: PeerFrame) -> Vec<PeerFrame> {
        let core = self.cores.get_mut(&to).expect("a node");
        let mut actions = Vec::new();
        core.handle(Event::Frames { from, frames: vec![frame] }, Millis(self.now), &mut actions);
        let frames = actions.into_iter().filter_map(|action| match action {
            Action::Send(Sending { frame, .. }) => Some(frame),
            _ => None,
        });
        frames.collect()
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 20 {
            self.now += 20;
            for node in self.cores.keys().copied().collect::<Vec<_>>() {
                self.tell(node, Event::Tick);
            }
        }
    }

    /// Begins a request about a channel, and returns its number.
    fn begin(&mut self, node: Incarnation, channel: Channel, ask: Ask) -> u64 {
        self.numbers += 1;
        let id = RequestId { shard: ShardId(0), number: self.numbers };
        self.tell(node, Event::Request(Request { id, channel, options: OPTIONS, ask }));
        self.numbers
    }

    /// Makes a request about alice's inbox.
    fn ask(&mut self, node: Incarnation, ask: Ask) -> Reply {
        self.ask_of(node, alice(), ask)
    }

    fn ask_of(&mut self, node: Incarnation, channel: Channel, ask: Ask) -> Reply {
        let number = self.begin(node, channel, ask);
        self.run(100);
        self.replies.remove(&number).expect("an answer within 100 ms")
    }

    /// Subscribes to alice's status, and gives back what it is.
    fn watch(&mut self, node: Incarnation, client: u128) -> Status {
        let subscribe =
            Ask::Subscribe { client: ClientId(client), info: None, recover: Recover::No };
        match self.ask_of(node, alice().status_of_inbox(), subscribe) {
            Reply::Subscribed(Subscribed { user: UserState::Status(status), .. }) => status,
            other => panic!("no status: {other:?}"),
        }
    }

    fn detach(&mut self, node: Incarnation, client: u128) {
        let client = ClientId(client);
        self.begin(node, alice(), Ask::Unsubscribe { client });
        self.run(20);
    }

    fn status(&mut self, node: Incarnation) -> Status {
        match answer(self.ask_of(node, alice().status_of_inbox(), Ask::Read(Query::User))) {
            Ok(Answer::User(UserState::Status(status))) => status,
            other => panic!("no status: {other:?}"),
        }
    }

    /// The changes of alice's status since the last call, without when she was last seen.
    fn changes(&mut self) -> Vec<(Incarnation, bool)> {
        let heard = std::mem::take(&mut self.heard).into_iter();
        heard.map(|(_, node, text)| (node, text.contains("true"))).collect()
    }

    fn set(&mut self, node: Incarnation, key: &str, value: &'static str) -> Reply {
        let (key, value) = (key.into(), Bytes::from_static(value.as_bytes()));
        self.ask(node, Ask::Operation(Body::User(UserChange::Set { key, value })))
    }

    fn get(&mut self, node: Incarnation) -> Vec<(String, String)> {
        let read = answer(self.ask(node, Ask::Read(Query::Attributes(None))));
        let Ok(Answer::Attributes(attributes)) = read else { panic!("no attributes: {read:?}") };
        let text = |value: Bytes| String::from_utf8(value.to_vec()).expect("text");
        attributes.into_iter().map(|it| (it.key.to_string(), text(it.value))).collect()
    }

    fn publish(&mut self, node: Incarnation, data: &'static str) {
        let reply = self.ask(node, publication(data));
        assert!(matches!(reply, Reply::Published { .. }), "{reply:?}");
    }

    /// The publications of alice's inbox since the last call, and the nodes that delivered them.
    fn publications(&mut self) -> Vec<(Incarnation, String)> {
        let heard = std::mem::take(&mut self.heard).into_iter();
        heard.map(|(_, node, text)| (node, text)).collect()
    }

    /// How many publications alice's inbox shows.
    fn history(&mut self, node: Incarnation) -> Result<usize, ErrorCode> {
        let history = History { limit: 10, since: None, reverse: false, bytes: u32::MAX };
        match answer(self.ask(node, Ask::Read(Query::History(history)))) {
            Ok(Answer::History { publications, .. }) => Ok(publications.len()),
            Err(code) => Err(code),
            other => panic!("no history: {other:?}"),
        }
    }

    fn attach(&mut self, node: Incarnation, client: u128) -> Vec<Channel> {
        let client = ClientId(client);
        match self.ask(node, Ask::Subscribe { client, info: None, recover: Recover::No }) {
            Reply::Subscribed(Subscribed { user: UserState::Subscriptions(channels), .. }) => {
                channels
            }
            Reply::Subscribed(_) => vec![],
            other => panic!("not subscribed: {other:?}"),
        }
    }

    fn kill(&mut self, node: Incarnation) {
        self.cores.remove(&node);
        let left: Vec<Incarnation> = self.cores.keys().copied().collect();
        self.see(&left);
        self.run(500);
    }

    /// The owner of alice's slot, its follower, and the third.
    fn roles(&self) -> [Incarnation; 3] {
        let (_, core) = self.cores.first_key_value().expect("a node");
        let preference = core.ownership().outlook().placement.preference(alice().slot(SLOTS));
        preference.collect::<Vec<_>>().try_into().expect("three nodes")
    }
}

fn name(node: Incarnation) -> NodeName {
    format!("n{}", node.0 % RESTARTED).parse().expect("a name")
}

fn view(nodes: &[Incarnation]) -> View {
    let id = |node: &Incarnation| NodeId { name: name(*node), incarnation: *node };
    View::new(nodes.iter().map(|node| Member { id: id(node), weight: 1 }))
}

fn link_up(node: Incarnation) -> Event {
    Event::LinkUp(node)
}

fn publication(data: &'static str) -> Ask {
    let message = Arc::new(Message { data: data.into(), ..Message::default() });
    Ask::Operation(Body::Publish { message, key: None })
}

fn alice() -> Channel {
    Channel::inbox("alice").expect("a name")
}

fn news() -> Channel {
    Channel::parse("news").expect("a name")
}

fn one(key: &str, value: &str) -> Vec<(String, String)> {
    vec![(key.to_owned(), value.to_owned())]
}
