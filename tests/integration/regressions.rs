//! Regression tests for bugs that the simulations found, each reduced to the shortest sequence of events. The state
//! machines of a few nodes run here as they do in the engine, and a test can drop frames between them.
use std::sync::Arc;

use orbweb_delivery::event::{Event, Recover, Reply, RequestId, RequestKind, ShardId, TICK_MS};
use orbweb_delivery::mesh::{Mesh, MeshConfig, SentFrame};
use orbweb_delivery::operations::{Destination, Operations, OperationsToSend};
use orbweb_delivery::state_machine::{Settings, StateMachine};
use orbweb_members::serving::Serving;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, Slot};
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::SNAPSHOT_PART_BYTES;
use orbweb_protocol::peer::{
    OperationBody, PeerFrame, RangeTerm, SlotPositions, SlotRange, Subscribed,
};
use orbweb_protocol::time::Millis;
use orbweb_replication::PARTS_IN_FLIGHT;
use orbweb_slots::sessions::SessionSettings;

const SLOTS: u16 = 16;
const SETTINGS: Settings = Settings {
    slots: SLOTS,
    copies: 2,
    sessions: SessionSettings {
        offline_after_ms: 10_000,
        ttl_ms: 120_000,
        pushes_attributes: false,
    },
};
const OPTIONS: ChannelOptions = ChannelOptions {
    history_size: 1_000,
    history_ttl_ms: 60_000,
    presence: false,
    join_leave: false,
};

/// A cluster of this many nodes that know each other. It records the frames that they send.
fn start_cluster(nodes: u128) -> Mesh {
    let nodes: Vec<Incarnation> = (1..=nodes).map(Incarnation).collect();
    let mut cluster =
        Mesh::start(&nodes, MeshConfig { settings: SETTINGS, options: OPTIONS, tick_ms: TICK_MS });
    cluster.sent = Some(vec![]);
    set_view(&mut cluster, &nodes, &nodes, &[]);
    cluster.run(1_000);
    cluster
}

/// Gives the nodes in `to` a view that consists of `nodes`. The nodes in `outside` are alive but own no slots.
fn set_view(
    cluster: &mut Mesh,
    to: &[Incarnation],
    nodes: &[Incarnation],
    outside: &[Incarnation],
) {
    let mut state = cluster.cluster_state(nodes, &[]);
    state.live.extend(outside);
    if nodes.len() == 1 {
        state.serving = Serving::Standalone;
    }
    cluster.set_cluster_state(to, &state);
}

fn publish(cluster: &mut Mesh, node: Incarnation, channel: Channel, bytes: usize) -> u64 {
    let message = Arc::new(Message { data: vec![b' '; bytes].into(), ..Message::default() });
    let kind = RequestKind::Operation(OperationBody::Publish { message, key: None });
    cluster.start_request(node, channel, kind)
}

fn is_published(cluster: &Mesh, number: u64) -> bool {
    matches!(cluster.replies.get(&number), Some(Reply::Published { .. }))
}

/// The nodes in preference order for the channel's slot: owner, follower, the others.
fn roles(cluster: &Mesh) -> Vec<Incarnation> {
    let (_, machine) = cluster.machines.first_key_value().expect("a node");
    let placement = &machine.ownership().cluster_state().placement;
    placement.preference_list(news_channel().slot(SLOTS)).collect()
}

fn owners(cluster: &Mesh) -> Vec<Incarnation> {
    let owns = |machine: &StateMachine| machine.ownership().owns(news_channel().slot(SLOTS));
    cluster.machines.iter().filter(|(_, machine)| owns(machine)).map(|(node, _)| *node).collect()
}

/// How many of the channel's publications a node stores.
fn stored_on(cluster: &Mesh, node: Incarnation) -> usize {
    let slot_data = cluster.machines[&node].ownership().slot_data(news_channel().slot(SLOTS));
    slot_data.map_or(0, |slot_data| slot_data.publications().count())
}

fn sent_frames(cluster: &Mesh) -> impl DoubleEndedIterator<Item = &SentFrame> {
    cluster.sent.iter().flatten()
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
    operations
        .try_push(request, to, body, orbweb_protocol::time::OWNER_TIMEOUT_MS, Millis(0))
        .expect("the queue has capacity");
    operations.prepare_send(slot, OperationsToSend::From(0), Epoch::NONE, owner, Millis(0));
    assert!(operations.rewind(slot, 1, owner, Millis(10)));
    assert!(!operations.rewind(slot, 1, owner, Millis(11)), "it is in flight");
    assert!(operations.rewind(slot, 1, owner, Millis(5_000)), "it may be lost");
}

