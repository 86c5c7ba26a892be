//! The bus as doors use it, on one node and on several. The simulation `bus` has the faults of networks.
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::inbox::WAITING_BYTES_MAX;
use super::*;
use crate::memory::MemoryPart;
use crate::protocol::ids::Incarnation;

const SPACE: BusSpace = BusSpace::Redis;

fn begins_with(pattern: &[u8], name: &[u8]) -> bool {
    name.starts_with(pattern)
}

fn named(name: &str) -> BusTopic<'_> {
    BusTopic::name(SPACE, name.as_bytes())
}

fn subscriber(bus: &Bus, name: &str) -> BusSubscriber {
    let mut subscriber = bus.subscriber();
    assert_eq!(subscriber.subscribe(named(name)), Ok(true));
    subscriber
}

/// The payloads that wait, each behind its pattern if it has one.
fn taken(subscriber: &BusSubscriber) -> Vec<String> {
    let mut deliveries = Vec::new();
    subscriber.take(&mut deliveries).unwrap();
    let text =
        |it: &BusDelivery| [it.pattern.as_deref().unwrap_or(b""), it.message.payload()].concat();
    deliveries.iter().map(|it| String::from_utf8(text(it)).unwrap()).collect()
}

/// Buses whose letters arrive at once, except those to and from the nodes in `deaf`.
struct BusMesh {
    buses: Vec<Bus>,
    deaf: Arc<Mutex<BTreeSet<u128>>>,
    letters: Arc<Mutex<usize>>,
}

