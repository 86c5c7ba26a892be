//! An in-memory cluster for tests: it connects the state machines of a few nodes, and plays the part of their shards.
//! The unit tests, the regression tests and the fuzzer share it. No program uses it.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::event::{
    Action, Delivery, DeliveryBody, Event, OutgoingFrame, Reply, Request, RequestId, RequestKind,
    ShardId,
};
use crate::state_machine::{Settings, StateMachine};
use orbweb_members::names::{is_majority, sorted};
use orbweb_members::placement::Ring;
use orbweb_members::serving::Serving;
use orbweb_members::state::ClusterState;
use orbweb_members::view::{Member, NameHash, View};
use orbweb_members::zones::Zones;
use orbweb_protocol::backend::EventBatch;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Incarnation, NodeId, NodeName, Position};
use orbweb_protocol::link::PROTOCOL_MAX;
use orbweb_protocol::peer::{Attribute, ConnectionAction, PeerFrame};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::TokenRevocation;
use orbweb_protocol::value::ScriptJob;

/// Incarnations that differ by this offset belong to the same node name.
pub const RESTART_OFFSET: u128 = 1_000;

/// The settings that stay the same during a test.
#[derive(Clone, Copy)]
pub struct MeshConfig {
    /// The settings with which each node starts.
    pub settings: Settings,
    /// The channel options of every request.
    pub options: ChannelOptions,
    /// The interval between two ticks.
    pub tick_ms: u64,
}

/// A frame on its way to one receiver.
#[derive(Clone, Debug)]
pub struct SentFrame {
    /// The node whose state machine has sent it.
    pub from: Incarnation,
    /// One of its receivers, which may not exist.
    pub to: Incarnation,
    /// It isn't encoded.
    pub frame: PeerFrame,
}

impl From<SentFrame> for Event {
    fn from(SentFrame { from, frame, .. }: SentFrame) -> Self {
        Self::Frames { from, frames: vec![frame] }
    }
}

/// The events that nodes haven't handled yet, oldest first.
type Queue = VecDeque<(Incarnation, Event)>;

/// An in-memory test cluster: one state machine per node, a simulated clock, and a log of the machines' actions.
pub struct Mesh {
    config: MeshConfig,
    /// Remove a node to crash it.
    pub machines: BTreeMap<Incarnation, StateMachine>,
    /// The simulated time, in milliseconds.
    pub now: u64,
    /// The number of the latest request.
    pub last_request_number: u64,
    /// Selects the frames to drop for all of their receivers.
    pub drop_if: fn(&PeerFrame) -> bool,
    /// The dropped frames, with their senders.
    pub dropped: Vec<(Incarnation, OutgoingFrame)>,
    /// Selects the frames that are lost on the way to one receiver. They aren't added to `dropped`.
    pub lose_if: Box<dyn FnMut(&SentFrame) -> bool>,
    /// If set, it records each frame that isn't dropped, even if it is lost.
    pub sent: Option<Vec<SentFrame>>,
    /// One event may cause at most this many others. More mean that the nodes never stop sending frames.
    pub events_max: usize,
    /// How many deliveries of any kind the shards got.
    pub deliveries: usize,
    /// By request number.
    pub replies: BTreeMap<u64, Reply>,
    /// Joins (true) and leaves, as delivered to shards.
    pub member_events: Vec<(Incarnation, ClientId, bool)>,
    /// Users' attributes, as delivered to shards.
    pub attribute_updates: Vec<(Incarnation, Vec<Attribute>)>,
    /// Users' subscriptions, as delivered to shards.
    pub subscription_updates: Vec<(Incarnation, Vec<Channel>)>,
    /// Revoked tokens, as delivered to shards.
    pub revoked: Vec<(Incarnation, Vec<TokenRevocation>)>,
    /// Control actions that shards have executed.
    pub executed: Vec<(Incarnation, ConnectionAction)>,
    /// Messages delivered to shards, such as status changes: the time, the node and the payload.
    pub delivered: Vec<(u64, Incarnation, String)>,
    /// The channels whose subscribers had to subscribe again, with their nodes.
    pub gaps: Vec<(Incarnation, Channel)>,
    /// The positions to which shards advanced without a delivery.
    pub advanced_positions: Vec<Position>,
    /// How many publications announced a new epoch.
    pub new_epochs: usize,
    /// Webhook events for the backend, with the nodes that dispatched them.
    pub webhook_batches: Vec<(Incarnation, EventBatch)>,
    /// The scripts that nodes must run.
    pub scripts: Vec<(Incarnation, ScriptJob)>,
    /// Nodes that may exit.
    pub drained: Vec<Incarnation>,
    /// The joining nodes that have reported that they may enter the view.
    pub caught_up: BTreeSet<Incarnation>,
    /// Nodes to which owners sent publications.
    pub delivery_targets: Vec<Incarnation>,
    /// Nodes that were notified of a new owner.
    pub announced_to: Vec<Incarnation>,
    /// The replication factor.
    pub copies: u8,
    /// One side of a network partition: these nodes reach only each other.
    pub partitioned: Vec<Incarnation>,
    /// The stable membership. Without it, each view is its own.
    pub stable_membership: Option<Vec<Incarnation>>,
    /// The seeds of all nodes.
    pub seeds: Vec<Incarnation>,
    /// The zones that the next view assigns to the nodes.
    pub zones: Zones,
}