#[test]
fn a_claimant_retries_before_it_proceeds_without_a_node() {
    let mut cluster = start_cluster(4);
    let [owner, successor, third, fourth] = roles(&cluster)[..] else { panic!("four nodes") };
    let mut lost = false;
    cluster.lose_if = Box::new(move |sent: &SentFrame| {
        let first = (sent.from, sent.to) == (third, successor)
            && matches!(sent.frame, PeerFrame::Promise { .. });
        first && !std::mem::replace(&mut lost, true)
    });
    cluster.machines.remove(&owner);
    // The successor gets the view last. Otherwise the others would report the dead node to it as alive.
    set_view(&mut cluster, &[third, fourth, successor], &[successor, third, fourth], &[]);
    cluster.run(1_500);
    assert_eq!(owners(&cluster,), [successor]);
    assert_eq!(
        cluster.machines[&successor].status().counters.replication.slots_won_incomplete,
        0,
        "it has the third's data"
    );
}

#[test]
fn two_owners_that_are_unaware_of_each_other_resolve_the_conflict() {
    let mut cluster = start_cluster(3);
    let [owner, successor, third] = roles(&cluster)[..] else { panic!("three nodes") };
    cluster.lose_if = Box::new(move |sent: &SentFrame| [sent.from, sent.to].contains(&owner));
    set_view(&mut cluster, &[successor, third], &[successor, third], &[]);
    cluster.run(2_000);
    assert_eq!(owners(&cluster,).len(), 2, "the first owner is unaware");
    // The first frames after the partition heals are lost, too.
    set_view(&mut cluster, &[successor, third], &[owner, successor, third], &[]);
    cluster.run(200);
    cluster.lose_if = Box::new(|_| false);
    cluster.run(3_000);
    assert_eq!(owners(&cluster,), [owner]);
}

#[test]
fn a_client_that_subscribes_during_a_snapshot_transfer_misses_no_publication() {
    let mut cluster = start_cluster(3);
    let [owner, follower, third] = roles(&cluster)[..] else { panic!("three nodes") };
    publish(&mut cluster, third, news_channel(), 1);
    cluster.run(200);
    // The follower's acknowledgements of the next two publications are delayed, and the client subscribes between the
    // two.
    cluster.lose_if = Box::new(|sent| matches!(sent.frame, PeerFrame::Replicated { .. }));
    publish(&mut cluster, third, news_channel(), 1);
    let (client, info, recover) = (ClientId(7), None, Recover::No);
    let subscribed = cluster.start_request(
        third,
        news_channel(),
        RequestKind::Subscribe { client, info, recover },
    );
    let own = publish(&mut cluster, third, news_channel(), 1);
    // The follower briefly considers itself the owner, so the owner requests a snapshot from it.
    let slot = news_channel().slot(SLOTS);
    let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term: 1 }];
    let owned = PeerFrame::Owned { slots, is_preferred_owner: false };
    cluster.inject(owner, Event::Frames { from: follower, frames: vec![owned] });
    assert!(sent_frames(&cluster).any(|sent| matches!(sent.frame, PeerFrame::Pulled { .. })));
    assert!(!is_published(&cluster, own));
    cluster.lose_if = Box::new(|_| false);
    cluster.run(2_000);
    assert!(is_published(&cluster, own));
    let Some(Reply::Subscribed(Subscribed { position: Some(position), .. })) =
        cluster.replies.get(&subscribed)
    else {
        panic!("{:?}", cluster.replies.get(&subscribed));
    };
    assert_eq!((position.offset, cluster.delivered.len()), (2, 1), "its own follows the reply");
}

#[test]
fn a_follower_catches_up_on_what_its_substitute_stored() {
    let mut cluster = start_cluster(3);
    let [owner, follower, _] = roles(&cluster)[..] else { panic!("three nodes") };
    cluster.lose_if = Box::new(move |sent: &SentFrame| (sent.from, sent.to) == (owner, follower));
    let number = publish(&mut cluster, owner, news_channel(), 1);
    cluster.run(1_000);
    assert!(is_published(&cluster, number), "the third node is a substitute follower");
    assert_eq!(stored_on(&cluster, follower), 0);
    cluster.lose_if = Box::new(|_| false);
    cluster.run(2_500);
    assert_eq!(stored_on(&cluster, follower), 1);
}

