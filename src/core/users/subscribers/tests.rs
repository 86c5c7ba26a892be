//! Tests of how the owner tracks the clients that requesters report.
use std::sync::LazyLock;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use orbweb_protocol::channel::ChannelOptions;

const LEFT: Incarnation = Incarnation(1);
const RIGHT: Incarnation = Incarnation(2);
const ALL: InterestSpan = InterestSpan { after: None, up_to: None };

fn channel(name: &str) -> Channel {
    Channel::parse(name).expect("a name")
}

fn info(client: u128) -> ClientInfo {
    let (conn_info, chan_info) = (Bytes::new(), Bytes::new());
    ClientInfo { user: "u".into(), client: ClientId(client), conn_info, chan_info }
}

/// A client of one of five users. Presence has capacity for three such clients.
fn large_info(client: u128) -> ClientInfo {
    static LARGE: [u8; PRESENCE_BYTES_MAX / 4] = [b' '; PRESENCE_BYTES_MAX / 4];
    let user = format!("user {}", client % 5).into();
    ClientInfo { user, conn_info: Bytes::from_static(&LARGE), ..info(client) }
}

/// A client of one of five users, with little info.
fn small_info(client: u128) -> ClientInfo {
    ClientInfo { conn_info: Bytes::new(), ..large_info(client) }
}

/// The requester of the client in [`NEARLY_FULL`].
const OTHER: Incarnation = Incarnation(3);
/// A room with one client, whose info leaves capacity for three small ones. It is built once, because hashing that info
/// is slow in an unoptimised build.
static NEARLY_FULL: LazyLock<Subscribers> = LazyLock::new(|| {
    let bytes = PRESENCE_BYTES_MAX - info(99).size_bytes() - 3 * small_info(0).size_bytes();
    let mut subscribers = Subscribers::default();
    subscribers.subscribe(
        OTHER,
        &channel("room"),
        true,
        Some(ClientInfo { conn_info: vec![b' '; bytes].into(), ..info(99) }),
    );
    subscribers
});

fn interest(name: &str, present: &[u128]) -> ChannelInterest {
    ChannelInterest {
        latest_time_ms: None,
        channel: channel(name),
        options: ChannelOptions { join_leave: true, ..ChannelOptions::default() },
        position: None,
        present: present.iter().map(|c| info(*c)).collect(),
    }
}

#[test]
fn a_client_is_announced_once() {
    let mut subscribers = Subscribers::default();
    let room = channel("room");
    assert!(subscribers.subscribe(LEFT, &room, true, Some(info(7))).is_some());
    assert_eq!(subscribers.subscribe(LEFT, &room, true, Some(info(7))), None);
    let left = subscribers.unsubscribe(LEFT, &room, ClientId(7), false);
    assert_eq!(left.into_iter().map(|c| c.info).collect::<Vec<_>>(), [info(7)]);
    assert_eq!(subscribers.unsubscribe(LEFT, &room, ClientId(7), true), []);
    assert_eq!(subscribers, Subscribers::default());
}

#[test]
fn detaching_a_requester_removes_all_its_clients() {
    let mut subscribers = Subscribers::default();
    subscribers.replace(RIGHT, vec![interest("a", &[9])], &ALL);
    subscribers.replace(LEFT, vec![interest("a", &[1, 2])], &ALL);
    // The owner has not been notified that client 2 has left.
    let left = subscribers.unsubscribe(LEFT, &channel("a"), ClientId(1), true);
    assert_eq!(left.iter().map(|c| c.info.client.0).collect::<Vec<_>>(), [1, 2]);
    assert!(left.iter().all(|change| change.requesters[..] == [RIGHT]));
    assert_eq!(subscribers.present(&channel("a")).count(), 1);
}

