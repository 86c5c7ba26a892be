//! Operations on owners: each is done once, and answered when enough nodes hold it, within limits.
use super::*;
use crate::protocol::ids::Epoch;
use crate::protocol::peer::Outcome;
use crate::protocol::peer::{Body, Operation, SlotDigest};
use crate::protocol::version::key_of;

#[test]
fn what_is_set_on_one_node_is_read_on_every_other() {
    let mut mesh = Mesh::new();
    let nodes = mesh.roles();
    for (node, value) in nodes.into_iter().zip(["1", "2", "3"]) {
        assert_eq!(mesh.set(node, "k", value), Reply::Changed { copies: 2 });
        for reader in nodes {
            assert_eq!(mesh.get(reader), one("k", value));
        }
    }
}

#[test]
fn a_change_is_answered_and_shown_only_when_two_hold_it() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let (key, value) = ("k".into(), Bytes::from_static(b"1"));
    let number =
        mesh.begin(gateway, alice(), Ask::Operation(Body::User(UserChange::Set { key, value })));
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&number), None);
    assert_eq!(mesh.get(owner), []);
    mesh.lost = |_| false;
    mesh.run(2_500);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Changed { copies: 2 }));
    assert_eq!(mesh.get(gateway), one("k", "1"));
}

#[test]
fn a_change_whose_answer_is_lost_is_made_once() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Result { .. });
    let (key, value) = ("k".into(), Bytes::from_static(b"1"));
    let number =
        mesh.begin(gateway, alice(), Ask::Operation(Body::User(UserChange::Set { key, value })));
    mesh.run(100);
    // Another change undoes it: if the first were made again, that would show.
    mesh.set(owner, "k", "2");
    mesh.lost = |_| false;
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Changed { copies: 2 }));
    assert_eq!(mesh.get(gateway), one("k", "2"));
}

#[test]
fn what_is_repeated_with_a_key_before_its_answer_holds_nothing_up() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let mut publish = |data: &'static str, key: Option<&str>| {
        let message = Arc::new(Message { data: data.into(), ..Message::default() });
        let key = key.map(Into::into);
        mesh.begin(gateway, alice(), Ask::Operation(Body::Publish { message, key }))
    };
    let began = [("1", Some("k")), ("1", Some("k")), ("2", None), ("1", Some("k")), ("3", None)]
        .map(|(data, key)| publish(data, key));
    let holding = mesh.cores[&owner].ownership().holding(alice().slot(SLOTS));
    assert_eq!(
        holding.map(|holding| holding.applied().last(gateway)),
        Some(5),
        "all but the repetitions"
    );
    assert!(mesh.replies.is_empty(), "nothing is held by two: {:?}", mesh.replies);
    mesh.lost = |_| false;
    mesh.run(2_500);
    let offsets = began.map(|number| match mesh.replies.get(&number) {
        Some(Reply::Published { position: Some(position), copies: 2 }) => position.offset,
        other => panic!("not published: {other:?}"),
    });
    assert_eq!(offsets, [1, 1, 2, 1, 3]);
}

#[test]
fn what_is_repeated_with_a_key_is_answered_for_once_two_hold_it() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    let size = OPTIONS.history_size;
    (0..=size).for_each(|_| mesh.publish(owner, "0"));
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let message = Arc::new(Message { data: "1".into(), ..Message::default() });
    let publish = Ask::Operation(Body::Publish { message, key: Some("k".into()) });
    let began = [(); 2].map(|()| mesh.begin(gateway, alice(), publish.clone()));
    // The gateway sends both again meanwhile. The stream has dropped publications that are as old as they
    // might be.
    mesh.run(1_500);
    assert!(mesh.replies.is_empty(), "nobody else holds it: {:?}", mesh.replies);
    mesh.lost = |_| false;
    mesh.run(2_500);
    for number in began {
        let reply = mesh.replies.get(&number);
        let Some(Reply::Published { position: Some(position), copies: 2 }) = reply else {
            panic!("not published: {reply:?}")
        };
        assert_eq!(position.offset, u64::from(size) + 2);
    }
}

