//! Properties of the whole way: whatever happens to clients, and however letters are cut, the keeper tells of exactly
//! those who were there when their node died. `simulations` does this with many nodes and faults.
use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use tokio::time::Instant;

use super::keeper::SILENCE_MAX;
use super::telling::LETTER_BYTES;
use super::*;

const NODE: Incarnation = Incarnation(1);
const ME: Incarnation = Incarnation(2);
const HERE: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 1), 1236);

fn cluster(nodes: &[(u128, u8, bool)], dead: &[u128]) -> Cluster {
    let node = |&(node, host, leaves): &(u128, u8, bool)| {
        let address = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, host), 1236);
        (Incarnation(node), ServingNode { address, leaves })
    };
    Cluster {
        nodes: nodes.iter().map(node).collect(),
        dead: dead.iter().copied().map(Incarnation).collect(),
        joined: true,
        gateways: BTreeSet::new(),
    }
}

fn known(client: u32, session: usize) -> KeptClient {
    let from = "192.0.2.1:5".parse().expect("an address");
    KeptClient { client, port: 8282, from, session: vec![b's'; session].into() }
}

fn report(anew: bool, whole: bool, here: Vec<KeptClient>) -> Report {
    report_of(1, anew, whole, here)
}

fn report_of(turn: u64, anew: bool, whole: bool, here: Vec<KeptClient>) -> Report {
    Report { node: HERE, turn, anew, whole, gone: vec![], here }
}

/// The clients of which the keeper tells within two seconds. Other nodes agree.
fn told(
    keeper: &mut Keeper,
    cluster: &Cluster,
    now: Instant,
) -> Vec<(SocketAddrV4, Vec<KeptClient>)> {
    told_within(Duration::from_secs(2), keeper, cluster, now)
}

fn told_within(
    time: Duration,
    keeper: &mut Keeper,
    cluster: &Cluster,
    from: Instant,
) -> Vec<(SocketAddrV4, Vec<KeptClient>)> {
    let (mut told, mut now) = (Vec::new(), from);
    while now < from + time {
        for (dead, step) in keeper.look(cluster, ME, now) {
            match step {
                KeeperStep::Wait => {}
                KeeperStep::Ask(nodes, _) => {
                    nodes.iter().for_each(|by| keeper.answered(*by, dead, true))
                }
                KeeperStep::Tell(address, clients) => told.push((address, clients)),
            }
        }
        now += Duration::from_millis(100);
    }
    told
}

#[test]
fn the_keeper_is_the_next_node() {
    let three = cluster(&[(1, 1, false), (2, 2, false), (3, 3, false)], &[]);
    let keepers =
        |cluster: &Cluster| [1, 2, 3].map(|node| cluster.keeper(Incarnation(node)).map(|it| it.0));
    assert_eq!(keepers(&three), [Some(2), Some(3), Some(1)]);
    let one_address = cluster(&[(1, 1, false), (2, 1, false), (3, 1, false)], &[]);
    assert_eq!(keepers(&one_address), [Some(2), Some(3), Some(1)]);
    let leaving = cluster(&[(1, 1, false), (2, 2, true), (3, 3, false)], &[]);
    assert_eq!(leaving.keeper(NODE), Some(Incarnation(3)));
    assert_eq!(cluster(&[(1, 1, false)], &[]).keeper(NODE), None);
}

#[test]
fn workers_hear_of_addresses_that_they_can_reach() {
    let address = |text: &str| text.parse::<SocketAddrV4>().expect("an address");
    let (own, far) = (address("127.0.0.1:1236"), address("10.0.0.2:1236"));
    let node = |(number, address)| (Incarnation(number), ServingNode { address, leaves: false });
    let nodes = [(1, own), (2, own), (3, far)].map(node).into();
    let cluster = Cluster { nodes, ..Cluster::default() };
    assert_eq!(cluster.addresses(own), [own, far].into());
    assert_eq!(cluster.addresses(far), [far].into());
    assert_eq!(cluster.siblings(own), [Incarnation(1), Incarnation(2)].into());
}

