//! Operations at their owners: each is applied once and acknowledged when enough nodes store it, within limits.
use super::*;
use orbweb_protocol::ids::Epoch;
use orbweb_protocol::peer::Outcome;
use orbweb_protocol::peer::{Operation, OperationBody, SlotDigest};
use orbweb_protocol::version::version_key;

#[test]
fn a_write_on_one_node_is_visible_on_every_other() {
    let mut mesh = Mesh::new();
    let nodes = mesh.roles();
    for (node, value) in nodes.into_iter().zip(["1", "2", "3"]) {
        assert_eq!(mesh.set_attribute(node, "k", value), Reply::Changed { copies: 2 });
        for reader in nodes {
            assert_eq!(mesh.attributes(reader), single_attribute("k", value));
        }
    }
}

#[test]
fn a_change_is_acknowledged_and_visible_only_when_two_nodes_store_it() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let (key, value) = ("k".into(), Bytes::from_static(b"1"));
    let number = mesh.start_request(
        requester,
        alice(),
        RequestKind::Operation(OperationBody::User(UserChange::Set { key, value })),
    );
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&number), None);
    assert_eq!(mesh.attributes(owner), []);
    mesh.drop_if = |_| false;
    mesh.run(2_500);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Changed { copies: 2 }));
    assert_eq!(mesh.attributes(requester), single_attribute("k", "1"));
}

#[test]
fn a_change_whose_response_is_lost_is_applied_once() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Result { .. });
    let (key, value) = ("k".into(), Bytes::from_static(b"1"));
    let number = mesh.start_request(
        requester,
        alice(),
        RequestKind::Operation(OperationBody::User(UserChange::Set { key, value })),
    );
    mesh.run(100);
    // Another change overwrites it, so applying the first one again would be visible.
    mesh.set_attribute(owner, "k", "2");
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Changed { copies: 2 }));
    assert_eq!(mesh.attributes(requester), single_attribute("k", "2"));
}

#[test]
fn a_duplicate_of_an_uncommitted_idempotent_publication_blocks_nothing() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let mut publish = |data: &'static str, key: Option<&str>| {
        let message = Arc::new(Message { data: data.into(), ..Message::default() });
        let key = key.map(Into::into);
        mesh.start_request(
            requester,
            alice(),
            RequestKind::Operation(OperationBody::Publish { message, key }),
        )
    };
    let requests = [("1", Some("k")), ("1", Some("k")), ("2", None), ("1", Some("k")), ("3", None)]
        .map(|(data, key)| publish(data, key));
    let slot_data = mesh.machines[&owner].ownership().slot_data(alice().slot(SLOTS));
    assert_eq!(
        slot_data.map(|slot_data| slot_data.applied().last(requester)),
        Some(5),
        "all but the duplicates"
    );
    assert!(mesh.replies.is_empty(), "nothing is committed: {:?}", mesh.replies);
    mesh.drop_if = |_| false;
    mesh.run(2_500);
    let offsets = requests.map(|number| match mesh.replies.get(&number) {
        Some(Reply::Published { position: Some(position), copies: 2 }) => position.offset,
        other => panic!("not published: {other:?}"),
    });
    assert_eq!(offsets, [1, 1, 2, 1, 3]);
}

#[test]
fn a_duplicate_idempotent_publication_is_acknowledged_once_two_nodes_store_it() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    let size = OPTIONS.history_size;
    for _ in 0..=size {
        mesh.publish(owner, "0");
    }
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let message = Arc::new(Message { data: "1".into(), ..Message::default() });
    let publish = RequestKind::Operation(OperationBody::Publish { message, key: Some("k".into()) });
    let requests = [(); 2].map(|()| mesh.start_request(requester, alice(), publish.clone()));
    // The requester resends both in the meantime. The stream has evicted publications that are as old as these might be.
    mesh.run(1_500);
    assert!(mesh.replies.is_empty(), "no other node stores it: {:?}", mesh.replies);
    mesh.drop_if = |_| false;
    mesh.run(2_500);
    for number in requests {
        let reply = mesh.replies.get(&number);
        let Some(Reply::Published { position: Some(position), copies: 2 }) = reply else {
            panic!("not published: {reply:?}")
        };
        assert_eq!(position.offset, u64::from(size) + 2);
    }
}