#[test]
fn what_its_owner_does_not_know_to_be_held_is_not_answered_for_because_a_follower_does() {
    let mut mesh = Mesh::new();
    let [owner, follower, gateway] = mesh.roles();
    mesh.publish(owner, "0");
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicated { .. });
    let number = mesh.begin(gateway, alice(), publication("1"));
    mesh.run(50);
    // The follower shows the owner its copy, and the owner takes it in. The gateway asks again meanwhile.
    let slots = vec![SlotDigest { slot: alice().slot(SLOTS), digest: 1 }];
    let frames = vec![PeerFrame::Stray { slots }];
    mesh.tell(owner, Event::Frames { from: follower, frames });
    mesh.run(1_500);
    assert!(mesh.replies.is_empty(), "{:?}", mesh.replies);
    mesh.lost = |_| false;
    mesh.run(2_500);
    let reply = mesh.replies.get(&number);
    assert!(matches!(reply, Some(Reply::Published { copies: 2, .. })), "{reply:?}");
}

#[test]
fn a_change_outlives_the_owner_that_did_not_answer_for_it() {
    let mut mesh = Mesh::new();
    let [owner, follower, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Result { .. });
    let (key, value) = ("k".into(), Bytes::from_static(b"1"));
    let number =
        mesh.begin(gateway, alice(), Ask::Operation(Body::User(UserChange::Set { key, value })));
    mesh.run(100);
    mesh.kill(owner);
    assert_eq!(mesh.replies.get(&number), None);
    mesh.lost = |_| false;
    mesh.run(2_000);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Changed { copies: 2 }));
    for node in [follower, gateway] {
        assert_eq!(mesh.get(node), one("k", "1"));
    }
}

#[test]
fn too_many_subscriptions_are_refused() {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    let subscribe = |n| UserChange::Subscribe(Channel::parse(&format!("c{n}")).expect("a name"));
    for n in 0..USER_SUBSCRIPTIONS_MAX {
        let reply = mesh.ask(owner, Ask::Operation(Body::User(subscribe(n))));
        assert_eq!(reply, Reply::Changed { copies: 2 });
    }
    let reply = mesh.ask(owner, Ask::Operation(Body::User(subscribe(USER_SUBSCRIPTIONS_MAX))));
    assert_eq!(reply, Reply::Failed(ErrorCode::LimitExceeded));
    assert_eq!(mesh.set(owner, "k", "1"), Reply::Changed { copies: 2 });
}

#[test]
fn what_waits_for_a_silent_owner_is_limited_and_ends_as_unknown() {
    let mut mesh = Mesh::new();
    let [_, _, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Operation(_) | PeerFrame::Ask { .. });
    let set = || Ask::Operation(Body::User(UserChange::Set { key: "k".into(), value: "1".into() }));
    for (limit, ask) in
        [(SLOT_OPERATIONS_MAX, set()), (QUESTIONS_MAX, Ask::Read(Query::PresenceStats))]
    {
        let began: Vec<u64> =
            (0..limit).map(|_| mesh.begin(gateway, alice(), ask.clone())).collect();
        assert!(mesh.replies.is_empty());
        let refused = mesh.begin(gateway, alice(), ask.clone());
        let busy = Reply::Failed(ErrorCode::TooManyRequests);
        assert_eq!(mesh.replies.remove(&refused), Some(busy));
        mesh.now += OPERATION_MS - 1_000;
        mesh.run(980);
        assert!(mesh.replies.is_empty(), "their time isn't over");
        mesh.run(40);
        let replies = std::mem::take(&mut mesh.replies);
        assert!(replies.keys().eq(&began), "{} of {limit}", replies.len());
        assert!(replies.values().all(|reply| *reply == Reply::Failed(ErrorCode::Internal)));
    }
    mesh.lost = |_| false;
    assert_eq!(mesh.set(gateway, "k", "2"), Reply::Changed { copies: 2 });
}

#[test]
fn a_subscribe_that_is_taken_back_is_answered() {
    let mut mesh = Mesh::new();
    let [_, _, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Ask { .. });
    let client = ClientId(1);
    let subscribe = || Ask::Subscribe { client, info: None, recover: Recover::No };
    let first = mesh.begin(gateway, alice(), subscribe());
    let second = mesh.begin(gateway, alice(), subscribe());
    let failed = Reply::Failed(ErrorCode::Internal);
    assert_eq!(mesh.replies, [(first, failed.clone())].into(), "the second takes its place");
    mesh.begin(gateway, alice(), Ask::Unsubscribe { client });
    assert_eq!(mesh.replies.get(&second), Some(&failed));
}

