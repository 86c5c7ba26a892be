//! Bugs that the simulations found, each as the shortest order of events that shows it. The cores of some
//! nodes run here as the engine runs them, and a test can lose frames between them.
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use orbweb::delivery::core::{Core, Settings};
use orbweb::delivery::event::{
    Action, Ask, DeliveryBody, Event, Recover, Reply, Request, RequestId, Sending, ShardId, TICK_MS,
};
use orbweb::delivery::operations::{Destination, Operations, OperationsToSend};
use orbweb::ownership::attendance::Sessions;
use orbweb::ownership::holding::COPY_BYTES;
use orbweb::ownership::outlook::Outlook;
use orbweb::ownership::placement::Placement;
use orbweb::ownership::pull::PARTS_IN_FLIGHT;
use orbweb::ownership::serving::Serving;
use orbweb::ownership::view::{Member, View};
use orbweb::protocol::channel::{Channel, ChannelOptions};
use orbweb::protocol::ids::{ClientId, Epoch, Incarnation, NodeId, Slot};
use orbweb::protocol::message::Message;
use orbweb::protocol::peer::{Body, PeerFrame, RangeTerm, SlotRange, SlotTops, Subscribed};
use orbweb::protocol::time::Millis;

const SLOTS: u16 = 16;
const SETTINGS: Settings = Settings {
    slots: SLOTS,
    copies: 2,
    sessions: Sessions { offline_after_ms: 10_000, ttl_ms: 120_000 },
};
const OPTIONS: ChannelOptions = ChannelOptions {
    history_size: 1_000,
    history_ttl_ms: 60_000,
    presence: false,
    join_leave: false,
};

/// A frame on its way.
#[derive(Clone, Debug)]
struct Sent {
    from: Incarnation,
    to: Incarnation,
    frame: PeerFrame,
}

type Takes = Box<dyn FnMut(&Sent) -> bool>;

/// Some nodes, and the frames between them.
struct Mesh {
    cores: BTreeMap<Incarnation, Core>,
    now: u64,
    /// Whether a frame doesn't arrive.
    takes: Takes,
    /// All frames that were sent, with the time.
    sent: Vec<(u64, Sent)>,
    asked: u64,
    replies: BTreeMap<u64, Reply>,
    /// Nodes whose clients got a publication.
    heard: Vec<Incarnation>,
}

impl Mesh {
    /// So many nodes that have found each other.
    fn new(nodes: u128) -> Self {
        let nodes: Vec<Incarnation> = (1..=nodes).map(Incarnation).collect();
        let core = |node: &Incarnation| (*node, Core::new(*node, SETTINGS, node.0 as u64));
        let mut mesh = Self {
            cores: nodes.iter().map(core).collect(),
            now: 1,
            takes: Box::new(|_| false),
            sent: vec![],
            asked: 0,
            replies: BTreeMap::new(),
            heard: vec![],
        };
        mesh.show(&nodes, &nodes, &[]);
        mesh.run(1_000);
        mesh
    }

    /// Tells the nodes in `to` that the cluster is `nodes` from now on. Those `outside` are alive and own
    /// nothing.
    fn show(&mut self, to: &[Incarnation], nodes: &[Incarnation], outside: &[Incarnation]) {
        let serving = if nodes.len() > 1 { Serving::Full } else { Serving::Standalone };
        let view = View::new(nodes.iter().map(|node| Member { id: id(*node), weight: 1 }));
        let placement = Arc::new(Placement::compute(&view, SLOTS));
        let outlook = Outlook {
            has_older_nodes: false,
            names: self.cores.keys().map(|node| (*node, id(*node).name)).collect(),
            dead: vec![],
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
            let mut outlook = outlook.clone();
            outlook.live.insert(*node);
            self.tell(*node, Event::Outlook(Arc::new(outlook)));
        }
    }