impl Mesh {
    /// Starts nodes that have no view yet.
    pub fn start(nodes: &[Incarnation], config: MeshConfig) -> Self {
        let machine =
            |node: &Incarnation| (*node, StateMachine::new(*node, config.settings, node.0 as u64));
        Self {
            config,
            machines: nodes.iter().map(machine).collect(),
            now: 1,
            last_request_number: 0,
            drop_if: |_| false,
            dropped: vec![],
            lose_if: Box::new(|_| false),
            sent: None,
            events_max: usize::MAX,
            deliveries: 0,
            replies: BTreeMap::new(),
            member_events: vec![],
            attribute_updates: vec![],
            subscription_updates: vec![],
            revoked: vec![],
            executed: vec![],
            delivered: vec![],
            gaps: vec![],
            advanced_positions: vec![],
            new_epochs: 0,
            webhook_batches: vec![],
            scripts: vec![],
            drained: vec![],
            caught_up: BTreeSet::new(),
            delivery_targets: vec![],
            announced_to: vec![],
            copies: config.settings.copies,
            partitioned: vec![],
            stable_membership: None,
            seeds: vec![],
            zones: Zones::default(),
        }
    }

    /// Sets the view of these nodes to exactly these nodes.
    pub fn set_view(&mut self, nodes: &[Incarnation]) {
        self.set_view_on(nodes, nodes, &[]);
    }

    /// Gives the nodes in `to` a cluster state with `nodes` in the view and `joining` as joining nodes.
    pub fn set_view_on(
        &mut self,
        to: &[Incarnation],
        nodes: &[Incarnation],
        joining: &[Incarnation],
    ) {
        self.set_cluster_state(to, &self.cluster_state(nodes, joining));
    }

    /// A cluster state with `nodes` in the view and `joining` as joining nodes.
    pub fn cluster_state(&self, nodes: &[Incarnation], joining: &[Incarnation]) -> ClusterState {
        let place = |view: View| {
            Arc::new(Ring::new(&view, self.config.settings.slots).placement(&view, &self.zones))
        };
        let (placement, planned) = (place(view(nodes)), place(view(&[nodes, joining].concat())));
        let joining = view(joining).members().to_vec();
        let (view, serving) = (view(nodes), Serving::Full);
        let others =
            joining.iter().map(|member| member.id.incarnation).chain(nodes.iter().copied());
        let live: BTreeSet<_> = others.collect();
        let absent = self.seeds.iter().filter(|seed| !nodes.contains(seed));
        let copies = self.copies;
        let names = |nodes: &[_]| sorted(nodes.iter().map(|node| NameHash::of(&name(*node))));
        let members = self.stable_membership.as_deref().map(names);
        ClusterState {
            names: live.iter().map(|node| (*node, name(*node))).collect(),
            absent: absent.map(|seed| name(*seed).to_string()).collect(),
            view,
            placement,
            planned,
            joining,
            live,
            copies,
            protocol_version: PROTOCOL_MAX,
            serving,
            zones: self.zones.clone(),
            has_quorum: members.as_ref().is_none_or(|members| is_majority(&names(nodes), members)),
            memberships: members.into_iter().collect(),
            ..ClusterState::default()
        }
    }

    /// Gives the nodes in `to` a cluster state. Each of them counts itself as live.
    pub fn set_cluster_state(&mut self, to: &[Incarnation], cluster_state: &ClusterState) {
        for node in to {
            let mut cluster_state = cluster_state.clone();
            cluster_state.live.insert(*node);
            cluster_state.names =
                cluster_state.live.iter().map(|node| (*node, name(*node))).collect();
            self.inject(*node, Event::ClusterState(Arc::new(cluster_state)));
        }
    }

    /// Passes an event to a node, and delivers all resulting frames until none is left.
    pub fn inject(&mut self, node: Incarnation, event: Event) {
        let (mut queue, mut actions) = (Queue::from([(node, event)]), Vec::new());
        let mut handled = 0;
        while let Some((node, event)) = queue.pop_front() {
            handled += 1;
            assert!(handled < self.events_max, "the nodes never stop sending frames");
            if let Some(machine) = self.machines.get_mut(&node) {
                machine.handle(event, Millis(self.now), &mut actions);
            }
            for action in actions.drain(..) {
                self.execute(node, action, &mut queue);
            }
        }
    }

    fn execute(&mut self, node: Incarnation, action: Action, queue: &mut Queue) {
        match action {
            Action::Send(outgoing) if (self.drop_if)(&outgoing.frame) => {
                self.dropped.push((node, outgoing))
            }
            Action::Send(outgoing) => self.transmit(node, outgoing, queue),
            Action::Reply { to, reply } => drop(self.replies.insert(to.number, reply)),
            Action::Deliver { delivery, .. } => self.pass_to_shard(node, delivery, queue),
            Action::Barrier { shard, inbox, remote_id } => {
                queue.push_back((
                    node,
                    shard_response(shard, inbox, RequestKind::Barrier { remote_id }),
                ));
            }
            Action::DispatchWebhooks(batch) => self.webhook_batches.push((node, batch)),
            Action::RunScript(job) => self.scripts.push((node, job)),
            Action::Drained => self.drained.push(node),
            Action::CaughtUp => drop(self.caught_up.insert(node)),
            _ => {}
        }
    }