#[test]
fn who_is_told_that_there_is_no_room_is_not_served_and_the_others_are() {
    let mut mesh = Mesh::new();
    let [_, _, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let data = Bytes::from(vec![b' '; 1 << 20]);
    let publish = |mesh: &mut Mesh| {
        let message = Arc::new(Message { data: data.clone(), ..Message::default() });
        mesh.begin(gateway, alice(), Ask::Operation(Body::Publish { message, key: None }))
    };
    let began: Vec<u64> = (0..50).map(|_| publish(&mut mesh)).collect();
    let refused = mesh.replies.len();
    let busy = Reply::Failed(ErrorCode::TooManyRequests);
    assert!(refused > 0 && mesh.replies.values().all(|reply| *reply == busy));
    // The gateway sends the waiting ones again meanwhile.
    mesh.run(1_500);
    assert_eq!(mesh.replies.len(), refused);
    mesh.lost = |_| false;
    mesh.run(1_500);
    let offsets = began.iter().filter_map(|number| match mesh.replies.get(number) {
        Some(Reply::Published { position: Some(position), .. }) => Some(position.offset),
        reply => {
            assert_eq!(reply, Some(&busy));
            None
        }
    });
    assert_eq!(offsets.collect::<Vec<_>>(), (1..=(50 - refused) as u64).collect::<Vec<_>>());
    let next = publish(&mut mesh);
    mesh.run(100);
    let next = mesh.replies.remove(&next);
    let Some(Reply::Published { position: Some(next), .. }) = next else { panic!("{next:?}") };
    assert_eq!(next.offset, (51 - refused) as u64, "nothing else is in the stream");
}

#[test]
fn what_an_owner_refused_the_next_one_does_not_take_for_published() {
    let mut mesh = Mesh::new();
    let [owner, follower, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. } | PeerFrame::Result { .. });
    let publish = |mesh: &mut Mesh, data: Vec<u8>| {
        let message = Arc::new(Message { data: data.into(), ..Message::default() });
        mesh.begin(gateway, alice(), Ask::Operation(Body::Publish { message, key: None }))
    };
    let top = |mesh: &Mesh, node| {
        let holding = mesh.cores[&node].ownership().holding(alice().slot(SLOTS));
        let stream = holding.and_then(|holding| holding.stream(&alice()));
        stream.map_or(0, |stream| stream.position().offset as usize)
    };
    let began: Vec<u64> = (0..40).map(|_| publish(&mut mesh, vec![b' '; 1 << 20])).collect();
    let held = top(&mesh, owner);
    assert!((11..40).contains(&held), "{held} had room");
    mesh.lost = |frame| matches!(frame, PeerFrame::Result { .. });
    mesh.run(1_000);
    let last = publish(&mut mesh, vec![b'1']);
    mesh.run(100);
    assert_eq!((top(&mesh, follower), mesh.replies.len()), (held + 1, 0));
    mesh.kill(owner);
    mesh.lost = |_| false;
    mesh.run(2_500);
    let published = |number: &u64| matches!(mesh.replies[number], Reply::Published { .. });
    assert!(published(&last), "{:?}", mesh.replies[&last]);
    assert_eq!(began[held..].iter().filter(|number| published(number)).count(), 0);
}

#[test]
fn a_publication_whose_answer_is_lost_is_known_to_the_next_owner_though_it_was_dropped() {
    let mut mesh = Mesh::new();
    let [owner, follower, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Result { .. });
    let first = mesh.begin(gateway, alice(), publication("1"));
    for _ in 0..OPTIONS.history_size {
        mesh.begin(owner, alice(), publication("2"));
    }
    assert_eq!(mesh.replies.get(&first), None);
    mesh.kill(owner);
    assert_eq!(mesh.history(follower), Ok(OPTIONS.history_size as usize), "the first is dropped");
    mesh.lost = |_| false;
    mesh.run(1_000);
    let published = Reply::Published { position: None, copies: 2 };
    assert_eq!(mesh.replies.get(&first), Some(&published));
}

#[test]
fn a_change_that_is_refused_is_not_made_later() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let data = Bytes::from(vec![b' '; 1 << 20]);
    for _ in 0..40 {
        let message = Arc::new(Message { data: data.clone(), ..Message::default() });
        mesh.begin(owner, alice(), Ask::Operation(Body::Publish { message, key: None }));
    }
    let (key, value) = ("k".into(), Bytes::from_static(b"1"));
    let set = Body::User(UserChange::Set { key, value });
    let operation = PeerFrame::Operation(Operation {
        slot: alice().slot(SLOTS),
        epoch: Epoch::NONE,
        lowest: 1,
        number: 1,
        channel: alice(),
        options: OPTIONS,
        body: set,
    });
    let frames = |frame: &PeerFrame| Event::Frames { from: gateway, frames: vec![frame.clone()] };
    mesh.tell(owner, frames(&operation));
    mesh.lost = |_| false;
    mesh.run(1_500);
    // The same operation comes a second time, as if it had been sent twice.
    mesh.tell(owner, frames(&operation));
    mesh.run(500);
    assert_eq!(mesh.get(owner), []);
}