#[test]
fn new_interest_replaces_the_previous_interest() {
    let mut subscribers = Subscribers::default();
    subscribers.replace(RIGHT, vec![interest("a", &[9])], &ALL);
    subscribers.replace(LEFT, vec![interest("a", &[1, 2]), interest("b", &[])], &ALL);
    let (joined, left) = subscribers.replace(LEFT, vec![interest("a", &[2, 3])], &ALL);
    assert_eq!(joined.iter().map(|c| c.info.client.0).collect::<Vec<_>>(), [3]);
    assert_eq!(left.iter().map(|c| c.info.client.0).collect::<Vec<_>>(), [1]);
    assert_eq!(subscribers.requesters(&channel("a")), [LEFT, RIGHT]);
    assert!(!subscribers.has_subscribers(&channel("b")));
    assert_eq!(subscribers.remove_requester(RIGHT).len(), 1);
    assert_eq!(subscribers.requesters(&channel("a")), [LEFT]);
}

#[test]
fn split_interest_has_the_same_effect_as_unsplit_interest() {
    let many: Vec<u128> = (0..12_000).map(|n| n * 7).collect();
    let before = [interest("a", &[1]), interest("gone", &[5]), interest("room", &many[..6_000])];
    let after = vec![interest("a", &[]), interest("room", &many[3_000..]), interest("z", &[3])];
    let (mut unsplit, mut split) = (Subscribers::default(), Subscribers::default());
    for subscribers in [&mut unsplit, &mut split] {
        subscribers.replace(RIGHT, vec![interest("room", &[1])], &ALL);
        subscribers.replace(LEFT, before.to_vec(), &ALL);
    }
    let (joined, left) = unsplit.replace(LEFT, after.clone(), &ALL);
    let parts = split_interest(after);
    assert!(parts.len() > 1, "{}", parts.len());
    let (mut joined_in_parts, mut left_in_parts) = (vec![], vec![]);
    for (part, span) in parts {
        let (joined, left) = split.replace(LEFT, part, &span);
        joined_in_parts.extend(joined);
        left_in_parts.extend(left);
    }
    assert!(split == unsplit && joined_in_parts == joined);
    let clients = |left: &[PresenceChange]| -> BTreeSet<u128> {
        left.iter().map(|change| change.info.client.0).collect()
    };
    assert_eq!(clients(&left_in_parts), clients(&left));
    assert_eq!(clients(&left).len(), 3_000 + 2);
}

#[test]
fn presence_is_bounded_in_bytes() {
    let mut subscribers = Subscribers::default();
    let room = channel("room");
    for client in [1, 2, 3, 4, 4] {
        subscribers.subscribe(LEFT, &room, false, Some(large_info(client)));
    }
    assert_eq!(subscribers.present(&room).count(), 3);
    subscribers.unsubscribe(LEFT, &room, ClientId(1), false);
    subscribers.subscribe(LEFT, &room, false, Some(large_info(5)));
    assert_eq!(subscribers.present(&room).count(), 3);
}

#[test]
fn a_full_presence_is_resent_only_once_there_is_capacity() {
    let mut subscribers = Subscribers::default();
    let room = channel("room");
    let all: Vec<u128> = (1..=PRESENCE_CLIENTS_MAX as u128 + 2).collect();
    subscribers.replace(LEFT, vec![interest("room", &all)], &ALL);
    assert_eq!(subscribers.present(&room).count(), PRESENCE_CLIENTS_MAX);
    let digest_of = |clients: &[u128]| {
        let clients = clients.iter().map(|client| ClientId(*client)).collect();
        interest_digest([(&room, clients)].into_iter())
    };
    assert_eq!(subscribers.digest(LEFT), digest_of(&all));
    let (leaving, rest) = all.split_at(PRESENCE_CLIENTS_MAX / 5);
    for client in leaving.iter().chain(&[all[all.len() - 1]]) {
        subscribers.unsubscribe(LEFT, &room, ClientId(*client), false);
    }
    let rest = &rest[..rest.len() - 1];
    assert_ne!(subscribers.digest(LEFT), digest_of(rest));
    subscribers.replace(LEFT, vec![interest("room", rest)], &ALL);
    assert_eq!(subscribers.digest(LEFT), digest_of(rest));
    assert_eq!(subscribers.present(&room).count(), rest.len());
}

