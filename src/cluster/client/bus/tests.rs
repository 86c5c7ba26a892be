//! Tests of the bus as frontends use it, on one node and on several. The `bus` simulation covers network faults.
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::*;
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::memory::MemoryCategory;

const QUEUED_BYTES_MAX: usize = 32 << 20;
const SPACE: BusSpace = BusSpace::Redis;

fn topic(name: &str) -> BusTopic<'_> {
    BusTopic::name(SPACE, name.as_bytes())
}

fn subscriber(bus: &Bus, name: &str) -> BusSubscriber {
    let mut subscriber = bus.subscriber(Arc::new(QUEUED_BYTES_MAX.into()));
    assert_eq!(subscriber.subscribe(topic(name)), Ok(true));
    subscriber
}

/// Returns the queued payloads, each prefixed with its pattern if it has one.
fn received(subscriber: &BusSubscriber) -> Vec<String> {
    let mut deliveries = Vec::new();
    subscriber.recv_batch(&mut deliveries).unwrap();
    let text =
        |it: &BusDelivery| [it.pattern.as_deref().unwrap_or(b""), it.message.payload()].concat();
    deliveries.iter().map(|it| String::from_utf8(text(it)).unwrap()).collect()
}

/// Buses whose packets arrive immediately, except those to and from partitioned nodes.
struct BusMesh {
    buses: Vec<Bus>,
    partitioned: Arc<Mutex<BTreeSet<u128>>>,
    packet_count: Arc<Mutex<usize>>,
}