#[test]
fn a_follower_remembers_a_commit_that_arrives_before_its_snapshot() {
    let mut cluster = start_cluster(3);
    let [owner, follower, third] = roles(&cluster)[..] else { panic!("three nodes") };
    set_view(&mut cluster, &[owner, third], &[owner, third], &[]);
    publish(&mut cluster, owner, news_channel(), 1);
    // The snapshot with the first publication is delayed. The second publication and its commit arrive before it.
    let is_snapshot = move |sent: &SentFrame| {
        sent.to == follower
            && matches!(&sent.frame, PeerFrame::Pulled { snapshots: copies, .. } if !copies.is_empty())
    };
    cluster.lose_if = Box::new(is_snapshot);
    set_view(&mut cluster, &[owner, third], &[owner, follower, third], &[]);
    cluster.run(200);
    let snapshot =
        sent_frames(&cluster).find(|sent| is_snapshot(sent)).expect("a snapshot").clone();
    let second = publish(&mut cluster, owner, news_channel(), 1);
    cluster.run(300);
    assert!(is_published(&cluster, second));
    cluster.lose_if = Box::new(|_| false);
    cluster.inject(follower, snapshot.into());
    let slot_data = cluster.machines[&follower].ownership().slot_data(news_channel().slot(SLOTS));
    let stream =
        slot_data.and_then(|slot_data| slot_data.stream(&news_channel())).expect("its replica");
    assert_eq!((stream.len(), stream.committed().offset), (2, 2));
}

#[test]
fn a_follower_may_have_more_than_the_owner_retransmits() {
    let mut cluster = start_cluster(2);
    let owner = roles(&cluster)[0];
    cluster.lose_if =
        Box::new(|sent: &SentFrame| matches!(sent.frame, PeerFrame::Replicated { .. }));
    let numbers: Vec<u64> =
        (0..200).map(|_| publish(&mut cluster, owner, news_channel(), 1)).collect();
    cluster.run(500);
    assert!(!is_published(&cluster, numbers[0]));
    cluster.lose_if = Box::new(|_| false);
    cluster.run(2_500);
    assert!(numbers.iter().all(|number| is_published(&cluster, *number)));
}

#[test]
fn a_late_duplicate_frame_rolls_nothing_back() {
    let mut cluster = start_cluster(2);
    let [owner, follower] = roles(&cluster)[..] else { panic!("two nodes") };
    publish(&mut cluster, owner, news_channel(), 1);
    let changes = |sent: &SentFrame| matches!(&sent.frame, PeerFrame::Replicate { tails } if !tails[0].changes.is_empty());
    let late =
        sent_frames(&cluster).rfind(|sent| changes(sent)).expect("it was replicated").clone();
    // The owner restarts replication to its follower.
    set_view(&mut cluster, &[owner], &[owner], &[]);
    cluster.run(100);
    set_view(&mut cluster, &[owner], &[owner, follower], &[]);
    cluster.run(1_000);
    let second = publish(&mut cluster, owner, news_channel(), 1);
    cluster.run(100);
    assert!(is_published(&cluster, second));
    cluster.inject(follower, late.into());
    let third = publish(&mut cluster, owner, news_channel(), 1);
    cluster.run(200);
    assert!(is_published(&cluster, third));
}

#[test]
fn a_claimant_learns_of_requesters_that_only_the_owner_knows() {
    let mut cluster = start_cluster(3);
    let [owner, successor, third] = roles(&cluster)[..] else { panic!("three nodes") };
    let requester = Incarnation(9);
    cluster.machines.insert(requester, StateMachine::new(requester, SETTINGS, 9));
    set_view(&mut cluster, &[requester], &[owner, successor, third], &[]);
    let subscribe =
        RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::No };
    cluster.start_request(requester, news_channel(), subscribe);
    cluster.run(200);
    set_view(&mut cluster, &[owner, successor, third, requester], &[successor, third], &[owner]);
    cluster.run(500);
    assert_eq!(owners(&cluster,), [successor]);
    publish(&mut cluster, third, news_channel(), 1);
    cluster.run(200);
    let delivered_on: Vec<_> = cluster.delivered.iter().map(|(_, node, _)| *node).collect();
    assert_eq!(delivered_on, [requester]);
}