    fn tell(&mut self, node: Incarnation, event: Event) {
        let mut queue = VecDeque::from([(node, event)]);
        while let Some((from, event)) = queue.pop_front() {
            let Some(core) = self.cores.get_mut(&from) else { continue };
            let mut actions = Vec::new();
            core.handle(event, Millis(self.now), &mut actions);
            for action in actions {
                match action {
                    Action::Send(Sending { to, frame, .. }) => {
                        for to in to {
                            let sent = Sent { from, to, frame: frame.clone() };
                            self.sent.push((self.now, sent.clone()));
                            if !(self.takes)(&sent) {
                                queue.push_back((to, arrival(sent)));
                            }
                        }
                    }
                    Action::Reply { to, reply } => drop(self.replies.insert(to.number, reply)),
                    Action::Deliver { delivery, .. } => {
                        if matches!(delivery.body, DeliveryBody::Publication { .. }) {
                            self.heard.push(from);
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
            for node in self.cores.keys().copied().collect::<Vec<_>>() {
                self.tell(node, Event::Tick);
            }
        }
    }

    fn ask(&mut self, node: Incarnation, channel: Channel, ask: Ask) -> u64 {
        self.asked += 1;
        let id = RequestId { shard: ShardId(0), number: self.asked };
        self.tell(node, Event::Request(Request { id, channel, options: OPTIONS, ask }));
        self.asked
    }

    fn publish(&mut self, node: Incarnation, channel: Channel, bytes: usize) -> u64 {
        let message = Arc::new(Message { data: vec![b' '; bytes].into(), ..Message::default() });
        self.ask(node, channel, Ask::Operation(Body::Publish { message, key: None }))
    }

    fn is_published(&self, number: u64) -> bool {
        matches!(self.replies.get(&number), Some(Reply::Published { .. }))
    }

    /// The nodes in the order of their claim to the channel's slot: owner, follower, the others.
    fn roles(&self) -> Vec<Incarnation> {
        let (_, core) = self.cores.first_key_value().expect("a node");
        core.ownership().outlook().placement.preference(news().slot(SLOTS)).collect()
    }

    fn owners(&self) -> Vec<Incarnation> {
        let owns = |core: &Core| core.ownership().owns(news().slot(SLOTS));
        self.cores.iter().filter(|(_, core)| owns(core)).map(|(node, _)| *node).collect()
    }

    /// How many publications a node holds of the channel.
    fn held_by(&self, node: Incarnation) -> usize {
        let holding = self.cores[&node].ownership().holding(news().slot(SLOTS));
        holding.map_or(0, |holding| holding.publications().count())
    }
}

fn arrival(sent: Sent) -> Event {
    Event::Frames { from: sent.from, frames: vec![sent.frame] }
}

fn id(node: Incarnation) -> NodeId {
    NodeId { name: format!("n{}", { node.0 }).parse().expect("a name"), incarnation: node }
}

fn channel(name: &str) -> Channel {
    Channel::parse(name).expect("a name")
}

fn news() -> Channel {
    channel("news")
}

#[test]
fn everything_is_sent_again_once_at_a_time() {
    let (slot, owner) = (Slot(1), Incarnation(5));
    let mut operations = Operations::default();
    let request = RequestId { shard: ShardId(0), number: 1 };
    let body = Body::Publish { message: Arc::default(), key: None };
    let to = Destination { slot, channel: news(), options: OPTIONS };
    operations.try_push(request, to, body, Millis(0)).expect("room");
    operations.send(slot, OperationsToSend::From(0), Epoch::NONE, owner, Millis(0));
    assert!(operations.rewind(slot, 1, owner, Millis(10)));
    assert!(!operations.rewind(slot, 1, owner, Millis(11)), "it is on its way");
    assert!(operations.rewind(slot, 1, owner, Millis(5_000)), "it may be lost");
}

#[test]
fn a_claimant_asks_again_before_it_goes_on_without_a_node() {
    let mut mesh = Mesh::new(4);
    let [owner, heir, third, fourth] = mesh.roles()[..] else { panic!("four nodes") };
    let mut lost = false;
    mesh.takes = Box::new(move |sent: &Sent| {
        let first = (sent.from, sent.to) == (third, heir)
            && matches!(sent.frame, PeerFrame::Promise { .. });
        first && !std::mem::replace(&mut lost, true)
    });
    mesh.cores.remove(&owner);
    // The heir is told last. Otherwise the others would tell it of the dead node as if that lived.
    mesh.show(&[third, fourth, heir], &[heir, third, fourth], &[]);
    mesh.run(1_500);
    assert_eq!(mesh.owners(), [heir]);
    assert_eq!(mesh.cores[&heir].status().counts.incomplete, 0, "it has what the third holds");
}

#[test]
fn two_owners_that_never_heard_of_each_other_find_out() {
    let mut mesh = Mesh::new(3);
    let [owner, heir, third] = mesh.roles()[..] else { panic!("three nodes") };
    mesh.takes = Box::new(move |sent: &Sent| [sent.from, sent.to].contains(&owner));
    mesh.show(&[heir, third], &[heir, third], &[]);
    mesh.run(2_000);
    assert_eq!(mesh.owners().len(), 2, "nobody has told the first");
    // The first frames after they see each other again are lost, too.
    mesh.show(&[heir, third], &[owner, heir, third], &[]);
    mesh.run(200);
    mesh.takes = Box::new(|_| false);
    mesh.run(3_000);
    assert_eq!(mesh.owners(), [owner]);
}

#[test]
fn a_copy_does_not_take_publications_from_a_client_that_subscribes_meanwhile() {
    let mut mesh = Mesh::new(3);
    let [owner, follower, third] = mesh.roles()[..] else { panic!("three nodes") };
    mesh.publish(third, news(), 1);
    mesh.run(200);
    // The owner hears late that its follower holds the next two, and the client subscribes between them.
    mesh.takes = Box::new(|sent| matches!(sent.frame, PeerFrame::Replicated { .. }));
    mesh.publish(third, news(), 1);
    let (client, info, recover) = (ClientId(7), None, Recover::No);
    let subscribed = mesh.ask(third, news(), Ask::Subscribe { client, info, recover });
    let own = mesh.publish(third, news(), 1);
    // The follower takes itself for the owner for a moment, so the owner asks for its copy.
    let slot = news().slot(SLOTS);
    let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term: 1 }];
    let owned = PeerFrame::Owned { slots, yours: false };
    mesh.tell(owner, arrival(Sent { from: follower, to: owner, frame: owned }));
    assert!(mesh.sent.iter().any(|(_, sent)| matches!(sent.frame, PeerFrame::Pulled { .. })));
    assert!(!mesh.is_published(own));
    mesh.takes = Box::new(|_| false);
    mesh.run(2_000);
    assert!(mesh.is_published(own));
    let Some(Reply::Subscribed(Subscribed { position: Some(position), .. })) =
        mesh.replies.get(&subscribed)
    else {
        panic!("{:?}", mesh.replies.get(&subscribed));
    };
    assert_eq!((position.offset, mesh.heard.len()), (2, 1), "its own comes behind the answer");
}

#[test]
fn a_follower_gets_what_others_hold_in_its_place() {
    let mut mesh = Mesh::new(3);
    let [owner, follower, _] = mesh.roles()[..] else { panic!("three nodes") };
    mesh.takes = Box::new(move |sent: &Sent| (sent.from, sent.to) == (owner, follower));
    let number = mesh.publish(owner, news(), 1);
    mesh.run(1_000);
    assert!(mesh.is_published(number), "the third stands in");
    assert_eq!(mesh.held_by(follower), 0);
    mesh.takes = Box::new(|_| false);
    mesh.run(2_500);
    assert_eq!(mesh.held_by(follower), 1);
}

#[test]
fn a_follower_remembers_a_commit_until_it_has_a_place_for_what_is_committed() {
    let mut mesh = Mesh::new(3);
    let [owner, follower, third] = mesh.roles()[..] else { panic!("three nodes") };
    mesh.show(&[owner, third], &[owner, third], &[]);
    mesh.publish(owner, news(), 1);
    // The copy with the first publication takes long; the second and its commit come before it.
    let is_copy = move |sent: &Sent| {
        sent.to == follower
            && matches!(&sent.frame, PeerFrame::Pulled { copies, .. } if !copies.is_empty())
    };
    mesh.takes = Box::new(is_copy);
    mesh.show(&[owner, third], &[owner, follower, third], &[]);
    mesh.run(200);
    let (_, copy) = mesh.sent.iter().find(|(_, sent)| is_copy(sent)).expect("a copy").clone();
    let second = mesh.publish(owner, news(), 1);
    mesh.run(300);
    assert!(mesh.is_published(second));
    mesh.takes = Box::new(|_| false);
    mesh.tell(follower, arrival(copy));
    let holding = mesh.cores[&follower].ownership().holding(news().slot(SLOTS));
    let stream = holding.and_then(|holding| holding.stream(&news())).expect("its copy");
    assert_eq!((stream.len(), stream.committed().offset), (2, 2));
}

#[test]
fn a_follower_may_hold_more_than_it_is_sent_again() {
    let mut mesh = Mesh::new(2);
    let owner = mesh.roles()[0];
    mesh.takes = Box::new(|sent: &Sent| matches!(sent.frame, PeerFrame::Replicated { .. }));
    let numbers: Vec<u64> = (0..200).map(|_| mesh.publish(owner, news(), 1)).collect();
    mesh.run(500);
    assert!(!mesh.is_published(numbers[0]));
    mesh.takes = Box::new(|_| false);
    mesh.run(2_500);
    assert!(numbers.iter().all(|number| mesh.is_published(*number)));
}

#[test]
fn a_late_repeated_frame_takes_nothing_back() {
    let mut mesh = Mesh::new(2);
    let [owner, follower] = mesh.roles()[..] else { panic!("two nodes") };
    mesh.publish(owner, news(), 1);
    let changes = |sent: &Sent| matches!(&sent.frame, PeerFrame::Replicate { tails } if !tails[0].changes.is_empty());
    let (_, late) =
        mesh.sent.iter().rfind(|(_, sent)| changes(sent)).expect("it was replicated").clone();
    // The owner begins anew with its follower.
    mesh.show(&[owner], &[owner], &[]);
    mesh.run(100);
    mesh.show(&[owner], &[owner, follower], &[]);
    mesh.run(1_000);
    let second = mesh.publish(owner, news(), 1);
    mesh.run(100);
    assert!(mesh.is_published(second));
    mesh.tell(follower, arrival(late));
    let third = mesh.publish(owner, news(), 1);
    mesh.run(200);
    assert!(mesh.is_published(third));
}

#[test]
fn a_claimant_hears_of_gateways_that_only_the_owner_knows() {
    let mut mesh = Mesh::new(3);
    let [owner, heir, third] = mesh.roles()[..] else { panic!("three nodes") };
    let gateway = Incarnation(9);
    mesh.cores.insert(gateway, Core::new(gateway, SETTINGS, 9));
    mesh.show(&[gateway], &[owner, heir, third], &[]);
    let subscribe = Ask::Subscribe { client: ClientId(1), info: None, recover: Recover::No };
    mesh.ask(gateway, news(), subscribe);
    mesh.run(200);
    mesh.show(&[owner, heir, third, gateway], &[heir, third], &[owner]);
    mesh.run(500);
    assert_eq!(mesh.owners(), [heir]);
    mesh.publish(third, news(), 1);
    mesh.run(200);
    assert_eq!(mesh.heard, [gateway]);
}

#[test]
fn a_copy_that_was_asked_for_a_moment_ago_is_not_asked_for_again() {
    let mut mesh = Mesh::new(3);
    let [leaving, heir, third] = mesh.roles()[..] else { panic!("three nodes") };
    // The leaving node accepts a publication that no other node hears of, while others take its slots.
    mesh.takes = Box::new(move |sent: &Sent| [sent.from, sent.to].contains(&leaving));
    mesh.show(&[heir, third], &[heir, third], &[]);
    mesh.publish(leaving, news(), 1);
    mesh.run(1_500);
    mesh.takes = Box::new(|sent: &Sent| matches!(sent.frame, PeerFrame::Pull { .. }));
    mesh.show(&[leaving, heir, third], &[heir, third], &[leaving]);
    mesh.tell(leaving, Event::Leave);
    mesh.sent.clear();
    mesh.run(900);
    let pulls = mesh.sent.iter().filter(|(_, sent)| matches!(sent.frame, PeerFrame::Pull { .. }));
    assert_eq!(pulls.count(), 1);
}

/// A single node that holds two slots. Each is several times as large as what may be on its way at once.
fn much() -> (Mesh, Incarnation, [Slot; 2]) {
    let (mut mesh, node) = (Mesh::new(1), Incarnation(1));
    let one = news().slot(SLOTS);
    let mut others = (0..).map(|number| channel(&format!("news{number}")));
    let other = others.find(|channel| channel.slot(SLOTS) != one).expect("sixteen slots");
    let slots = [one, other.slot(SLOTS)];
    for channel in [news(), other] {
        for _ in 0..3 * PARTS_IN_FLIGHT {
            mesh.publish(node, channel.clone(), COPY_BYTES);
        }
    }
    (mesh, node, slots)
}

fn pull(pull: u64, slot: Slot) -> Event {
    let slots = vec![SlotTops { slot, streams: vec![] }];
    let frame = PeerFrame::Pull { claim: 1, pull, slots };
    Event::Frames { from: Incarnation(7), frames: vec![frame] }
}

impl Mesh {
    /// How many parts of a copy were sent.
    fn parts_of(&self, number: u64) -> u64 {
        let of =
            |sent: &Sent| matches!(sent.frame, PeerFrame::Pulled { pull, .. } if pull == number);
        self.sent.iter().filter(|(_, sent)| of(sent)).count() as u64
    }
}

#[test]
fn all_copies_for_one_node_share_a_budget() {
    let (mut mesh, node, [one, other]) = much();
    mesh.tell(node, pull(1, one));
    mesh.tell(node, pull(2, other));
    assert_eq!((mesh.parts_of(1), mesh.parts_of(2)), (PARTS_IN_FLIGHT, 0));
}

#[test]
fn the_room_of_a_copy_that_nobody_takes_goes_to_the_next() {
    let (mut mesh, node, [one, other]) = much();
    mesh.tell(node, pull(1, one));
    mesh.run(3_000);
    mesh.tell(node, pull(2, other));
    mesh.run(3_000);
    assert_eq!(mesh.parts_of(2), PARTS_IN_FLIGHT);
}

#[test]
fn a_publication_was_taken_though_its_history_was_removed_and_another_node_owns_it() {
    let mut mesh = Mesh::new(4);
    let [owner, follower, heir, gateway] = mesh.roles()[..] else { panic!("four nodes") };
    let all = [owner, follower, heir, gateway];
    mesh.show(&all, &[owner, follower, gateway], &[heir]);
    mesh.run(1_000);
    // The owner takes both, and its answers are lost.
    mesh.takes = Box::new(|sent: &Sent| matches!(sent.frame, PeerFrame::Result { .. }));
    let published = mesh.publish(gateway, news(), 1);
    let removed = mesh.ask(gateway, news(), Ask::Operation(Body::RemoveHistory));
    mesh.run(200);
    assert!(!mesh.is_published(published) && mesh.held_by(owner) == 0);
    mesh.takes = Box::new(|_| false);
    mesh.show(&all, &[heir, gateway], &[owner, follower]);
    mesh.run(2_500);
    assert_eq!(mesh.owners(), [heir]);
    assert!(mesh.is_published(published), "{:?}", mesh.replies.get(&published));
    assert!(matches!(mesh.replies.get(&removed), Some(Reply::Changed { .. })));
}
