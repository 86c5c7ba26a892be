//! Regression tests for bugs that the simulations found, each reduced to the shortest sequence of events. The state
//! machines of a few nodes run here as they do in the engine, and a test can drop frames between them.
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use orbweb_delivery::event::{
    Action, DeliveryBody, Event, OutgoingFrame, Recover, Reply, Request, RequestId, RequestKind,
    ShardId, TICK_MS,
};
use orbweb_delivery::operations::{Destination, Operations, OperationsToSend};
use orbweb_delivery::state_machine::{Settings, StateMachine};
use orbweb_ownership::placement::Placement;
use orbweb_ownership::presence::SessionTimeouts;
use orbweb_ownership::pull::PARTS_IN_FLIGHT;
use orbweb_ownership::serving::Serving;
use orbweb_ownership::slot_data::SNAPSHOT_PART_BYTES;
use orbweb_ownership::state::ClusterState;
use orbweb_ownership::view::{Member, View};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, NodeId, Slot};
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::{
    OperationBody, PeerFrame, RangeTerm, SlotPositions, SlotRange, Subscribed,
};
use orbweb_protocol::time::Millis;

const SLOTS: u16 = 16;
const SETTINGS: Settings = Settings {
    slots: SLOTS,
    copies: 2,
    sessions: SessionTimeouts { offline_after_ms: 10_000, ttl_ms: 120_000 },
};
const OPTIONS: ChannelOptions = ChannelOptions {
    history_size: 1_000,
    history_ttl_ms: 60_000,
    presence: false,
    join_leave: false,
};

/// A frame in flight.
#[derive(Clone, Debug)]
struct Sent {
    from: Incarnation,
    to: Incarnation,
    frame: PeerFrame,
}

type DropFilter = Box<dyn FnMut(&Sent) -> bool>;

/// An in-memory cluster of state machines, and the frames between them.
struct Cluster {
    machines: BTreeMap<Incarnation, StateMachine>,
    now: u64,
    /// Returns true for frames that the network drops.
    should_drop: DropFilter,
    /// All frames that were sent, with their send times.
    sent: Vec<(u64, Sent)>,
    last_request: u64,
    replies: BTreeMap<u64, Reply>,
    /// The nodes that delivered a publication to their clients.
    delivered_on: Vec<Incarnation>,
}

impl Cluster {
    /// Creates a cluster of this many nodes that know each other.
    fn new(nodes: u128) -> Self {
        let nodes: Vec<Incarnation> = (1..=nodes).map(Incarnation).collect();
        let machine =
            |node: &Incarnation| (*node, StateMachine::new(*node, SETTINGS, node.0 as u64));
        let mut cluster = Self {
            machines: nodes.iter().map(machine).collect(),
            now: 1,
            should_drop: Box::new(|_| false),
            sent: vec![],
            last_request: 0,
            replies: BTreeMap::new(),
            delivered_on: vec![],
        };
        cluster.set_view(&nodes, &nodes, &[]);
        cluster.run(1_000);
        cluster
    }

    /// Gives the nodes in `to` a view that consists of `nodes`. The nodes in `outside` are alive but own no slots.
    fn set_view(&mut self, to: &[Incarnation], nodes: &[Incarnation], outside: &[Incarnation]) {
        let serving = if nodes.len() > 1 { Serving::Full } else { Serving::Standalone };
        let view = View::new(nodes.iter().map(|node| Member { id: id(*node), weight: 1 }));
        let placement = Arc::new(Placement::compute(&view, SLOTS));
        let state = ClusterState {
            names: self.machines.keys().map(|node| (*node, id(*node).name)).collect(),
            dead: vec![],
            zones: Default::default(),
            memberships: None,
            absent: Vec::new(),
            planned: placement.clone(),
            placement,
            joining: vec![],
            copies: SETTINGS.copies,
            serving,
            live: nodes.iter().chain(outside).copied().collect(),
            view,
        };
        for node in to {
            let mut state = state.clone();
            state.live.insert(*node);
            self.dispatch(*node, Event::ClusterState(Arc::new(state)));
        }
    }