#[test]
fn owner_and_requester_compute_the_same_digest() {
    let mut subscribers = Subscribers::default();
    subscribers.replace(RIGHT, vec![interest("a", &[9])], &ALL);
    subscribers.replace(LEFT, vec![interest("a", &[2, 1]), interest("b", &[])], &ALL);
    let (a, b) = (channel("a"), channel("b"));
    let expected = [(&a, vec![ClientId(1), ClientId(2)]), (&b, vec![])];
    assert_eq!(subscribers.digest(LEFT), interest_digest(expected.into_iter()));
    assert_ne!(subscribers.digest(LEFT), subscribers.digest(RIGHT));
}

/// An update from a requester about its clients in one channel.
#[derive(Clone, Debug)]
enum Step {
    Subscribe(Incarnation, u128),
    Unsubscribe(Incarnation, u128),
    Detach(Incarnation),
    Replace(Incarnation, BTreeSet<u128>),
    RemoveRequester(Incarnation),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let requester = || prop_oneof![Just(LEFT), Just(RIGHT)];
    let client = 0..12_u128;
    let clients = prop::collection::btree_set(client.clone(), 0..8);
    let step = prop_oneof![
        8 => (requester(), client.clone()).prop_map(|(at, client)| Step::Subscribe(at, client)),
        4 => (requester(), client).prop_map(|(at, client)| Step::Unsubscribe(at, client)),
        1 => requester().prop_map(Step::Detach),
        2 => (requester(), clients).prop_map(|(at, clients)| Step::Replace(at, clients)),
        1 => requester().prop_map(Step::RemoveRequester),
    ];
    prop::collection::vec(step, 1..40)
}

proptest! {
    #[test]
    fn all_clients_are_counted_even_if_presence_is_full(steps in steps()) {
        let (mut subscribers, room) = (NEARLY_FULL.clone(), channel("room"));
        let mut expected: BTreeMap<u128, Incarnation> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Subscribe(at, client) => {
                    subscribers.subscribe(at, &room, true, Some(small_info(client)));
                    expected.insert(client, at);
                }
                Step::Unsubscribe(at, client) => {
                    subscribers.unsubscribe(at, &room, ClientId(client), false);
                    expected.retain(|other, requester| (*other, *requester) != (client, at));
                }
                Step::Detach(at) => {
                    subscribers.unsubscribe(at, &room, ClientId(0), true);
                    expected.retain(|_, requester| *requester != at);
                }
                Step::Replace(at, clients) => {
                    let present = clients.iter().map(|client| small_info(*client)).collect();
                    let reported = ChannelInterest { present, ..interest("room", &[]) };
                    subscribers.replace(at, vec![reported], &ALL);
                    expected.retain(|_, requester| *requester != at);
                    expected.extend(clients.into_iter().map(|client| (client, at)));
                }
                Step::RemoveRequester(at) => {
                    subscribers.remove_requester(at);
                    expected.retain(|_, requester| *requester != at);
                }
            }
            let users: BTreeSet<u128> = expected.keys().map(|client| client % 5).collect();
            let stats = PresenceStats { clients: expected.len() as u64 + 1, users: users.len() as u64 + 1 };
            prop_assert_eq!(subscribers.presence_stats(&room), stats);
            prop_assert!(subscribers.present(&room).count() <= expected.len().min(3) + 1);
            let listed_bytes = subscribers.present(&room).map(ClientInfo::size_bytes).sum::<usize>();
            prop_assert!(subscribers.bytes() >= listed_bytes && subscribers.bytes() < listed_bytes + 12 * 1_000);
        }
        subscribers.remove_requester(LEFT);
        subscribers.remove_requester(RIGHT);
        prop_assert!(subscribers == *NEARLY_FULL);
    }
}