#[test]
fn a_snapshot_from_a_follower_does_not_count_as_its_acknowledgement() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.publish(owner, "0");
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicated { .. });
    let number = mesh.start_request(requester, alice(), publication("1"));
    mesh.run(50);
    // The follower reports its replica to the owner, which merges it. The requester retries in the meantime.
    let slots = vec![SlotDigest { slot: alice().slot(SLOTS), digest: 1 }];
    let frames = vec![PeerFrame::OrphanReport { slots }];
    mesh.inject(owner, Event::Frames { from: follower, frames });
    mesh.run(1_500);
    assert!(mesh.replies.is_empty(), "{:?}", mesh.replies);
    mesh.drop_if = |_| false;
    mesh.run(2_500);
    let reply = mesh.replies.get(&number);
    assert!(matches!(reply, Some(Reply::Published { copies: 2, .. })), "{reply:?}");
}

#[test]
fn a_change_survives_an_owner_that_dies_before_acknowledging_it() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Result { .. });
    let (key, value) = ("k".into(), Bytes::from_static(b"1"));
    let number = mesh.start_request(
        requester,
        alice(),
        RequestKind::Operation(OperationBody::User(UserChange::Set { key, value })),
    );
    mesh.run(100);
    mesh.kill(owner);
    assert_eq!(mesh.replies.get(&number), None);
    mesh.drop_if = |_| false;
    mesh.run(2_000);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Changed { copies: 2 }));
    for node in [follower, requester] {
        assert_eq!(mesh.attributes(node), single_attribute("k", "1"));
    }
}

#[test]
fn too_many_subscriptions_are_refused() {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    let subscribe =
        |n| UserChange::Subscribe(Channel::parse(&format!("c{n}")).expect("a valid name"));
    for n in 0..USER_SUBSCRIPTIONS_MAX {
        let reply = mesh.request(owner, RequestKind::Operation(OperationBody::User(subscribe(n))));
        assert_eq!(reply, Reply::Changed { copies: 2 });
    }
    let reply = mesh.request(
        owner,
        RequestKind::Operation(OperationBody::User(subscribe(USER_SUBSCRIPTIONS_MAX))),
    );
    assert_eq!(reply, Reply::Failed(ErrorCode::LimitExceeded));
    assert_eq!(mesh.set_attribute(owner, "k", "1"), Reply::Changed { copies: 2 });
}

#[test]
fn requests_to_an_unresponsive_owner_are_limited_and_time_out_with_unknown_outcome() {
    let mut mesh = Mesh::new();
    let [_, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Operation(_) | PeerFrame::Query { .. });
    let set = || {
        RequestKind::Operation(OperationBody::User(UserChange::Set {
            key: "k".into(),
            value: "1".into(),
        }))
    };
    for (limit, kind) in
        [(SLOT_OPERATIONS_MAX, set()), (QUERIES_MAX, RequestKind::Read(Query::PresenceStats))]
    {
        let requests: Vec<u64> =
            (0..limit).map(|_| mesh.start_request(requester, alice(), kind.clone())).collect();
        assert!(mesh.replies.is_empty());
        let refused = mesh.start_request(requester, alice(), kind.clone());
        let busy = Reply::Failed(ErrorCode::TooManyRequests);
        assert_eq!(mesh.replies.remove(&refused), Some(busy));
        mesh.now += OPERATION_TIMEOUT_MS - 1_000;
        mesh.run(980);
        assert!(mesh.replies.is_empty(), "they haven't timed out yet");
        mesh.run(40);
        let replies = std::mem::take(&mut mesh.replies);
        assert!(replies.keys().eq(&requests), "{} of {limit}", replies.len());
        assert!(replies.values().all(|reply| *reply == Reply::Failed(ErrorCode::Internal)));
    }
    mesh.drop_if = |_| false;
    assert_eq!(mesh.set_attribute(requester, "k", "2"), Reply::Changed { copies: 2 });
}

#[test]
fn a_cancelled_subscribe_gets_a_reply() {
    let mut mesh = Mesh::new();
    let [_, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Query { .. });
    let client = ClientId(1);
    let subscribe = || RequestKind::Subscribe { client, info: None, recover: Recover::No };
    let first = mesh.start_request(requester, alice(), subscribe());
    let second = mesh.start_request(requester, alice(), subscribe());
    let failed = Reply::Failed(ErrorCode::Internal);
    assert_eq!(mesh.replies, [(first, failed.clone())].into(), "the second replaces the first");
    mesh.start_request(requester, alice(), RequestKind::Unsubscribe { client });
    assert_eq!(mesh.replies.get(&second), Some(&failed));
}

