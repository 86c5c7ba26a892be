//! A test harness that connects the state machines of a few nodes in memory. Tests can drop frames between them.
mod absence;
mod await_applied;
mod backup;
mod branches;
mod claims;
mod collections;
mod control;
mod disk_sync;
mod handover;
mod idempotency;
mod journal;
mod locks;
mod memory;
mod moves;
mod operations;
mod owners;
mod reads;
mod regressions;
mod removal;
mod replicas;
mod replication_factor;
mod slow_links;
mod status;
mod subscriptions;
mod transit;
mod value_costs;
mod values;
mod webhooks;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::event::{
    DeliveryBody, OutgoingFrame, Recover, Reply, Request, RequestId, RequestKind, ShardId,
};
use crate::operations::{OPERATION_TIMEOUT_MS, SLOT_OPERATIONS_MAX};
use crate::router::{QUERIES_MAX, QUERY_BYTES_MAX};
use orbweb_ownership::placement::{Placement, Ring};
use orbweb_ownership::serving::Serving;
use orbweb_ownership::state::ClusterState;
use orbweb_ownership::view::{Member, NameHash, View};
use orbweb_ownership::zones::Zones;
use orbweb_protocol::backend::EventBatch;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, NodeId, NodeName, Position};
use orbweb_protocol::message::{ClientInfo, HistoryQuery, Message};
use orbweb_protocol::peer::{
    ChannelInterest, ConnectionAction, InterestSpan, OperationBody, Query, Response, SlotInterest,
    Subscribed,
};
use orbweb_protocol::user::{
    Status, TokenRevocation, USER_SUBSCRIPTIONS_MAX, UserChange, UserState,
};

const SLOTS: u16 = 16;
/// Incarnations that differ by this offset belong to the same node name.
const RESTART_OFFSET: u128 = 1_000;
const SESSIONS: SessionTimeouts = SessionTimeouts { offline_after_ms: 10_000, ttl_ms: 120_000 };
const SETTINGS: Settings = Settings { slots: SLOTS, copies: 2, sessions: SESSIONS };
const OPTIONS: ChannelOptions =
    ChannelOptions { history_size: 10, history_ttl_ms: 60_000, presence: false, join_leave: false };

/// Extracts the owner's response, or the error, from a reply.
fn into_response(reply: Reply) -> Result<Response, ErrorCode> {
    match reply {
        Reply::Read(response) => Ok((*response).clone()),
        Reply::Failed(code) => Err(code),
        other => panic!("not a read response: {other:?}"),
    }
}

/// An in-memory test cluster: one state machine per node, a simulated clock, and a log of the machines' actions.
struct Mesh {
    machines: BTreeMap<Incarnation, StateMachine>,
    /// The simulated time, in milliseconds.
    now: u64,
    last_request_number: u64,
    /// Selects the frames to drop.
    drop_if: fn(&PeerFrame) -> bool,
    /// The dropped frames, with their senders.
    dropped: Vec<(Incarnation, OutgoingFrame)>,
    replies: BTreeMap<u64, Reply>,
    /// Users' subscriptions, as delivered to shards.
    subscription_updates: Vec<(Incarnation, Vec<Channel>)>,
    /// Revoked tokens, as delivered to shards.
    revoked: Vec<(Incarnation, Vec<TokenRevocation>)>,
    /// Control actions that shards have executed.
    executed: Vec<(Incarnation, ConnectionAction)>,
    /// Messages delivered to shards, such as status changes: the time, the node and the payload.
    delivered: Vec<(u64, Incarnation, String)>,
    /// The positions to which shards advanced without a delivery.
    advanced_positions: Vec<Position>,
    /// How many publications announced a new epoch.
    new_epochs: usize,
    /// Webhook events for the backend, with the nodes that dispatched them.
    webhook_batches: Vec<(Incarnation, EventBatch)>,
    /// The scripts that nodes must run.
    scripts: Vec<(Incarnation, orbweb_protocol::value::ScriptJob)>,
    /// Nodes that may exit.
    drained: Vec<Incarnation>,
    /// Nodes to which owners sent publications.
    delivery_targets: Vec<Incarnation>,
    /// Nodes that were notified of a new owner.
    announced_to: Vec<Incarnation>,
    /// The replication factor.
    copies: u8,
    /// One side of a network partition: these nodes reach only each other.
    partitioned: Vec<Incarnation>,
    /// The stable membership, with `partition = "majority"`.
    stable_membership: Option<Vec<Incarnation>>,
    /// The seeds of all nodes.
    seeds: Vec<Incarnation>,
    zones: Zones,
}