#[test]
fn a_key_outlives_its_stream() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    let publish = |mesh: &mut Mesh, key: &str| {
        let message = Arc::new(Message { data: "1".into(), ..Message::default() });
        let reply =
            mesh.ask(gateway, Ask::Operation(Body::Publish { message, key: Some(key.into()) }));
        let Reply::Published { position, .. } = reply else { panic!("not published: {reply:?}") };
        position.map(|position| position.offset)
    };
    assert_eq!(publish(&mut mesh, "k"), Some(1));
    for _ in 0..4 {
        mesh.now += 60_000;
        mesh.run(2_000);
    }
    assert_eq!(mesh.history(owner), Ok(0));
    assert_eq!(publish(&mut mesh, "k"), Some(1), "it was published there, and is gone");
    assert_eq!(publish(&mut mesh, "other"), Some(2));
}

/// Publishes a version, and returns the offset that the answer names.
fn publish_version(mesh: &mut Mesh, gateway: Incarnation, epoch: &str, number: u64) -> u64 {
    let message = Arc::new(Message { data: number.to_string().into(), ..Message::default() });
    let key = Some(key_of(epoch, number));
    let reply = mesh.ask(gateway, Ask::Operation(Body::Publish { message, key }));
    let Reply::Published { position: Some(position), copies: 2 } = reply else {
        panic!("not published: {reply:?}")
    };
    position.offset
}

#[test]
fn a_version_that_is_late_is_not_published_even_if_the_owner_dies() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    let offsets = [3, 5, 4, 5, 6].map(|number| publish_version(&mut mesh, gateway, "", number));
    assert_eq!(offsets, [1, 2, 2, 2, 3]);
    mesh.kill(owner);
    mesh.run(1_000);
    let offsets = [6, 1, 7].map(|number| publish_version(&mut mesh, gateway, "", number));
    assert_eq!(offsets, [3, 3, 4]);
    assert_eq!(publish_version(&mut mesh, gateway, "restarted", 1), 5, "it counts anew");
    assert_eq!(mesh.history(gateway), Ok(5));
}

#[test]
fn a_version_is_late_only_once_the_newer_one_is_safe() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let began = [5, 4].map(|number| {
        let message = Arc::new(Message::default());
        let publish = Ask::Operation(Body::Publish { message, key: Some(key_of("", number)) });
        mesh.begin(gateway, alice(), publish)
    });
    mesh.run(200);
    assert!(mesh.replies.is_empty(), "only the owner has the newer one: {:?}", mesh.replies);
    // It is lost with the owner. Its gateway sends both again, in their order.
    mesh.kill(owner);
    mesh.lost = |_| false;
    mesh.run(2_000);
    for number in began {
        let reply = mesh.replies.get(&number);
        let Some(Reply::Published { position: Some(position), .. }) = reply else {
            panic!("not published: {reply:?}")
        };
        assert_eq!(position.offset, 1);
    }
}

#[test]
fn what_waiting_subscriptions_say_of_their_clients_is_limited() {
    let mut mesh = Mesh::new();
    let [_, _, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Ask { .. });
    let conn_info = Bytes::from(vec![b' '; 1 << 20]);
    let mut subscribe = |client| {
        let (user, chan_info) = ("".into(), Bytes::new());
        let client = ClientId(client);
        let info = ClientInfo { user, client, conn_info: conn_info.clone(), chan_info };
        let ask = Ask::Subscribe { client, info: Some(info), recover: Recover::No };
        let number = mesh.begin(gateway, alice(), ask);
        mesh.replies.remove(&number)
    };
    let most = (QUESTION_BYTES_MAX >> 20) as u128;
    // Each is a little more than a mebibyte.
    assert!((1..most).all(|client| subscribe(client).is_none()));
    assert_eq!(subscribe(most), Some(Reply::Failed(ErrorCode::TooManyRequests)));
    mesh.lost = |_| false;
    mesh.run(2_500);
    assert_eq!(mesh.replies.len() as u128, most - 1, "they are answered, and there is room again");
    assert!(mesh.replies.values().all(|reply| matches!(reply, Reply::Subscribed(_))));
}