impl BusMesh {
    fn new(nodes: u128) -> Self {
        let buses: Vec<Bus> = (0..nodes).map(|_| Bus::clustered(MemoryBudget::default())).collect();
        let mesh = Self { buses, partitioned: Arc::default(), packet_count: Arc::default() };
        for (me, bus) in (0..).zip(&mesh.buses) {
            let peers = (0..nodes).filter(|node| *node != me).map(Incarnation).collect();
            bus.set_members(&BusMembers { peers, is_complete: true, ..BusMembers::default() });
            let (buses, partitioned, packets) =
                (mesh.buses.clone(), mesh.partitioned.clone(), mesh.packet_count.clone());
            tokio::spawn(bus.clone().send_packets(move |to, packet| {
                *lock(&packets) += 1;
                if lock(&partitioned).is_disjoint(&[me, to.0].into()) {
                    buses[to.0 as usize].handle_packet(Incarnation(me), &packet);
                }
            }));
        }
        mesh
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_is_delivered_once_for_the_name_and_once_per_matching_pattern() {
    let bus = Bus::standalone(MemoryBudget::default());
    let mut both = subscriber(&bus, "news");
    assert_eq!(both.subscribe(topic("news")), Ok(false));
    assert_eq!(both.subscribe(BusTopic::pattern(SPACE, b"ne")), Ok(true));
    bus.sync().await;
    assert!(bus.has_capacity());
    assert_eq!(bus.publish(SPACE, b"news", b"1"), Ok(2));
    assert_eq!(bus.publish(SPACE, b"net", b"2"), Ok(1));
    assert_eq!(bus.publish(BusSpace::RedisSharded, b"news", b"3"), Ok(0));
    assert!(both.unsubscribe(topic("news")) && !both.unsubscribe(topic("news")));
    assert_eq!(bus.publish(SPACE, b"news", b"4"), Ok(1));
    both.ready().await;
    assert_eq!(received(&both), ["1", "ne1", "ne2", "ne4"]);
}

#[test]
fn oversized_names_and_payloads_are_rejected() {
    let bus = Bus::standalone(MemoryBudget::default());
    let (name, payload) = (vec![0; NAME_BYTES_MAX + 1], vec![0; PAYLOAD_BYTES_MAX + 1]);
    assert_eq!(bus.publish(SPACE, &name, b""), Err(BusError::NameTooLong(name.len())));
    assert_eq!(bus.publish(SPACE, b"", &payload), Err(BusError::PayloadTooLarge(payload.len())));
    assert_eq!(bus.publish(SPACE, &name[1..], &payload[1..]), Ok(0));
    let refused =
        bus.subscriber(Arc::new(QUEUED_BYTES_MAX.into())).subscribe(BusTopic::name(SPACE, &name));
    assert_eq!(refused, Err(BusError::NameTooLong(name.len())));
}

#[tokio::test]
async fn subscriptions_are_limited_by_memory_and_release_it() {
    let memory = MemoryBudget::new(1 << 20);
    let bus = Bus::standalone(memory.clone());
    let mut subscriber = bus.subscriber(Arc::new(QUEUED_BYTES_MAX.into()));
    let refused = (0..10_000).find_map(|n| subscriber.subscribe(topic(&n.to_string())).err());
    assert_eq!(refused, Some(BusError::Full));
    assert!(subscriber.count(SPACE, TopicKind::Name) > 1_000);
    drop(subscriber);
    assert_eq!(bus.names(SPACE, None).await, Vec::<Bytes>::new());
    assert!(memory.used_by(MemoryCategory::Clients) < 64 << 10);
}

#[tokio::test(start_paused = true)]
async fn a_slow_consumer_is_disconnected_without_affecting_others() {
    // The first case has no memory limit, so the queue's own limit applies.
    for (max, bound) in [(u64::MAX, QUEUED_BYTES_MAX), (32 << 20, 4 << 20)] {
        let memory = MemoryBudget::new(max);
        let bus = Bus::standalone(memory.clone());
        let (slow, fast) = (subscriber(&bus, "news"), subscriber(&bus, "news"));
        let payload = vec![b'x'; 1 << 20];
        for _ in 0..=bound / payload.len() {
            bus.publish(SPACE, b"news", &payload).unwrap();
            assert_eq!(received(&fast).len(), 1);
        }
        assert_eq!(slow.recv_batch(&mut Vec::new()), Err(DisconnectReason::SlowConsumer));
        assert_eq!(slow.disconnected().await, DisconnectReason::SlowConsumer);
        assert_eq!(memory.used_by(MemoryCategory::Unsent), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_bus_sends_no_packets() {
    let mesh = BusMesh::new(3);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(*lock(&mesh.packet_count), 0);
    let _subscriber = subscriber(&mesh.buses[0], "news");
    sleep(Duration::from_secs(1)).await;
    let packets = *lock(&mesh.packet_count);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(*lock(&mesh.packet_count), packets);
    assert!(mesh.buses.iter().all(|bus| !bus.state().router.has_pending_work()));
}

#[tokio::test(start_paused = true)]
async fn all_nodes_count_and_reach_a_subscriber_after_a_sync() {
    let mesh = BusMesh::new(3);
    let [a, b, c] = &mesh.buses[..] else { panic!() };
    let (_news, mut all) = (subscriber(a, "news"), subscriber(b, "news"));
    all.subscribe(BusTopic::pattern(SPACE, b"s")).unwrap();
    let start = Instant::now();
    tokio::join!(a.sync(), b.sync(), c.wait_for_capacity());
    assert_eq!((c.subscriber_count(SPACE, b"news"), c.pattern_count(SPACE)), (2, 1));
    assert_eq!(
        (c.names(SPACE, Some(b"n")).await, c.names(SPACE, Some(b"x")).await),
        (vec!["news".into()], vec![])
    );
    let packets = *lock(&mesh.packet_count);
    for number in 0..100 {
        let (name, receivers) = if number % 2 == 0 { ("news", 2) } else { ("sport", 1) };
        assert_eq!(c.publish(SPACE, name.as_bytes(), number.to_string().as_bytes()), Ok(receivers));
    }
    all.ready().await;
    let expected: Vec<String> = (0..100).map(|n| format!("{}{n}", ["", "s"][n % 2])).collect();
    assert_eq!(received(&all), expected);
    assert!(*lock(&mesh.packet_count) - packets <= 4, "queued messages are batched");
    assert_eq!(start.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn messages_to_one_subscriber_are_round_robin_across_nodes() {
    let mesh = BusMesh::new(3);
    let [a, b, c] = &mesh.buses[..] else { panic!() };
    let mut subscribers = vec![subscriber(a, "job"), subscriber(b, "job"), subscriber(b, "job")];
    let last = subscriber(c, "job");
    a.sync().await;
    for _ in 0..8 {
        assert_eq!(a.publish_to_one(SPACE, b"job", b"x"), Ok(true));
    }
    a.sync().await;
    assert!(subscribers.iter().chain([&last]).all(|it| received(it).len() == 2));
    // A node forwards the messages that are in flight to a subscriber that has left.
    drop(last);
    for _ in 0..4 {
        assert_eq!(a.publish_to_one(SPACE, b"job", b"x"), Ok(true));
    }
    a.sync().await;
    c.sync().await;
    assert_eq!(subscribers.iter().map(|it| received(it).len()).sum::<usize>(), 4);
    subscribers.clear();
    a.sync().await;
    assert_eq!(a.publish_to_one(SPACE, b"job", b"x"), Ok(false));
}

#[tokio::test(start_paused = true)]
async fn a_stalled_peer_blocks_publishers_briefly_and_is_notified_of_the_gap() {
    let mesh = BusMesh::new(2);
    let [a, b] = &mesh.buses[..] else { panic!() };
    let subscriber = subscriber(b, "news");
    a.wait_for_capacity().await;
    lock(&mesh.partitioned).insert(1);
    let (start, payload) = (Instant::now(), vec![0; PAYLOAD_BYTES_MAX]);
    for _ in 0..7 {
        a.wait_for_capacity().await;
        a.publish(SPACE, b"news", &payload).unwrap();
    }
    assert!((2..3).contains(&start.elapsed().as_secs()), "{:?}", start.elapsed());
    a.sync().await;
    assert_eq!(a.subscriber_count(SPACE, b"news"), 1, "the subscriber's node hasn't failed");
    assert_eq!(a.state().router.backlog_drops, 1);
    lock(&mesh.partitioned).clear();
    assert_eq!(
        timeout(Duration::from_secs(5), subscriber.disconnected()).await,
        Ok(DisconnectReason::MessagesLost)
    );
}

#[tokio::test(start_paused = true)]
async fn the_largest_messages_reach_another_node() {
    let mesh = BusMesh::new(2);
    let subscriber = subscriber(&mesh.buses[1], "news");
    for byte in 0..3 {
        mesh.buses[0].wait_for_capacity().await;
        mesh.buses[0].publish(SPACE, b"news", &vec![byte; PAYLOAD_BYTES_MAX]).unwrap();
    }
    let mut deliveries = Vec::new();
    while deliveries.len() < 3 {
        subscriber.ready().await;
        subscriber.recv_batch(&mut deliveries).unwrap();
    }
    for (byte, delivery) in (0..).zip(deliveries) {
        assert!(delivery.message.shared_payload() == vec![byte; PAYLOAD_BYTES_MAX]);
    }
}