impl Mesh {
    /// Three nodes that own and follow their slots.
    fn new() -> Self {
        Self::with_copies(SETTINGS.copies)
    }

    fn with_copies(copies: u8) -> Self {
        let (nodes, settings) = ([1, 2, 3].map(Incarnation), Settings { copies, ..SETTINGS });
        let machines = nodes.map(|node| (node, StateMachine::new(node, settings, node.0 as u64)));
        let drop_if: fn(&PeerFrame) -> bool = |_| false;
        let mut mesh = Self {
            machines: machines.into(),
            now: 1,
            last_request_number: 0,
            drop_if,
            dropped: vec![],
            replies: BTreeMap::new(),
            subscription_updates: vec![],
            revoked: vec![],
            executed: vec![],
            delivered: vec![],
            advanced_positions: vec![],
            new_epochs: 0,
            webhook_batches: vec![],
            scripts: vec![],
            drained: vec![],
            delivery_targets: vec![],
            announced_to: vec![],
            copies,
            partitioned: vec![],
            stable_membership: None,
            seeds: vec![],
            zones: Zones::default(),
        };
        mesh.set_view(&nodes);
        mesh.run(500);
        mesh
    }

    /// Sets the view of these nodes to exactly these nodes.
    fn set_view(&mut self, nodes: &[Incarnation]) {
        self.set_view_on(nodes, nodes, &[]);
    }

    /// Gives the nodes in `to` a cluster state with `nodes` in the view and `joining` as joining nodes.
    fn set_view_on(&mut self, to: &[Incarnation], nodes: &[Incarnation], joining: &[Incarnation]) {
        let place = |view: View| Arc::new(Ring::new(&view, SLOTS).placement(&view, &self.zones));
        let (placement, planned) = (place(view(nodes)), place(view(&[nodes, joining].concat())));
        let joining = view(joining).members().to_vec();
        let (view, serving) = (view(nodes), Serving::Full);
        let others =
            joining.iter().map(|member| member.id.incarnation).chain(nodes.iter().copied());
        let live: BTreeSet<_> = others.collect();
        let absent = self.seeds.iter().filter(|seed| !nodes.contains(seed));
        let copies = self.copies;
        let cluster_state = ClusterState {
            absent: absent.map(|seed| name(*seed).to_string()).collect(),
            view,
            placement,
            planned,
            joining,
            live,
            copies,
            serving,
            zones: self.zones.clone(),
            memberships: self.stable_membership.as_ref().map(|stable| {
                [stable.iter().map(|node| NameHash::of(&name(*node))).collect()].into()
            }),
            ..ClusterState::default()
        };
        for node in to {
            let mut cluster_state = cluster_state.clone();
            cluster_state.live.insert(*node);
            cluster_state.names =
                cluster_state.live.iter().map(|node| (*node, name(*node))).collect();
            self.inject(*node, Event::ClusterState(Arc::new(cluster_state)));
        }
    }

    /// Passes an event to a node, and delivers all resulting frames until none is left.
    fn inject(&mut self, node: Incarnation, event: Event) {
        let mut queue = VecDeque::from([(node, event)]);
        while let Some((node, event)) = queue.pop_front() {
            let Some(machine) = self.machines.get_mut(&node) else { continue };
            let mut actions = Vec::new();
            machine.handle(event, Millis(self.now), &mut actions);
            for action in actions {
                match action {
                    Action::Send(OutgoingFrame { to, frame, .. }) if !(self.drop_if)(&frame) => {
                        match frame {
                            PeerFrame::Deliver { .. } => self.delivery_targets.extend(&to),
                            PeerFrame::Owned { .. } => self.announced_to.extend(&to),
                            _ => {}
                        }
                        let same_side = |to: &_| {
                            self.partitioned.contains(to) == self.partitioned.contains(&node)
                        };
                        queue.extend(to.into_iter().filter(same_side).map(|to| {
                            (to, Event::Frames { from: node, frames: vec![frame.clone()] })
                        }));
                    }
                    Action::Send(outgoing) => self.dropped.push((node, outgoing)),
                    Action::Reply { to, reply } => drop(self.replies.insert(to.number, reply)),
                    Action::Deliver { delivery, .. } => match &delivery.body {
                        DeliveryBody::Subscriptions(channels) => {
                            self.subscription_updates.push((node, channels.clone()));
                        }
                        DeliveryBody::Revoked(revoked) => {
                            self.revoked.push((node, revoked.clone()));
                        }
                        DeliveryBody::Control { remote_id, action, .. } => {
                            self.executed.push((node, action.clone()));
                            let connections = vec![Bytes::from(format!("{node}"))];
                            let kind =
                                RequestKind::ControlDone { remote_id: *remote_id, connections };
                            let id = RequestId { shard: ShardId(0), number: 0 };
                            let (channel, options) = (alice(), ChannelOptions::default());
                            let done = Request { id, channel, options, kind };
                            queue.push_back((node, Event::Request(done)));
                        }
                        DeliveryBody::PositionAdvanced(position) => {
                            self.advanced_positions.push(*position)
                        }
                        DeliveryBody::Publication {
                            message,
                            new_epoch_after,
                            include_epoch,
                            ..
                        } => {
                            self.new_epochs +=
                                usize::from(new_epoch_after.is_some() || *include_epoch);
                            let text = String::from_utf8_lossy(&message.data).into_owned();
                            self.delivered.push((self.now, node, text));
                        }
                        _ => {}
                    },
                    Action::Barrier { shard, inbox: channel, remote_id } => {
                        let (id, kind) =
                            (RequestId { shard, number: 0 }, RequestKind::Barrier { remote_id });
                        let options = ChannelOptions::default();
                        let barrier = Request { id, channel, options, kind };
                        queue.push_back((node, Event::Request(barrier)));
                    }
                    Action::DispatchWebhooks(batch) => self.webhook_batches.push((node, batch)),
                    Action::RunScript(job) => self.scripts.push((node, job)),
                    Action::Drained => self.drained.push(node),
                    _ => {}
                }
            }
        }
    }