#[test]
fn a_recently_requested_snapshot_is_not_requested_again() {
    let mut cluster = start_cluster(3);
    let [leaving, successor, third] = roles(&cluster)[..] else { panic!("three nodes") };
    // The leaving node accepts a publication that no other node receives, while the others claim its slots.
    cluster.lose_if = Box::new(move |sent: &SentFrame| [sent.from, sent.to].contains(&leaving));
    set_view(&mut cluster, &[successor, third], &[successor, third], &[]);
    publish(&mut cluster, leaving, news_channel(), 1);
    cluster.run(1_500);
    cluster.lose_if = Box::new(|sent: &SentFrame| matches!(sent.frame, PeerFrame::Pull { .. }));
    set_view(&mut cluster, &[leaving, successor, third], &[successor, third], &[leaving]);
    cluster.inject(leaving, Event::Leave);
    cluster.sent = Some(vec![]);
    cluster.run(900);
    let pulls = sent_frames(&cluster).filter(|sent| matches!(sent.frame, PeerFrame::Pull { .. }));
    assert_eq!(pulls.count(), 1);
}

/// A single node with two slots. Each is several times as large as the in-flight limit of snapshot transfers.
fn node_with_large_slots() -> (Mesh, Incarnation, [Slot; 2]) {
    let (mut cluster, node) = (start_cluster(1), Incarnation(1));
    let one = news_channel().slot(SLOTS);
    let mut others = (0..).map(|number| channel(&format!("news{number}")));
    let other = others.find(|channel| channel.slot(SLOTS) != one).expect("sixteen slots");
    let slots = [one, other.slot(SLOTS)];
    for channel in [news_channel(), other] {
        for _ in 0..3 * PARTS_IN_FLIGHT {
            publish(&mut cluster, node, channel.clone(), SNAPSHOT_PART_BYTES);
        }
    }
    (cluster, node, slots)
}

fn pull(pull: u64, slot: Slot) -> Event {
    let slots = vec![SlotPositions { slot, streams: vec![], table: None }];
    let frame = PeerFrame::Pull { claim: 1, pull, slots };
    Event::Frames { from: Incarnation(7), frames: vec![frame] }
}

/// How many snapshot chunks were sent for this pull.
fn chunks_sent(cluster: &Mesh, number: u64) -> u64 {
    let matches_pull =
        |sent: &&SentFrame| matches!(sent.frame, PeerFrame::Pulled { pull, .. } if pull == number);
    sent_frames(cluster).filter(matches_pull).count() as u64
}

#[test]
fn all_snapshot_transfers_to_one_node_share_a_budget() {
    let (mut cluster, node, [one, other]) = node_with_large_slots();
    cluster.inject(node, pull(1, one));
    cluster.inject(node, pull(2, other));
    assert_eq!((chunks_sent(&cluster, 1), chunks_sent(&cluster, 2)), (PARTS_IN_FLIGHT, 0));
}

#[test]
fn the_budget_of_a_stalled_snapshot_transfer_goes_to_the_next_one() {
    let (mut cluster, node, [one, other]) = node_with_large_slots();
    cluster.inject(node, pull(1, one));
    cluster.run(3_000);
    cluster.inject(node, pull(2, other));
    cluster.run(3_000);
    assert_eq!(chunks_sent(&cluster, 2), PARTS_IN_FLIGHT);
}

#[test]
fn a_publication_is_acknowledged_after_history_removal_and_an_owner_change() {
    let mut cluster = start_cluster(4);
    let [owner, follower, successor, requester] = roles(&cluster)[..] else { panic!("four nodes") };
    let all = [owner, follower, successor, requester];
    set_view(&mut cluster, &all, &[owner, follower, requester], &[successor]);
    cluster.run(1_000);
    // The owner applies both operations, and its responses are lost.
    cluster.lose_if = Box::new(|sent: &SentFrame| matches!(sent.frame, PeerFrame::Result { .. }));
    let published = publish(&mut cluster, requester, news_channel(), 1);
    let removed = cluster.start_request(
        requester,
        news_channel(),
        RequestKind::Operation(OperationBody::RemoveHistory),
    );
    cluster.run(200);
    assert!(!is_published(&cluster, published) && stored_on(&cluster, owner) == 0);
    cluster.lose_if = Box::new(|_| false);
    set_view(&mut cluster, &all, &[successor, requester], &[owner, follower]);
    cluster.run(2_500);
    assert_eq!(owners(&cluster,), [successor]);
    assert!(is_published(&cluster, published), "{:?}", cluster.replies.get(&published));
    assert!(matches!(cluster.replies.get(&removed), Some(Reply::Changed { .. })));
}