#[test]
fn a_death_is_told_once_and_only_when_it_is_one() {
    let kept = || {
        let mut keeper = Keeper::default();
        assert!(keeper.hear(NODE, report(true, true, vec![known(8, 3)])));
        keeper
    };
    let (both, alone) =
        (cluster(&[(1, 1, false), (2, 2, false)], &[]), cluster(&[(2, 2, false)], &[]));
    let (killed, now) = (cluster(&[(2, 2, false)], &[1]), Instant::now());
    let expected = vec![(HERE, vec![known(8, 3)])];
    let mut keeper = kept();
    assert!(told(&mut keeper, &both, now).is_empty());
    assert_eq!(told(&mut keeper, &killed, now), expected, "its process is gone");
    assert!(!keeper.hear(NODE, report(true, true, vec![known(8, 3)])), "a late letter");
    assert!(told(&mut keeper, &killed, now).is_empty());
    let mut keeper = kept();
    assert!(told_within(SILENCE_MAX, &mut keeper, &alone, now).is_empty(), "only silent");
    assert!(told(&mut keeper, &both, now + SILENCE_MAX).is_empty(), "back");
    let long = SILENCE_MAX + Duration::from_secs(2);
    assert_eq!(told_within(long, &mut keeper, &alone, now + SILENCE_MAX), expected);
    let mut keeper = kept();
    assert!(told(&mut keeper, &alone, now).is_empty());
    let later = now + 2 * SILENCE_MAX;
    assert!(told(&mut keeper, &alone, later).is_empty(), "this node itself stood still");
    let leaving = cluster(&[(1, 1, true), (2, 2, false)], &[]);
    let mut keeper = kept();
    keeper.look(&leaving, ME, now);
    assert_eq!(told(&mut keeper, &killed, now), expected, "it died before it closed its client");
    let mut keeper = kept();
    keeper.look(&leaving, ME, now);
    keeper.hear(NODE, Report { gone: vec![8], ..report(false, true, vec![]) });
    assert!(told(&mut keeper, &killed, now).is_empty(), "it has closed its clients itself");
    let mut keeper = kept();
    keeper.hear(NODE, report(true, false, vec![]));
    assert!(told(&mut keeper, &killed, now).is_empty(), "another one is its keeper now");
    assert!(!Keeper::default().hear(NODE, report(false, true, vec![])), "the beginning is missing");
}

#[test]
fn of_two_nodes_that_know_the_clients_one_tells() {
    let killed = cluster(&[(2, 2, false), (3, 3, false)], &[1]);
    let [mut former, mut present] = [1, 2].map(|turn| {
        let mut keeper = Keeper::default();
        keeper.hear(NODE, report_of(turn, true, true, vec![known(8, 3)]));
        keeper
    });
    assert!(!present.lets_tell(NODE, 1), "it knows them better");
    assert!(former.lets_tell(NODE, 2));
    assert!(told(&mut former, &killed, Instant::now()).is_empty(), "it has forgotten them");
    assert_eq!(told(&mut present, &killed, Instant::now()).len(), 1);
    assert!(!present.lets_tell(NODE, 3), "it has told already");
}

proptest! {
    #[test]
    fn the_keeper_knows_who_was_there(
        steps in vec((0..8_u32, 0..3_usize, any::<bool>(), 0..10_u8), 0..80),
        size in prop_oneof![Just(1), Just(LETTER_BYTES / 2)],
    ) {
        let both = cluster(&[(1, 1, false), (2, 2, false)], &[]);
        let (mut clients, mut telling) = (HashMap::new(), Telling::default());
        let mut keeper = Keeper::default();
        telling.set_cluster(&both, NODE, [].into_iter());
        let mut tell = |telling: &mut Telling, clients: &HashMap<u32, KeptClient>, most| {
            for _ in 0..most {
                let next = telling.next(HERE, |client| clients.get(&client).cloned());
                let Some((to, report)) = next else { return };
                assert_eq!(to, ME);
                let taken = keeper.hear(NODE, report);
                telling.answered(to, taken, clients.keys().copied());
            }
        };
        for (client, session, stays, chance) in steps {
            match stays {
                true => _ = clients.insert(client, known(client, size * (session + 1))),
                false => _ = clients.remove(&client),
            }
            telling.note(client);
            match chance {
                // A letter got lost.
                0 => {
                    telling.next(HERE, |client| clients.get(&client).cloned());
                    telling.answered(ME, false, clients.keys().copied());
                }
                1..=3 => tell(&mut telling, &clients, 1),
                _ => {}
            }
        }
        tell(&mut telling, &clients, usize::MAX);
        prop_assert!(telling.is_done());
        let told = told(&mut keeper, &cluster(&[(2, 2, false)], &[1]), Instant::now());
        let mut there: Vec<KeptClient> = clients.into_values().collect();
        there.sort_by_key(|known| known.client);
        prop_assert_eq!(told, vec![(HERE, there)]);
    }
}
