//! End-to-end properties: whatever happens to clients, and however updates are split, the backup node sends `onClose`
//! for exactly the clients that were connected when their node died. `simulations` tests this with many nodes and
//! faults.
use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use tokio::time::Instant;

use super::sender::UPDATE_BYTES;
use super::*;
use crate::roster::{FAILURE_TIMEOUT, Roster};

const NODE: Incarnation = Incarnation(1);
const BACKUP_NODE: Incarnation = Incarnation(2);
const ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 1), 1236);

fn cluster(nodes: &[(u128, u8, bool)], dead: &[u128]) -> Cluster {
    let node = |&(node, host, is_draining): &(u128, u8, bool)| {
        let address = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, host), 1236);
        (Incarnation(node), ServingNode { address, is_draining })
    };
    Cluster {
        nodes: nodes.iter().map(node).collect(),
        dead: dead.iter().copied().map(Incarnation).collect(),
        joined: true,
        ..Cluster::default()
    }
}

/// The roster of a node that has seen these memberships, in order.
fn roster(clusters: &[&Cluster], now: Instant) -> Roster {
    let mut roster = Roster::default();
    for cluster in clusters {
        roster.set_cluster(Cluster::clone(cluster), now);
    }
    roster
}

pub(super) fn backup_of(client: u32, session: usize) -> ClientBackup {
    let from = "192.0.2.1:5".parse().expect("an address");
    ClientBackup {
        id: client,
        port: 8282,
        from,
        session: vec![b's'; session].into(),
        bindings: ClientBindings::default(),
    }
}

fn update(reset: bool, complete: bool, updated: Vec<ClientBackup>) -> BackupUpdate {
    update_with_generation(1, reset, complete, updated)
}

fn update_with_generation(
    generation: u64,
    reset: bool,
    complete: bool,
    updated: Vec<ClientBackup>,
) -> BackupUpdate {
    BackupUpdate {
        node_address: ADDRESS,
        generation,
        reset,
        complete,
        removed: vec![],
        updated,
        checkpoints: vec![],
    }
}

/// The clients for which the store sends `onClose` within two seconds. All other nodes grant their vote.
fn closed_clients(
    store: &mut BackupStore,
    cluster: &Cluster,
    now: Instant,
) -> Vec<(SocketAddrV4, Vec<ClientBackup>)> {
    closed_clients_within(Duration::from_secs(2), store, cluster, now)
}

fn closed_clients_within(
    time: Duration,
    store: &mut BackupStore,
    cluster: &Cluster,
    start: Instant,
) -> Vec<(SocketAddrV4, Vec<ClientBackup>)> {
    let (mut closed, mut now) = (Vec::new(), start);
    while now < start + time {
        for (dead, action) in store.poll(&roster(&[cluster], now), BACKUP_NODE, now) {
            match action {
                BackupAction::Wait => {}
                BackupAction::RequestVotes(nodes, generation) => {
                    for node in &nodes {
                        store.handle_vote(*node, dead, generation, true);
                    }
                }
                BackupAction::SendCloseEvents(address, clients) => closed.push((address, clients)),
            }
        }
        now += Duration::from_millis(100);
    }
    closed
}

#[test]
fn the_backup_node_is_the_next_node() {
    let three = cluster(&[(1, 1, false), (2, 2, false), (3, 3, false)], &[]);
    let backup_nodes = |cluster: &Cluster| {
        [1, 2, 3].map(|node| cluster.backup_node(Incarnation(node)).map(|it| it.0))
    };
    assert_eq!(backup_nodes(&three), [Some(2), Some(3), Some(1)]);
    let one_address = cluster(&[(1, 1, false), (2, 1, false), (3, 1, false)], &[]);
    assert_eq!(backup_nodes(&one_address), [Some(2), Some(3), Some(1)]);
    let draining = cluster(&[(1, 1, false), (2, 2, true), (3, 3, false)], &[]);
    assert_eq!(draining.backup_node(NODE), Some(Incarnation(3)));
    assert_eq!(cluster(&[(1, 1, false)], &[]).backup_node(NODE), None);
}

#[test]
fn a_backup_is_decoded_without_groups() {
    let bindings = ClientBindings { user: Some("ann".into()), worker: None, groups: Vec::new() };
    let client = ClientBackup { bindings, ..backup_of(8, 3) };
    let encoded = rmp_serde::to_vec(&client).expect("encoded");
    assert_eq!(orbweb_protocol::msgpack::decode(&encoded).ok(), Some(client));
}