    fn transmit(
        &mut self,
        from: Incarnation,
        OutgoingFrame { to, frame, .. }: OutgoingFrame,
        queue: &mut Queue,
    ) {
        match frame {
            PeerFrame::Deliver { .. } => self.delivery_targets.extend(&to),
            PeerFrame::Owned { .. } => self.announced_to.extend(&to),
            _ => {}
        }
        for to in to {
            let sent = SentFrame { from, to, frame: frame.clone() };
            if let Some(log) = &mut self.sent {
                log.push(sent.clone());
            }
            let is_same_side = self.partitioned.contains(&to) == self.partitioned.contains(&from);
            if is_same_side && !(self.lose_if)(&sent) {
                queue.push_back((to, sent.into()));
            }
        }
    }

    fn pass_to_shard(
        &mut self,
        node: Incarnation,
        Delivery { channel, body }: Delivery,
        queue: &mut Queue,
    ) {
        self.deliveries += 1;
        match body {
            DeliveryBody::Join(info) => self.member_events.push((node, info.client, true)),
            DeliveryBody::Leave(info) => self.member_events.push((node, info.client, false)),
            DeliveryBody::Record(user) => {
                self.attribute_updates.extend(user.attributes().map(|all| (node, all.to_vec())));
                if !user.revoked().is_empty() {
                    self.revoked.push((node, user.revoked().to_vec()));
                }
                self.subscription_updates
                    .push((node, user.channels().unwrap_or_default().to_vec()));
            }
            DeliveryBody::Control { remote_id, action, .. } => {
                self.executed.push((node, action));
                let connections = vec![Bytes::from(format!("{node}"))];
                let done = RequestKind::ControlDone { remote_id, connections };
                queue.push_back((node, shard_response(ShardId(0), channel, done)));
            }
            DeliveryBody::PositionAdvanced { position, .. } => {
                self.advanced_positions.push(position)
            }
            DeliveryBody::Publication { message, new_epoch_after, include_epoch, .. } => {
                self.new_epochs += usize::from(new_epoch_after.is_some() || include_epoch);
                let text = String::from_utf8_lossy(&message.data).into_owned();
                self.delivered.push((self.now, node, text));
            }
            DeliveryBody::StreamLost => self.gaps.push((node, channel)),
        }
    }

    /// Stops dropping frames, and delivers those that were dropped.
    pub fn deliver_dropped(&mut self) {
        self.drop_if = |_| false;
        for (from, OutgoingFrame { to, frame, .. }) in std::mem::take(&mut self.dropped) {
            for node in to {
                self.inject(node, Event::Frames { from, frames: vec![frame.clone()] });
            }
        }
    }

    /// Passes a frame from one node to another, and returns the frames that the receiver sends.
    pub fn inject_frame(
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

    /// Advances the clock by `ms`, and ticks all nodes after each tick interval.
    pub fn run(&mut self, ms: u64) {
        self.run_in_steps(ms, self.config.tick_ms);
    }

    /// Like [`Self::run`], for minutes in which only TTLs run. The ticks are rare, but not so rare that a node sees a stall.
    pub fn idle(&mut self, ms: u64) {
        self.run_in_steps(ms, 200);
    }

    fn run_in_steps(&mut self, ms: u64, step_ms: u64) {
        for _ in 0..ms / step_ms {
            self.now += step_ms;
            for node in self.machines.keys().copied().collect::<Vec<_>>() {
                self.inject(node, Event::Tick);
            }
        }
    }

    /// Starts a request on a channel, and returns its number.
    pub fn start_request(&mut self, node: Incarnation, channel: Channel, kind: RequestKind) -> u64 {
        self.last_request_number += 1;
        let id = RequestId { shard: ShardId(0), number: self.last_request_number };
        self.inject(
            node,
            Event::Request(Request { id, channel, options: self.config.options, kind }),
        );
        self.last_request_number
    }
}

/// A request of a shard that gets no reply.
fn shard_response(shard: ShardId, channel: Channel, kind: RequestKind) -> Event {
    let (id, options) = (RequestId { shard, number: 0 }, ChannelOptions::default());
    Event::Request(Request { id, channel, options, kind })
}

/// The name of the node that has this incarnation.
pub fn name(node: Incarnation) -> NodeName {
    format!("n{}", node.0 % RESTART_OFFSET).parse().expect("a valid name")
}

/// A view in which all nodes have the same weight.
pub fn view(nodes: &[Incarnation]) -> View {
    let id = |node: &Incarnation| NodeId { name: name(*node), incarnation: *node };
    View::new(nodes.iter().map(|node| Member { id: id(node), weight: 1 }))
}