#[test]
fn a_follower_shows_what_it_holds_before_the_owner_hears_of_it_and_the_owner_leaves_it_out() {
    let mut mesh = Mesh::new();
    let [_, follower, gateway] = mesh.roles();
    mesh.attach(follower, 1);
    mesh.attach(gateway, 2);
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicated { .. });
    let number = mesh.begin(follower, alice(), publication("1"));
    let reply = mesh.replies.get(&number);
    assert!(matches!(reply, Some(Reply::Published { copies: 2, .. })), "{reply:?}");
    assert_eq!(mesh.publications(), [(follower, "1".to_owned())]);
    mesh.lost = |_| false;
    mesh.run(1_000);
    assert_eq!(mesh.publications(), [(gateway, "1".to_owned())]);
    mesh.handed.clear();
    mesh.publish(gateway, "2");
    assert_eq!(mesh.publications(), [follower, gateway].map(|node| (node, "2".to_owned())));
    assert_eq!(mesh.handed, [gateway]);
}

#[test]
fn who_subscribes_at_a_follower_while_it_shows_a_publication_misses_nothing() {
    let mut mesh = Mesh::new();
    let [_, follower, gateway] = mesh.roles();
    mesh.publish(gateway, "1");
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicated { .. });
    mesh.begin(gateway, alice(), publication("2"));
    let (client, recover) = (ClientId(1), Recover::No);
    let subscribe = Ask::Subscribe { client, info: None, recover };
    let number = mesh.begin(follower, alice(), subscribe);
    mesh.lost = |_| false;
    mesh.run(1_000);
    let position = match mesh.replies.remove(&number) {
        Some(Reply::Subscribed(Subscribed { position, .. })) => position,
        other => panic!("not subscribed: {other:?}"),
    };
    assert_eq!(position.map(|position| position.offset), Some(2));
    mesh.publish(gateway, "3");
    assert_eq!(mesh.publications(), [(follower, "3".to_owned())]);
}

#[test]
fn what_a_follower_showed_before_it_died_nobody_who_asks_later_misses() {
    let mut mesh = Mesh::new();
    let [owner, follower, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicated { .. });
    let number = mesh.begin(follower, alice(), publication("1"));
    assert!(matches!(mesh.replies.get(&number), Some(Reply::Published { .. })));
    mesh.cores.remove(&follower);
    mesh.see(&[owner, gateway]);
    let history = History { limit: 10, since: None, reverse: false, bytes: u32::MAX };
    let number = mesh.begin(gateway, alice(), Ask::Read(Query::History(history)));
    mesh.run(100);
    mesh.lost = |_| false;
    mesh.run(1_000);
    match mesh.replies.remove(&number).map(answer) {
        Some(Ok(Answer::History { publications, .. })) => assert_eq!(publications.len(), 1),
        other => panic!("no history: {other:?}"),
    }
}

#[test]
fn a_follower_that_was_held_up_leaves_showing_to_the_owner() {
    let mut mesh = Mesh::new();
    let [_, follower, gateway] = mesh.roles();
    mesh.attach(follower, 1);
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicated { .. });
    mesh.now += 400;
    mesh.begin(gateway, alice(), publication("1"));
    assert_eq!(mesh.publications(), []);
    mesh.lost = |_| false;
    mesh.run(2_000);
    assert_eq!(mesh.publications(), [(follower, "1".to_owned())]);
    assert_eq!(mesh.handed, [follower]);
}

#[test]
fn a_refusal_is_certain_only_if_no_other_node_got_the_operation() {
    for (moves, told) in [(false, ErrorCode::NoMemory), (true, ErrorCode::Internal)] {
        let mut mesh = Mesh::new();
        let [owner, heir, gateway] = mesh.roles();
        mesh.lost = |frame| matches!(frame, PeerFrame::Operation(_));
        let request = mesh.begin(gateway, alice(), publication("1"));
        if moves {
            mesh.show(&[gateway], &[heir, gateway], &[]);
        }
        let (slot, outcome) = (alice().slot(SLOTS), Outcome::Failed(ErrorCode::NoMemory));
        let frames = vec![PeerFrame::Result { slot, number: 1, outcome }];
        mesh.tell(gateway, Event::Frames { from: owner, frames });
        let reply = mesh.replies.get(&request);
        assert!(matches!(reply, Some(Reply::Failed(code)) if *code == told), "{reply:?}");
    }
}