#[test]
fn publications_refused_as_busy_are_not_applied_and_the_others_are() {
    let mut mesh = Mesh::new();
    let [_, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let data = Bytes::from(vec![b' '; 1 << 20]);
    let publish = |mesh: &mut Mesh| {
        let message = Arc::new(Message { data: data.clone(), ..Message::default() });
        mesh.start_request(
            requester,
            alice(),
            RequestKind::Operation(OperationBody::Publish { message, key: None }),
        )
    };
    let requests: Vec<u64> = (0..50).map(|_| publish(&mut mesh)).collect();
    let refused = mesh.replies.len();
    let busy = Reply::Failed(ErrorCode::TooManyRequests);
    assert!(refused > 0 && mesh.replies.values().all(|reply| *reply == busy));
    // The requester resends the pending ones in the meantime.
    mesh.run(1_500);
    assert_eq!(mesh.replies.len(), refused);
    mesh.drop_if = |_| false;
    mesh.run(1_500);
    let offsets = requests.iter().filter_map(|number| match mesh.replies.get(number) {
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
fn the_next_owner_does_not_report_refused_publications_as_published() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. } | PeerFrame::Result { .. });
    let publish = |mesh: &mut Mesh, data: Vec<u8>| {
        let message = Arc::new(Message { data: data.into(), ..Message::default() });
        mesh.start_request(
            requester,
            alice(),
            RequestKind::Operation(OperationBody::Publish { message, key: None }),
        )
    };
    let last_offset = |mesh: &Mesh, node| {
        let slot_data = mesh.machines[&node].ownership().slot_data(alice().slot(SLOTS));
        let stream = slot_data.and_then(|slot_data| slot_data.stream(&alice()));
        stream.map_or(0, |stream| stream.position().offset as usize)
    };
    let requests: Vec<u64> = (0..40).map(|_| publish(&mut mesh, vec![b' '; 1 << 20])).collect();
    let stored = last_offset(&mesh, owner);
    assert!((11..40).contains(&stored), "{stored} were accepted");
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Result { .. });
    mesh.run(1_000);
    let last = publish(&mut mesh, vec![b'1']);
    mesh.run(100);
    assert_eq!((last_offset(&mesh, follower), mesh.replies.len()), (stored + 1, 0));
    mesh.kill(owner);
    mesh.drop_if = |_| false;
    mesh.run(2_500);
    let published = |number: &u64| matches!(mesh.replies[number], Reply::Published { .. });
    assert!(published(&last), "{:?}", mesh.replies[&last]);
    assert_eq!(requests[stored..].iter().filter(|number| published(number)).count(), 0);
}

#[test]
fn the_next_owner_deduplicates_a_retry_even_after_the_publication_was_evicted() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Result { .. });
    let first = mesh.start_request(requester, alice(), publication("1"));
    for _ in 0..OPTIONS.history_size {
        mesh.start_request(owner, alice(), publication("2"));
    }
    assert_eq!(mesh.replies.get(&first), None);
    mesh.kill(owner);
    assert_eq!(
        mesh.history_len(follower),
        Ok(OPTIONS.history_size as usize),
        "the first was evicted"
    );
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    let published = Reply::Published { position: None, copies: 2 };
    assert_eq!(mesh.replies.get(&first), Some(&published));
}

#[test]
fn a_refused_change_is_not_applied_later() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let data = Bytes::from(vec![b' '; 1 << 20]);
    for _ in 0..40 {
        let message = Arc::new(Message { data: data.clone(), ..Message::default() });
        mesh.start_request(
            owner,
            alice(),
            RequestKind::Operation(OperationBody::Publish { message, key: None }),
        );
    }
    let (key, value) = ("k".into(), Bytes::from_static(b"1"));
    let set = OperationBody::User(UserChange::Set { key, value });
    let operation = PeerFrame::Operation(Operation {
        slot: alice().slot(SLOTS),
        epoch: Epoch::NONE,
        lowest_pending: 1,
        number: 1,
        channel: alice(),
        options: OPTIONS,
        body: set,
    });
    let frames = |frame: &PeerFrame| Event::Frames { from: requester, frames: vec![frame.clone()] };
    mesh.inject(owner, frames(&operation));
    mesh.drop_if = |_| false;
    mesh.run(1_500);
    // The same operation arrives again, as if it had been sent twice.
    mesh.inject(owner, frames(&operation));
    mesh.run(500);
    assert_eq!(mesh.attributes(owner), []);
}