    /// Stops dropping frames, and delivers those that were dropped.
    fn deliver_dropped(&mut self) {
        self.drop_if = |_| false;
        for (from, OutgoingFrame { to, frame, .. }) in std::mem::take(&mut self.dropped) {
            for node in to {
                self.inject(node, Event::Frames { from, frames: vec![frame.clone()] });
            }
        }
    }

    /// Passes a frame from one node to another, and returns the frames that the receiver sends.
    fn inject_frame(
        &mut self,
        to: Incarnation,
        from: Incarnation,
        frame: PeerFrame,
    ) -> Vec<PeerFrame> {
        let machine = self.machines.get_mut(&to).expect("a node");
        let mut actions = Vec::new();
        machine.handle(Event::Frames { from, frames: vec![frame] }, Millis(self.now), &mut actions);
        let frames = actions.into_iter().filter_map(|action| match action {
            Action::Send(OutgoingFrame { frame, .. }) => Some(frame),
            _ => None,
        });
        frames.collect()
    }

    /// Advances the clock by `ms`, and ticks all nodes every 20 ms.
    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 20 {
            self.now += 20;
            for node in self.machines.keys().copied().collect::<Vec<_>>() {
                self.inject(node, Event::Tick);
            }
        }
    }

    /// Starts a request on a channel, and returns its number.
    fn start_request(&mut self, node: Incarnation, channel: Channel, kind: RequestKind) -> u64 {
        self.last_request_number += 1;
        let id = RequestId { shard: ShardId(0), number: self.last_request_number };
        self.inject(node, Event::Request(Request { id, channel, options: OPTIONS, kind }));
        self.last_request_number
    }

    /// Makes a request on alice's inbox, and returns the reply.
    fn request(&mut self, node: Incarnation, kind: RequestKind) -> Reply {
        self.request_on(node, alice(), kind)
    }

    fn request_on(&mut self, node: Incarnation, channel: Channel, kind: RequestKind) -> Reply {
        let number = self.start_request(node, channel, kind);
        self.run(100);
        self.replies.remove(&number).expect("a reply within 100 ms")
    }

    /// Subscribes to alice's status, and returns the current one.
    fn watch_status(&mut self, node: Incarnation, client: u128) -> Status {
        let subscribe =
            RequestKind::Subscribe { client: ClientId(client), info: None, recover: Recover::No };
        match self.request_on(node, alice().to_status_channel(), subscribe) {
            Reply::Subscribed(Subscribed { user: UserState::Status(status), .. }) => status,
            other => panic!("no status: {other:?}"),
        }
    }

    /// Disconnects a client of alice.
    fn disconnect(&mut self, node: Incarnation, client: u128) {
        let client = ClientId(client);
        self.start_request(node, alice(), RequestKind::Unsubscribe { client });
        self.run(20);
    }

    /// Reads alice's online status.
    fn status(&mut self, node: Incarnation) -> Status {
        match into_response(self.request_on(
            node,
            alice().to_status_channel(),
            RequestKind::Read(Query::User),
        )) {
            Ok(Response::User(UserState::Status(status))) => status,
            other => panic!("no status: {other:?}"),
        }
    }

    /// The changes of alice's status since the last call, without the last-seen time.
    fn take_status_changes(&mut self) -> Vec<(Incarnation, bool)> {
        let delivered = std::mem::take(&mut self.delivered).into_iter();
        delivered.map(|(_, node, text)| (node, text.contains("true"))).collect()
    }

    fn set_attribute(&mut self, node: Incarnation, key: &str, value: &'static str) -> Reply {
        let (key, value) = (key.into(), Bytes::from_static(value.as_bytes()));
        self.request(
            node,
            RequestKind::Operation(OperationBody::User(UserChange::Set { key, value })),
        )
    }

    fn attributes(&mut self, node: Incarnation) -> Vec<(String, String)> {
        let read = into_response(self.request(node, RequestKind::Read(Query::Attributes(None))));
        let Ok(Response::Attributes(attributes)) = read else { panic!("no attributes: {read:?}") };
        let text = |value: Bytes| String::from_utf8(value.to_vec()).expect("valid UTF-8");
        attributes.into_iter().map(|it| (it.key.to_string(), text(it.value))).collect()
    }

    fn publish(&mut self, node: Incarnation, data: &'static str) {
        let reply = self.request(node, publication(data));
        assert!(matches!(reply, Reply::Published { .. }), "{reply:?}");
    }

    /// The publications of alice's inbox since the last call, and the nodes that delivered them.
    fn take_publications(&mut self) -> Vec<(Incarnation, String)> {
        let delivered = std::mem::take(&mut self.delivered).into_iter();
        delivered.map(|(_, node, text)| (node, text)).collect()
    }

    /// The number of publications in the history of alice's inbox.
    fn history_len(&mut self, node: Incarnation) -> Result<usize, ErrorCode> {
        let history = HistoryQuery { limit: 10, since: None, reverse: false, bytes: u32::MAX };
        match into_response(self.request(node, RequestKind::Read(Query::History(history)))) {
            Ok(Response::History { publications, .. }) => Ok(publications.len()),
            Err(code) => Err(code),
            other => panic!("no history: {other:?}"),
        }
    }

    /// Connects a client of alice by subscribing it to her inbox. Returns her server-side subscriptions.
    fn connect(&mut self, node: Incarnation, client: u128) -> Vec<Channel> {
        let client = ClientId(client);
        match self
            .request(node, RequestKind::Subscribe { client, info: None, recover: Recover::No })
        {
            Reply::Subscribed(Subscribed { user: UserState::Subscriptions(channels), .. }) => {
                channels
            }
            Reply::Subscribed(_) => vec![],
            other => panic!("not subscribed: {other:?}"),
        }
    }

    /// Crashes a node, removes it from all views, and lets the others fail over.
    fn kill(&mut self, node: Incarnation) {
        self.machines.remove(&node);
        let survivors: Vec<Incarnation> = self.machines.keys().copied().collect();
        self.set_view(&survivors);
        self.run(500);
    }

    /// The owner of alice's slot, its follower, and the third node.
    fn roles(&self) -> [Incarnation; 3] {
        let (_, machine) = self.machines.first_key_value().expect("a node");
        let preference =
            machine.ownership().cluster_state().placement.preference_list(alice().slot(SLOTS));
        preference.collect::<Vec<_>>().try_into().expect("three nodes")
    }
}

fn name(node: Incarnation) -> NodeName {
    format!("n{}", node.0 % RESTART_OFFSET).parse().expect("a valid name")
}

fn view(nodes: &[Incarnation]) -> View {
    let id = |node: &Incarnation| NodeId { name: name(*node), incarnation: *node };
    View::new(nodes.iter().map(|node| Member { id: id(node), weight: 1 }))
}

fn link_up(node: Incarnation) -> Event {
    Event::LinkUp(node)
}

fn publication(data: &'static str) -> RequestKind {
    let message = Arc::new(Message { data: data.into(), ..Message::default() });
    RequestKind::Operation(OperationBody::Publish { message, key: None })
}

/// The inbox of the user alice, which most tests use as their channel.
fn alice() -> Channel {
    Channel::inbox("alice").expect("a valid name")
}

/// An ordinary channel.
fn news() -> Channel {
    Channel::parse("news").expect("a valid name")
}

fn single_attribute(key: &str, value: &str) -> Vec<(String, String)> {
    vec![(key.to_owned(), value.to_owned())]
}