#[test]
fn close_events_are_sent_once_and_only_for_dead_nodes() {
    let new_store = || {
        let mut store = BackupStore::default();
        assert!(store.handle_update(NODE, update(true, true, vec![backup_of(8, 3)])));
        store
    };
    let (both, alone) =
        (cluster(&[(1, 1, false), (2, 2, false)], &[]), cluster(&[(2, 2, false)], &[]));
    let (killed, now) = (cluster(&[(2, 2, false)], &[1]), Instant::now());
    let expected = vec![(ADDRESS, vec![backup_of(8, 3)])];
    let mut store = new_store();
    assert!(closed_clients(&mut store, &both, now).is_empty());
    assert_eq!(closed_clients(&mut store, &killed, now), expected, "its process has exited");
    assert!(!store.handle_update(NODE, update(true, true, vec![backup_of(8, 3)])), "a late update");
    assert!(closed_clients(&mut store, &killed, now).is_empty());
    let mut store = new_store();
    assert!(
        closed_clients_within(FAILURE_TIMEOUT, &mut store, &alone, now).is_empty(),
        "only unreachable"
    );
    assert!(closed_clients(&mut store, &both, now + FAILURE_TIMEOUT).is_empty(), "reachable again");
    let long = FAILURE_TIMEOUT + Duration::from_secs(2);
    assert_eq!(closed_clients_within(long, &mut store, &alone, now + FAILURE_TIMEOUT), expected);
    let mut store = new_store();
    assert!(closed_clients(&mut store, &alone, now).is_empty());
    let later = now + 2 * FAILURE_TIMEOUT;
    assert!(closed_clients(&mut store, &alone, later).is_empty(), "this node itself was stalled");
    let draining = cluster(&[(1, 1, true), (2, 2, false)], &[]);
    let mut store = new_store();
    store.poll(&roster(&[&draining], now), BACKUP_NODE, now);
    assert_eq!(
        closed_clients(&mut store, &killed, now),
        expected,
        "it died before it closed its client"
    );
    let mut store = new_store();
    store.poll(&roster(&[&draining], now), BACKUP_NODE, now);
    store.handle_update(NODE, BackupUpdate { removed: vec![8], ..update(false, true, vec![]) });
    assert!(
        closed_clients(&mut store, &killed, now).is_empty(),
        "it has closed its clients itself"
    );
    let mut store = new_store();
    store.handle_update(NODE, update(true, false, vec![]));
    assert!(closed_clients(&mut store, &killed, now).is_empty(), "it has another backup node");
    assert!(
        !BackupStore::default().handle_update(NODE, update(false, true, vec![])),
        "the first update is missing"
    );
}

#[test]
fn only_one_of_two_backup_nodes_sends_close_events() {
    let killed = cluster(&[(2, 2, false), (3, 3, false)], &[1]);
    let [mut former, mut current] = [1, 2].map(|generation| {
        let mut store = BackupStore::default();
        store.handle_update(
            NODE,
            update_with_generation(generation, true, true, vec![backup_of(8, 3)]),
        );
        store
    });
    assert!(!current.handle_vote_request(NODE, 1), "its own backup is newer");
    assert!(former.handle_vote_request(NODE, 2));
    assert!(
        closed_clients(&mut former, &killed, Instant::now()).is_empty(),
        "it has dropped its backup"
    );
    assert_eq!(closed_clients(&mut current, &killed, Instant::now()).len(), 1);
    assert!(!current.handle_vote_request(NODE, 3), "it has already sent the close events");
}

#[test]
fn a_refusal_discards_only_the_backup_that_was_voted_on() {
    let (killed, now) = (cluster(&[(2, 2, false), (3, 3, false)], &[1]), Instant::now());
    let reports_after_refusal_of = |generation| {
        let mut store = BackupStore::default();
        store.handle_update(NODE, update_with_generation(3, true, true, vec![backup_of(8, 3)]));
        store.poll(&roster(&[&killed], now), BACKUP_NODE, now);

        store.handle_vote(Incarnation(3), NODE, generation, false);
        closed_clients(&mut store, &killed, now).len()
    };

    assert_eq!([1, 3].map(reports_after_refusal_of), [1, 0]);
}

#[test]
fn a_backup_node_waits_for_the_vote_of_a_silent_node_until_that_fails() {
    let all = cluster(&[(1, 1, false), (2, 2, false), (3, 3, false)], &[]);
    let start = Instant::now();
    let mut roster = roster(&[&all, &cluster(&[(2, 2, false)], &[1])], start);
    let mut store = BackupStore::default();
    store.handle_update(NODE, update(true, true, vec![backup_of(8, 3)]));

    let reported_after = (0..200).map(|poll| Duration::from_millis(100 * poll)).find(|elapsed| {
        roster.poll(start + *elapsed);
        let actions = store.poll(&roster, BACKUP_NODE, start + *elapsed);
        matches!(actions[..], [(NODE, BackupAction::SendCloseEvents(..))])
    });

    assert_eq!(reported_after, Some(FAILURE_TIMEOUT));
}

proptest! {
    #[test]
    fn the_backup_has_exactly_the_connected_clients(
        steps in vec((0..8_u32, 0..3_usize, any::<bool>(), 0..10_u8), 0..80),
        size in prop_oneof![Just(1), Just(UPDATE_BYTES / 2)],
    ) {
        let both = cluster(&[(1, 1, false), (2, 2, false)], &[]);
        let (mut clients, mut sender) = (HashMap::new(), BackupSender::default());
        let mut store = BackupStore::default();
        sender.set_cluster(&both, NODE, [].into_iter());
        let mut send_updates = |sender: &mut BackupSender, clients: &HashMap<u32, ClientBackup>, limit| {
            for _ in 0..limit {
                let next = sender.next_update(ADDRESS, |client| clients.get(&client).cloned());
                let Some((to, update)) = next else { return };
                assert_eq!(to, BACKUP_NODE);
                let accepted = store.handle_update(NODE, update);
                sender.handle_response(to, accepted, clients.keys().copied());
            }
        };
        for (client, session, connected, chance) in steps {
            match connected {
                true => _ = clients.insert(client, backup_of(client, size * (session + 1))),
                false => _ = clients.remove(&client),
            }
            sender.mark_dirty(client);
            match chance {
                // An update is lost.
                0 => {
                    sender.next_update(ADDRESS, |client| clients.get(&client).cloned());
                    sender.handle_response(BACKUP_NODE, false, clients.keys().copied());
                }
                1..=3 => send_updates(&mut sender, &clients, 1),
                _ => {}
            }
        }
        send_updates(&mut sender, &clients, usize::MAX);
        prop_assert!(sender.is_synced());
        let closed = closed_clients(&mut store, &cluster(&[(2, 2, false)], &[1]), Instant::now());
        let mut expected: Vec<ClientBackup> = clients.into_values().collect();
        expected.sort_by_key(|client_backup| client_backup.id);
        prop_assert_eq!(closed, vec![(ADDRESS, expected)]);
    }
}