impl BusMesh {
    fn of(nodes: u128) -> Self {
        let buses: Vec<Bus> = (0..nodes).map(|_| Bus::in_mesh(Memory::default())).collect();
        let mesh = Self { buses, deaf: Arc::default(), letters: Arc::default() };
        for (me, bus) in (0..).zip(&mesh.buses) {
            bus.set_matcher(SPACE, begins_with);
            let others = (0..nodes).filter(|node| *node != me).map(Incarnation).collect();
            bus.set_members(&BusMembers { others, are_all: true });
            let (buses, deaf, letters) =
                (mesh.buses.clone(), mesh.deaf.clone(), mesh.letters.clone());
            tokio::spawn(bus.clone().send_letters(move |to, letter| {
                *lock(&letters) += 1;
                if lock(&deaf).is_disjoint(&[me, to.0].into()) {
                    buses[to.0 as usize].hear(Incarnation(me), &letter);
                }
            }));
        }
        mesh
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_and_each_pattern_that_fits_bring_a_message_once() {
    let bus = Bus::alone(Memory::default());
    bus.set_matcher(SPACE, begins_with);
    let mut both = subscriber(&bus, "news");
    assert_eq!(both.subscribe(named("news")), Ok(false));
    assert_eq!(both.subscribe(BusTopic::pattern(SPACE, b"ne")), Ok(true));
    bus.settle().await;
    assert!(bus.has_room());
    assert_eq!(bus.publish(SPACE, b"news", b"1"), Ok(2));
    assert_eq!(bus.publish(SPACE, b"net", b"2"), Ok(1));
    assert_eq!(bus.publish(BusSpace::RedisSharded, b"news", b"3"), Ok(0));
    assert!(both.unsubscribe(named("news")) && !both.unsubscribe(named("news")));
    assert_eq!(bus.publish(SPACE, b"news", b"4"), Ok(1));
    both.ready().await;
    assert_eq!(taken(&both), ["1", "ne1", "ne2", "ne4"]);
}

#[test]
fn long_names_and_payloads_are_refused() {
    let bus = Bus::alone(Memory::default());
    let (name, payload) = (vec![0; NAME_BYTES_MAX + 1], vec![0; PAYLOAD_BYTES_MAX + 1]);
    assert_eq!(bus.publish(SPACE, &name, b""), Err(BusError::LongName(name.len())));
    assert_eq!(bus.publish(SPACE, b"", &payload), Err(BusError::LongPayload(payload.len())));
    assert_eq!(bus.publish(SPACE, &name[1..], &payload[1..]), Ok(0));
    let refused = bus.subscriber().subscribe(BusTopic::name(SPACE, &name));
    assert_eq!(refused, Err(BusError::LongName(name.len())));
}

#[test]
fn subscriptions_take_memory_until_it_is_used_up_and_give_it_back() {
    let memory = Memory::new(1 << 20);
    let bus = Bus::alone(memory.clone());
    let mut subscriber = bus.subscriber();
    let refused = (0..10_000).find_map(|n| subscriber.subscribe(named(&n.to_string())).err());
    assert_eq!(refused, Some(BusError::Full));
    assert!(subscriber.count(SPACE, TopicKind::Name) > 1_000);
    drop(subscriber);
    assert_eq!(bus.names(SPACE, None), Vec::<Bytes>::new());
    assert!(memory.used_by(MemoryPart::Clients) < 64 << 10);
}

#[tokio::test(start_paused = true)]
async fn a_slow_subscriber_is_cut_off_and_the_others_go_on() {
    // The first has no bound of memory, so the bound of the queue holds.
    for (max, bound) in [(u64::MAX, WAITING_BYTES_MAX), (32 << 20, 4 << 20)] {
        let memory = Memory::new(max);
        let bus = Bus::alone(memory.clone());
        let (slow, quick) = (subscriber(&bus, "news"), subscriber(&bus, "news"));
        let payload = vec![b'x'; 1 << 20];
        for _ in 0..=bound / payload.len() {
            bus.publish(SPACE, b"news", &payload).unwrap();
            assert_eq!(taken(&quick).len(), 1);
        }
        assert_eq!(slow.take(&mut Vec::new()), Err(CutOff::Slow));
        assert_eq!(slow.cut_off().await, CutOff::Slow);
        assert_eq!(memory.used_by(MemoryPart::Unsent), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_are_silent_until_a_bus_is_used_and_again_afterwards() {
    let mesh = BusMesh::of(3);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(*lock(&mesh.letters), 0);
    let _subscriber = subscriber(&mesh.buses[0], "news");
    sleep(Duration::from_secs(1)).await;
    let letters = *lock(&mesh.letters);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(*lock(&mesh.letters), letters);
    assert!(mesh.buses.iter().all(|bus| !bus.state().board.is_busy()));
}

#[tokio::test(start_paused = true)]
async fn all_nodes_count_and_reach_a_subscriber_that_has_settled() {
    let mesh = BusMesh::of(3);
    let [a, b, c] = &mesh.buses[..] else { panic!() };
    let (_news, mut all) = (subscriber(a, "news"), subscriber(b, "news"));
    all.subscribe(BusTopic::pattern(SPACE, b"s")).unwrap();
    let began = Instant::now();
    tokio::join!(a.settle(), b.settle(), c.room());
    assert_eq!((c.subscribers(SPACE, b"news"), c.patterns(SPACE)), (2, 1));
    assert_eq!(
        (c.names(SPACE, Some(b"n")), c.names(SPACE, Some(b"x"))),
        (vec!["news".into()], vec![])
    );
    let letters = *lock(&mesh.letters);
    for number in 0..100 {
        let (name, receivers) = if number % 2 == 0 { ("news", 2) } else { ("sport", 1) };
        assert_eq!(c.publish(SPACE, name.as_bytes(), number.to_string().as_bytes()), Ok(receivers));
    }
    all.ready().await;
    let expected: Vec<String> = (0..100).map(|n| format!("{}{n}", ["", "s"][n % 2])).collect();
    assert_eq!(taken(&all), expected);
    assert!(*lock(&mesh.letters) - letters <= 4, "messages that wait leave together");
    assert_eq!(began.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn subscribers_of_all_nodes_take_turns() {
    let mesh = BusMesh::of(3);
    let [a, b, c] = &mesh.buses[..] else { panic!() };
    let mut subscribers = vec![subscriber(a, "job"), subscriber(b, "job"), subscriber(b, "job")];
    let last = subscriber(c, "job");
    a.settle().await;
    (0..8).for_each(|_| assert_eq!(a.publish_to_one(SPACE, b"job", b"x"), Ok(true)));
    a.settle().await;
    assert!(subscribers.iter().chain([&last]).all(|it| taken(it).len() == 2));
    // Its node hands on what is on its way to a subscriber that has gone.
    drop(last);
    (0..4).for_each(|_| assert_eq!(a.publish_to_one(SPACE, b"job", b"x"), Ok(true)));
    a.settle().await;
    c.settle().await;
    assert_eq!(subscribers.iter().map(|it| taken(it).len()).sum::<usize>(), 4);
    subscribers.clear();
    a.settle().await;
    assert_eq!(a.publish_to_one(SPACE, b"job", b"x"), Ok(false));
}

#[tokio::test(start_paused = true)]
async fn a_stuck_node_holds_publishers_up_for_a_moment_and_learns_what_it_has_missed() {
    let mesh = BusMesh::of(2);
    let [a, b] = &mesh.buses[..] else { panic!() };
    let subscriber = subscriber(b, "news");
    a.room().await;
    lock(&mesh.deaf).insert(1);
    let (began, payload) = (Instant::now(), vec![0; PAYLOAD_BYTES_MAX]);
    for _ in 0..7 {
        a.room().await;
        a.publish(SPACE, b"news", &payload).unwrap();
    }
    assert!((2..3).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    a.settle().await;
    assert_eq!(a.subscribers(SPACE, b"news"), 0, "its node doesn't answer");
    assert_eq!(a.state().board.figures().given_up, 1);
    lock(&mesh.deaf).clear();
    assert_eq!(timeout(Duration::from_secs(5), subscriber.cut_off()).await, Ok(CutOff::Skipped));
}

#[tokio::test(start_paused = true)]
async fn the_longest_messages_reach_another_node() {
    let mesh = BusMesh::of(2);
    let subscriber = subscriber(&mesh.buses[1], "news");
    for byte in 0..3 {
        mesh.buses[0].room().await;
        mesh.buses[0].publish(SPACE, b"news", &vec![byte; PAYLOAD_BYTES_MAX]).unwrap();
    }
    let mut deliveries = Vec::new();
    while deliveries.len() < 3 {
        subscriber.ready().await;
        subscriber.take(&mut deliveries).unwrap();
    }
    for (byte, delivery) in (0..).zip(deliveries) {
        assert!(delivery.message.shared_payload() == vec![byte; PAYLOAD_BYTES_MAX]);
    }
}