#[test]
fn an_idempotency_key_outlives_its_stream() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    let publish = |mesh: &mut Mesh, key: &str| {
        let message = Arc::new(Message { data: "1".into(), ..Message::default() });
        let reply = mesh.request(
            requester,
            RequestKind::Operation(OperationBody::Publish { message, key: Some(key.into()) }),
        );
        let Reply::Published { position, .. } = reply else { panic!("not published: {reply:?}") };
        position.map(|position| position.offset)
    };
    assert_eq!(publish(&mut mesh, "k"), Some(1));
    for _ in 0..4 {
        mesh.now += 60_000;
        mesh.run(2_000);
    }
    assert_eq!(mesh.history_len(owner), Ok(0));
    assert_eq!(
        publish(&mut mesh, "k"),
        Some(1),
        "it was published at this offset, and has expired"
    );
    assert_eq!(publish(&mut mesh, "other"), Some(2));
}

/// Publishes a version, and returns the offset in the reply.
fn publish_version(mesh: &mut Mesh, requester: Incarnation, epoch: &str, number: u64) -> u64 {
    let message = Arc::new(Message { data: number.to_string().into(), ..Message::default() });
    let key = Some(version_key(epoch, number));
    let reply =
        mesh.request(requester, RequestKind::Operation(OperationBody::Publish { message, key }));
    let Reply::Published { position: Some(position), copies: 2 } = reply else {
        panic!("not published: {reply:?}")
    };
    position.offset
}

#[test]
fn a_stale_version_is_not_published_even_if_the_owner_dies() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    let offsets = [3, 5, 4, 5, 6].map(|number| publish_version(&mut mesh, requester, "", number));
    assert_eq!(offsets, [1, 2, 2, 2, 3]);
    mesh.kill(owner);
    mesh.run(1_000);
    let offsets = [6, 1, 7].map(|number| publish_version(&mut mesh, requester, "", number));
    assert_eq!(offsets, [3, 3, 4]);
    assert_eq!(
        publish_version(&mut mesh, requester, "restarted", 1),
        5,
        "a new version epoch restarts the count"
    );
    assert_eq!(mesh.history_len(requester), Ok(5));
}

#[test]
fn a_version_is_stale_only_once_the_newer_one_is_committed() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let requests = [5, 4].map(|number| {
        let message = Arc::new(Message::default());
        let publish = RequestKind::Operation(OperationBody::Publish {
            message,
            key: Some(version_key("", number)),
        });
        mesh.start_request(requester, alice(), publish)
    });
    mesh.run(200);
    assert!(mesh.replies.is_empty(), "only the owner has the newer one: {:?}", mesh.replies);
    // The newer one is lost with the owner. The requester resends both, in order.
    mesh.kill(owner);
    mesh.drop_if = |_| false;
    mesh.run(2_000);
    for number in requests {
        let reply = mesh.replies.get(&number);
        let Some(Reply::Published { position: Some(position), .. }) = reply else {
            panic!("not published: {reply:?}")
        };
        assert_eq!(position.offset, 1);
    }
}

#[test]
fn the_client_info_of_pending_subscriptions_is_limited_in_size() {
    let mut mesh = Mesh::new();
    let [_, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Query { .. });
    let conn_info = Bytes::from(vec![b' '; 1 << 20]);
    let mut subscribe = |client| {
        let (user, chan_info) = ("".into(), Bytes::new());
        let client = ClientId(client);
        let info = ClientInfo { user, client, conn_info: conn_info.clone(), chan_info };
        let kind = RequestKind::Subscribe { client, info: Some(info), recover: Recover::No };
        let number = mesh.start_request(requester, alice(), kind);
        mesh.replies.remove(&number)
    };
    let max = (QUERY_BYTES_MAX >> 20) as u128;
    // Each is a little more than a mebibyte.
    assert!((1..max).all(|client| subscribe(client).is_none()));
    assert_eq!(subscribe(max), Some(Reply::Failed(ErrorCode::TooManyRequests)));
    mesh.drop_if = |_| false;
    mesh.run(2_500);
    assert_eq!(
        mesh.replies.len() as u128,
        max - 1,
        "they are answered, and their capacity is freed"
    );
    assert!(mesh.replies.values().all(|reply| matches!(reply, Reply::Subscribed(_))));
}