    fn dispatch(&mut self, node: Incarnation, event: Event) {
        let mut queue = VecDeque::from([(node, event)]);
        while let Some((from, event)) = queue.pop_front() {
            let Some(machine) = self.machines.get_mut(&from) else { continue };
            let mut actions = Vec::new();
            machine.handle(event, Millis(self.now), &mut actions);
            for action in actions {
                match action {
                    Action::Send(OutgoingFrame { to, frame, .. }) => {
                        for to in to {
                            let sent = Sent { from, to, frame: frame.clone() };
                            self.sent.push((self.now, sent.clone()));
                            if !(self.should_drop)(&sent) {
                                queue.push_back((to, receive_event(sent)));
                            }
                        }
                    }
                    Action::Reply { to, reply } => drop(self.replies.insert(to.number, reply)),
                    Action::Deliver { delivery, .. } => {
                        if matches!(delivery.body, DeliveryBody::Publication { .. }) {
                            self.delivered_on.push(from);
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.now += TICK_MS;
            for node in self.machines.keys().copied().collect::<Vec<_>>() {
                self.dispatch(node, Event::Tick);
            }
        }
    }

    fn request(&mut self, node: Incarnation, channel: Channel, kind: RequestKind) -> u64 {
        self.last_request += 1;
        let id = RequestId { shard: ShardId(0), number: self.last_request };
        self.dispatch(node, Event::Request(Request { id, channel, options: OPTIONS, kind }));
        self.last_request
    }

    fn publish(&mut self, node: Incarnation, channel: Channel, bytes: usize) -> u64 {
        let message = Arc::new(Message { data: vec![b' '; bytes].into(), ..Message::default() });
        self.request(
            node,
            channel,
            RequestKind::Operation(OperationBody::Publish { message, key: None }),
        )
    }

    fn is_published(&self, number: u64) -> bool {
        matches!(self.replies.get(&number), Some(Reply::Published { .. }))
    }

    /// The nodes in preference order for the channel's slot: owner, follower, the others.
    fn roles(&self) -> Vec<Incarnation> {
        let (_, machine) = self.machines.first_key_value().expect("a node");
        machine
            .ownership()
            .cluster_state()
            .placement
            .preference_list(news_channel().slot(SLOTS))
            .collect()
    }

    fn owners(&self) -> Vec<Incarnation> {
        let owns = |machine: &StateMachine| machine.ownership().owns(news_channel().slot(SLOTS));
        self.machines.iter().filter(|(_, machine)| owns(machine)).map(|(node, _)| *node).collect()
    }

    /// How many of the channel's publications a node stores.
    fn stored_on(&self, node: Incarnation) -> usize {
        let slot_data = self.machines[&node].ownership().slot_data(news_channel().slot(SLOTS));
        slot_data.map_or(0, |slot_data| slot_data.publications().count())
    }
}

fn receive_event(sent: Sent) -> Event {
    Event::Frames { from: sent.from, frames: vec![sent.frame] }
}

fn id(node: Incarnation) -> NodeId {
    NodeId { name: format!("n{}", { node.0 }).parse().expect("a name"), incarnation: node }
}

fn channel(name: &str) -> Channel {
    Channel::parse(name).expect("a name")
}

fn news_channel() -> Channel {
    channel("news")
}

#[test]
fn only_one_retransmission_is_in_flight_at_a_time() {
    let (slot, owner) = (Slot(1), Incarnation(5));
    let mut operations = Operations::default();
    let request = RequestId { shard: ShardId(0), number: 1 };
    let body = OperationBody::Publish { message: Arc::default(), key: None };
    let to = Destination { slot, channel: news_channel(), options: OPTIONS };
    operations.try_push(request, to, body, Millis(0)).expect("the queue has capacity");
    operations.prepare_send(slot, OperationsToSend::From(0), Epoch::NONE, owner, Millis(0));
    assert!(operations.rewind(slot, 1, owner, Millis(10)));
    assert!(!operations.rewind(slot, 1, owner, Millis(11)), "it is in flight");
    assert!(operations.rewind(slot, 1, owner, Millis(5_000)), "it may be lost");
}

#[test]
fn a_claimant_retries_before_it_proceeds_without_a_node() {
    let mut cluster = Cluster::new(4);
    let [owner, successor, third, fourth] = cluster.roles()[..] else { panic!("four nodes") };
    let mut lost = false;
    cluster.should_drop = Box::new(move |sent: &Sent| {
        let first = (sent.from, sent.to) == (third, successor)
            && matches!(sent.frame, PeerFrame::Promise { .. });
        first && !std::mem::replace(&mut lost, true)
    });
    cluster.machines.remove(&owner);
    // The successor gets the view last. Otherwise the others would report the dead node to it as alive.
    cluster.set_view(&[third, fourth, successor], &[successor, third, fourth], &[]);
    cluster.run(1_500);
    assert_eq!(cluster.owners(), [successor]);
    assert_eq!(
        cluster.machines[&successor].status().counters.slots_won_incomplete,
        0,
        "it has the third's data"
    );
}

#[test]
fn two_owners_that_are_unaware_of_each_other_resolve_the_conflict() {
    let mut cluster = Cluster::new(3);
    let [owner, successor, third] = cluster.roles()[..] else { panic!("three nodes") };
    cluster.should_drop = Box::new(move |sent: &Sent| [sent.from, sent.to].contains(&owner));
    cluster.set_view(&[successor, third], &[successor, third], &[]);
    cluster.run(2_000);
    assert_eq!(cluster.owners().len(), 2, "the first owner is unaware");
    // The first frames after the partition heals are lost, too.
    cluster.set_view(&[successor, third], &[owner, successor, third], &[]);
    cluster.run(200);
    cluster.should_drop = Box::new(|_| false);
    cluster.run(3_000);
    assert_eq!(cluster.owners(), [owner]);
}

#[test]
fn a_client_that_subscribes_during_a_snapshot_transfer_misses_no_publication() {
    let mut cluster = Cluster::new(3);
    let [owner, follower, third] = cluster.roles()[..] else { panic!("three nodes") };
    cluster.publish(third, news_channel(), 1);
    cluster.run(200);
    // The follower's acknowledgements of the next two publications are delayed, and the client subscribes between the
    // two.
    cluster.should_drop = Box::new(|sent| matches!(sent.frame, PeerFrame::Replicated { .. }));
    cluster.publish(third, news_channel(), 1);
    let (client, info, recover) = (ClientId(7), None, Recover::No);
    let subscribed =
        cluster.request(third, news_channel(), RequestKind::Subscribe { client, info, recover });
    let own = cluster.publish(third, news_channel(), 1);
    // The follower briefly considers itself the owner, so the owner requests a snapshot from it.
    let slot = news_channel().slot(SLOTS);
    let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term: 1 }];
    let owned = PeerFrame::Owned { slots, is_preferred_owner: false };
    cluster.dispatch(owner, receive_event(Sent { from: follower, to: owner, frame: owned }));
    assert!(cluster.sent.iter().any(|(_, sent)| matches!(sent.frame, PeerFrame::Pulled { .. })));
    assert!(!cluster.is_published(own));
    cluster.should_drop = Box::new(|_| false);
    cluster.run(2_000);
    assert!(cluster.is_published(own));
    let Some(Reply::Subscribed(Subscribed { position: Some(position), .. })) =
        cluster.replies.get(&subscribed)
    else {
        panic!("{:?}", cluster.replies.get(&subscribed));
    };
    assert_eq!((position.offset, cluster.delivered_on.len()), (2, 1), "its own follows the reply");
}

#[test]
fn a_follower_catches_up_on_what_its_substitute_stored() {
    let mut cluster = Cluster::new(3);
    let [owner, follower, _] = cluster.roles()[..] else { panic!("three nodes") };
    cluster.should_drop = Box::new(move |sent: &Sent| (sent.from, sent.to) == (owner, follower));
    let number = cluster.publish(owner, news_channel(), 1);
    cluster.run(1_000);
    assert!(cluster.is_published(number), "the third node is a substitute follower");
    assert_eq!(cluster.stored_on(follower), 0);
    cluster.should_drop = Box::new(|_| false);
    cluster.run(2_500);
    assert_eq!(cluster.stored_on(follower), 1);
}

#[test]
fn a_follower_remembers_a_commit_that_arrives_before_its_snapshot() {
    let mut cluster = Cluster::new(3);
    let [owner, follower, third] = cluster.roles()[..] else { panic!("three nodes") };
    cluster.set_view(&[owner, third], &[owner, third], &[]);
    cluster.publish(owner, news_channel(), 1);
    // The snapshot with the first publication is delayed. The second publication and its commit arrive before it.
    let is_snapshot = move |sent: &Sent| {
        sent.to == follower
            && matches!(&sent.frame, PeerFrame::Pulled { snapshots: copies, .. } if !copies.is_empty())
    };
    cluster.should_drop = Box::new(is_snapshot);
    cluster.set_view(&[owner, third], &[owner, follower, third], &[]);
    cluster.run(200);
    let (_, snapshot) =
        cluster.sent.iter().find(|(_, sent)| is_snapshot(sent)).expect("a snapshot").clone();
    let second = cluster.publish(owner, news_channel(), 1);
    cluster.run(300);
    assert!(cluster.is_published(second));
    cluster.should_drop = Box::new(|_| false);
    cluster.dispatch(follower, receive_event(snapshot));
    let slot_data = cluster.machines[&follower].ownership().slot_data(news_channel().slot(SLOTS));
    let stream =
        slot_data.and_then(|slot_data| slot_data.stream(&news_channel())).expect("its replica");
    assert_eq!((stream.len(), stream.committed().offset), (2, 2));
}

#[test]
fn a_follower_may_have_more_than_the_owner_retransmits() {
    let mut cluster = Cluster::new(2);
    let owner = cluster.roles()[0];
    cluster.should_drop =
        Box::new(|sent: &Sent| matches!(sent.frame, PeerFrame::Replicated { .. }));
    let numbers: Vec<u64> = (0..200).map(|_| cluster.publish(owner, news_channel(), 1)).collect();
    cluster.run(500);
    assert!(!cluster.is_published(numbers[0]));
    cluster.should_drop = Box::new(|_| false);
    cluster.run(2_500);
    assert!(numbers.iter().all(|number| cluster.is_published(*number)));
}

#[test]
fn a_late_duplicate_frame_rolls_nothing_back() {
    let mut cluster = Cluster::new(2);
    let [owner, follower] = cluster.roles()[..] else { panic!("two nodes") };
    cluster.publish(owner, news_channel(), 1);
    let changes = |sent: &Sent| matches!(&sent.frame, PeerFrame::Replicate { tails } if !tails[0].changes.is_empty());
    let (_, late) =
        cluster.sent.iter().rfind(|(_, sent)| changes(sent)).expect("it was replicated").clone();
    // The owner restarts replication to its follower.
    cluster.set_view(&[owner], &[owner], &[]);
    cluster.run(100);
    cluster.set_view(&[owner], &[owner, follower], &[]);
    cluster.run(1_000);
    let second = cluster.publish(owner, news_channel(), 1);
    cluster.run(100);
    assert!(cluster.is_published(second));
    cluster.dispatch(follower, receive_event(late));
    let third = cluster.publish(owner, news_channel(), 1);
    cluster.run(200);
    assert!(cluster.is_published(third));
}

#[test]
fn a_claimant_learns_of_requesters_that_only_the_owner_knows() {
    let mut cluster = Cluster::new(3);
    let [owner, successor, third] = cluster.roles()[..] else { panic!("three nodes") };
    let requester = Incarnation(9);
    cluster.machines.insert(requester, StateMachine::new(requester, SETTINGS, 9));
    cluster.set_view(&[requester], &[owner, successor, third], &[]);
    let subscribe =
        RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::No };
    cluster.request(requester, news_channel(), subscribe);
    cluster.run(200);
    cluster.set_view(&[owner, successor, third, requester], &[successor, third], &[owner]);
    cluster.run(500);
    assert_eq!(cluster.owners(), [successor]);
    cluster.publish(third, news_channel(), 1);
    cluster.run(200);
    assert_eq!(cluster.delivered_on, [requester]);
}

#[test]
fn a_recently_requested_snapshot_is_not_requested_again() {
    let mut cluster = Cluster::new(3);
    let [leaving, successor, third] = cluster.roles()[..] else { panic!("three nodes") };
    // The leaving node accepts a publication that no other node receives, while the others claim its slots.
    cluster.should_drop = Box::new(move |sent: &Sent| [sent.from, sent.to].contains(&leaving));
    cluster.set_view(&[successor, third], &[successor, third], &[]);
    cluster.publish(leaving, news_channel(), 1);
    cluster.run(1_500);
    cluster.should_drop = Box::new(|sent: &Sent| matches!(sent.frame, PeerFrame::Pull { .. }));
    cluster.set_view(&[leaving, successor, third], &[successor, third], &[leaving]);
    cluster.dispatch(leaving, Event::Leave);
    cluster.sent.clear();
    cluster.run(900);
    let pulls =
        cluster.sent.iter().filter(|(_, sent)| matches!(sent.frame, PeerFrame::Pull { .. }));
    assert_eq!(pulls.count(), 1);
}

/// A single node with two slots. Each is several times as large as the in-flight limit of snapshot transfers.
fn node_with_large_slots() -> (Cluster, Incarnation, [Slot; 2]) {
    let (mut cluster, node) = (Cluster::new(1), Incarnation(1));
    let one = news_channel().slot(SLOTS);
    let mut others = (0..).map(|number| channel(&format!("news{number}")));
    let other = others.find(|channel| channel.slot(SLOTS) != one).expect("sixteen slots");
    let slots = [one, other.slot(SLOTS)];
    for channel in [news_channel(), other] {
        for _ in 0..3 * PARTS_IN_FLIGHT {
            cluster.publish(node, channel.clone(), SNAPSHOT_PART_BYTES);
        }
    }
    (cluster, node, slots)
}

fn pull(pull: u64, slot: Slot) -> Event {
    let slots = vec![SlotPositions { slot, streams: vec![] }];
    let frame = PeerFrame::Pull { claim: 1, pull, slots };
    Event::Frames { from: Incarnation(7), frames: vec![frame] }
}

impl Cluster {
    /// How many snapshot chunks were sent for this pull.
    fn chunks_sent(&self, number: u64) -> u64 {
        let matches_pull =
            |sent: &Sent| matches!(sent.frame, PeerFrame::Pulled { pull, .. } if pull == number);
        self.sent.iter().filter(|(_, sent)| matches_pull(sent)).count() as u64
    }
}

#[test]
fn all_snapshot_transfers_to_one_node_share_a_budget() {
    let (mut cluster, node, [one, other]) = node_with_large_slots();
    cluster.dispatch(node, pull(1, one));
    cluster.dispatch(node, pull(2, other));
    assert_eq!((cluster.chunks_sent(1), cluster.chunks_sent(2)), (PARTS_IN_FLIGHT, 0));
}

#[test]
fn the_budget_of_a_stalled_snapshot_transfer_goes_to_the_next_one() {
    let (mut cluster, node, [one, other]) = node_with_large_slots();
    cluster.dispatch(node, pull(1, one));
    cluster.run(3_000);
    cluster.dispatch(node, pull(2, other));
    cluster.run(3_000);
    assert_eq!(cluster.chunks_sent(2), PARTS_IN_FLIGHT);
}

#[test]
fn a_publication_is_acknowledged_after_history_removal_and_an_owner_change() {
    let mut cluster = Cluster::new(4);
    let [owner, follower, successor, requester] = cluster.roles()[..] else { panic!("four nodes") };
    let all = [owner, follower, successor, requester];
    cluster.set_view(&all, &[owner, follower, requester], &[successor]);
    cluster.run(1_000);
    // The owner applies both operations, and its responses are lost.
    cluster.should_drop = Box::new(|sent: &Sent| matches!(sent.frame, PeerFrame::Result { .. }));
    let published = cluster.publish(requester, news_channel(), 1);
    let removed = cluster.request(
        requester,
        news_channel(),
        RequestKind::Operation(OperationBody::RemoveHistory),
    );
    cluster.run(200);
    assert!(!cluster.is_published(published) && cluster.stored_on(owner) == 0);
    cluster.should_drop = Box::new(|_| false);
    cluster.set_view(&all, &[successor, requester], &[owner, follower]);
    cluster.run(2_500);
    assert_eq!(cluster.owners(), [successor]);
    assert!(cluster.is_published(published), "{:?}", cluster.replies.get(&published));
    assert!(matches!(cluster.replies.get(&removed), Some(Reply::Changed { .. })));
}