#[test]
fn a_follower_delivers_before_the_owner_gets_its_ack_and_the_owner_skips_it() {
    let mut mesh = Mesh::new();
    let [_, follower, requester] = mesh.roles();
    mesh.connect(follower, 1);
    mesh.connect(requester, 2);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicated { .. });
    let number = mesh.start_request(follower, alice(), publication("1"));
    let reply = mesh.replies.get(&number);
    assert!(matches!(reply, Some(Reply::Published { copies: 2, .. })), "{reply:?}");
    assert_eq!(mesh.take_publications(), [(follower, "1".to_owned())]);
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    assert_eq!(mesh.take_publications(), [(requester, "1".to_owned())]);
    mesh.delivery_targets.clear();
    mesh.publish(requester, "2");
    assert_eq!(mesh.take_publications(), [follower, requester].map(|node| (node, "2".to_owned())));
    assert_eq!(mesh.delivery_targets, [requester]);
}

#[test]
fn a_client_that_subscribes_at_a_follower_during_an_early_delivery_misses_nothing() {
    let mut mesh = Mesh::new();
    let [_, follower, requester] = mesh.roles();
    mesh.publish(requester, "1");
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicated { .. });
    mesh.start_request(requester, alice(), publication("2"));
    let (client, recover) = (ClientId(1), Recover::No);
    let subscribe = RequestKind::Subscribe { client, info: None, recover };
    let number = mesh.start_request(follower, alice(), subscribe);
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    let position = match mesh.replies.remove(&number) {
        Some(Reply::Subscribed(Subscribed { position, .. })) => position,
        other => panic!("not subscribed: {other:?}"),
    };
    assert_eq!(position.map(|position| position.offset), Some(2));
    mesh.publish(requester, "3");
    assert_eq!(mesh.take_publications(), [(follower, "3".to_owned())]);
}

#[test]
fn later_reads_include_a_publication_that_a_follower_acknowledged_before_it_died() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicated { .. });
    let number = mesh.start_request(follower, alice(), publication("1"));
    assert!(matches!(mesh.replies.get(&number), Some(Reply::Published { .. })));
    mesh.machines.remove(&follower);
    mesh.set_view(&[owner, requester]);
    let history = HistoryQuery { limit: 10, since: None, reverse: false, bytes: u32::MAX };
    let number = mesh.start_request(requester, alice(), RequestKind::Read(Query::History(history)));
    mesh.run(100);
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    match mesh.replies.remove(&number).map(into_response) {
        Some(Ok(Response::History { publications, .. })) => assert_eq!(publications.len(), 1),
        other => panic!("no history: {other:?}"),
    }
}

#[test]
fn a_follower_that_was_stalled_leaves_delivery_to_the_owner() {
    let mut mesh = Mesh::new();
    let [_, follower, requester] = mesh.roles();
    mesh.connect(follower, 1);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicated { .. });
    mesh.now += 400;
    mesh.start_request(requester, alice(), publication("1"));
    assert_eq!(mesh.take_publications(), []);
    mesh.drop_if = |_| false;
    mesh.run(2_000);
    assert_eq!(mesh.take_publications(), [(follower, "1".to_owned())]);
    assert_eq!(mesh.delivery_targets, [follower]);
}

#[test]
fn a_refusal_is_definite_only_if_no_other_node_got_the_operation() {
    for (is_rerouted, expected) in [(false, ErrorCode::NoMemory), (true, ErrorCode::Internal)] {
        let mut mesh = Mesh::new();
        let [owner, successor, requester] = mesh.roles();
        mesh.drop_if = |frame| matches!(frame, PeerFrame::Operation(_));
        let request = mesh.start_request(requester, alice(), publication("1"));
        if is_rerouted {
            mesh.set_view_on(&[requester], &[successor, requester], &[]);
        }
        let (slot, outcome) = (alice().slot(SLOTS), Outcome::Failed(ErrorCode::NoMemory));
        let frames = vec![PeerFrame::Result { slot, number: 1, outcome }];
        mesh.inject(requester, Event::Frames { from: owner, frames });
        let reply = mesh.replies.get(&request);
        assert!(matches!(reply, Some(Reply::Failed(code)) if *code == expected), "{reply:?}");
    }
}
