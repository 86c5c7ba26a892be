//! Webhook events: the backend is notified of which users are online and which channels have subscribers.
use std::collections::BTreeSet;

use super::*;
use orbweb_protocol::backend::{EventFilter, EventKind, REDELIVERY_MS};

fn mesh() -> Mesh {
    let namespaces = Some(Arc::new(BTreeSet::from([String::new()])));
    mesh_with_webhooks(&EventFilter { users: true, namespaces, ..EventFilter::default() })
}

fn mesh_with_webhooks(filter: &EventFilter) -> Mesh {
    let mut mesh = Mesh::new();
    for machine in mesh.machines.values_mut() {
        machine.set_webhook_filter(filter.clone());
    }
    mesh
}

fn connected(client: u128) -> EventKind {
    EventKind::Connected { user: "alice".to_owned(), client: ClientId(client) }
}

fn disconnected(client: u128) -> EventKind {
    EventKind::Disconnected { user: "alice".to_owned(), client: ClientId(client) }
}

fn online() -> EventKind {
    EventKind::Online { user: "alice".to_owned() }
}

fn offline() -> EventKind {
    EventKind::Offline { user: "alice".to_owned() }
}

impl Mesh {
    /// Subscribes a user's client to a channel with presence.
    fn join_with_presence(&mut self, node: Incarnation, client: ClientId, user: &str) {
        let (conn_info, chan_info) = (Bytes::new(), Bytes::new());
        let info = Some(ClientInfo { user: user.into(), client, conn_info, chan_info });
        let options = ChannelOptions { presence: true, join_leave: true, ..Default::default() };
        let kind = RequestKind::Subscribe { client, info, recover: Recover::No };
        let id = RequestId { shard: ShardId(0), number: 0 };
        self.inject(node, Event::Request(Request { id, channel: news(), options, kind }));
        self.run(100);
    }

    /// The events dispatched to the backend since the last call.
    fn take_webhook_events(&mut self) -> Vec<EventKind> {
        let batches = std::mem::take(&mut self.webhook_batches);
        batches.into_iter().flat_map(|(_, batch)| batch.events).map(|event| event.kind).collect()
    }

    /// Acknowledges all dispatched batches, and returns their events.
    fn ack_webhooks(&mut self) -> Vec<EventKind> {
        for (node, EventBatch { slot, number, .. }) in self.webhook_batches.clone() {
            self.inject(node, Event::WebhooksAcked { slot, number });
        }
        self.run(100);
        self.take_webhook_events()
    }
}

#[test]
fn events_are_redispatched_until_the_backend_acknowledges_them() {
    let mut mesh = mesh();
    let [_, _, third] = mesh.roles();
    mesh.connect(third, 1);
    assert_eq!(mesh.take_webhook_events(), [online()]);
    mesh.run(REDELIVERY_MS - 1_000);
    assert_eq!(mesh.take_webhook_events(), []);
    mesh.run(1_500);
    assert_eq!(mesh.ack_webhooks(), [online()]);
    mesh.disconnect(third, 1);
    mesh.run(SESSIONS.offline_after_ms - 1_000);
    assert_eq!(mesh.take_webhook_events(), [], "the user may reconnect soon");
    mesh.run(1_500);
    assert_eq!(mesh.ack_webhooks(), [offline()]);
    mesh.run(2 * REDELIVERY_MS);
    assert_eq!(mesh.take_webhook_events(), []);
}

#[test]
fn the_next_owner_dispatches_unacknowledged_events() {
    let mut mesh = mesh();
    let [owner, follower, third] = mesh.roles();
    mesh.connect(third, 1);
    let dispatched = mesh.webhook_batches.clone();
    assert_eq!(mesh.take_webhook_events(), [online()]);
    mesh.kill(owner);
    assert_eq!(mesh.webhook_batches.len(), 1);
    let (sender, redispatched) = &mesh.webhook_batches[0];
    assert_eq!(
        (*sender, &redispatched.events[0].id),
        (follower, &dispatched[0].1.events[0].id),
        "the same event"
    );
    mesh.ack_webhooks();
    mesh.kill(third);
    // The user was connected to the third node.
    mesh.run(SESSIONS.offline_after_ms + 5_000);
    assert_eq!(mesh.ack_webhooks(), []);
}

#[test]
fn an_owner_waits_for_events_that_only_missing_nodes_may_store() {
    let mut mesh = mesh();
    let [.., third] = mesh.roles();
    mesh.machines.retain(|node, _| *node == third);
    mesh.copies = 1;
    mesh.set_view(&[third]);
    mesh.run(1_000);
    // The roles are those of the inbox's slot.
    let mut rooms = (0..).flat_map(|number| Channel::parse(&format!("room-{number}")));
    let room =
        rooms.find(|room| room.slot(SLOTS) == alice().slot(SLOTS)).expect("each slot has rooms");
    mesh.request_on(
        third,
        room.clone(),
        RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::No },
    );
    assert_eq!(mesh.take_webhook_events(), []);
    mesh.run(5_000);
    assert_eq!(mesh.take_webhook_events(), [EventKind::Occupied { channel: room }]);
}

#[test]
fn a_user_whose_node_died_goes_offline_after_a_delay_unless_reconnected() {
    for reconnects in [true, false] {
        let mut mesh = mesh();
        let [_, follower, third] = mesh.roles();
        mesh.connect(third, 1);
        mesh.ack_webhooks();
        mesh.kill(third);
        mesh.run(5_000);
        if reconnects {
            mesh.connect(follower, 2);
        }
        mesh.run(SESSIONS.offline_after_ms);
        assert_eq!(mesh.ack_webhooks(), if reconnects { vec![] } else { vec![offline()] });
    }
}

#[test]
fn a_channel_is_occupied_and_vacated() {
    let mut mesh = mesh();
    let [owner, _, third] = mesh.roles();
    for (node, client) in [(owner, 1), (third, 2)] {
        let client = ClientId(client);
        mesh.request_on(
            node,
            news(),
            RequestKind::Subscribe { client, info: None, recover: Recover::No },
        );
    }
    assert_eq!(mesh.ack_webhooks(), [EventKind::Occupied { channel: news() }]);
    mesh.start_request(owner, news(), RequestKind::Unsubscribe { client: ClientId(1) });
    mesh.run(SESSIONS.offline_after_ms + 1_000);
    assert_eq!(mesh.take_webhook_events(), []);
    mesh.start_request(third, news(), RequestKind::Unsubscribe { client: ClientId(2) });
    mesh.run(SESSIONS.offline_after_ms + 1_000);
    assert_eq!(mesh.ack_webhooks(), [EventKind::Vacated { channel: news() }]);
}

#[test]
fn each_user_joins_and_leaves_a_channel_once_even_if_a_node_dies() {
    let members = Some(Arc::new(BTreeSet::from([String::new()])));
    let joined = |user: &str| EventKind::Joined { channel: news(), user: user.to_owned() };
    for owner_dies in [true, false] {
        let mut mesh =
            mesh_with_webhooks(&EventFilter { members: members.clone(), ..EventFilter::default() });
        let placement =
            mesh.machines[&mesh.roles()[0]].ownership().cluster_state().placement.clone();
        let owner = placement.preferred_owner(news().slot(SLOTS)).expect("an owner");
        let others = mesh.machines.keys().copied().filter(|node| *node != owner);
        let others: Vec<Incarnation> = others.collect();
        for (node, client, user, expected) in [
            (others[0], 1, "ann", vec![joined("ann")]),
            (others[1], 2, "ann", vec![]),
            (others[0], 3, "bo", vec![joined("bo")]),
            (owner, 4, "cy", vec![joined("cy")]),
        ] {
            mesh.join_with_presence(node, ClientId(client), user);
            assert_eq!(mesh.ack_webhooks(), expected, "{user}");
        }
        mesh.kill(if owner_dies { owner } else { others[0] });
        mesh.run(SESSIONS.offline_after_ms + 7_000);
        let user = if owner_dies { "cy" } else { "bo" }.to_owned();
        assert_eq!(mesh.ack_webhooks(), [EventKind::Left { channel: news(), user }]);
    }
}

#[test]
fn each_connect_and_disconnect_is_reported_even_if_its_node_or_the_owner_dies() {
    for owner_dies in [true, false] {
        let mut mesh =
            mesh_with_webhooks(&EventFilter { connections: true, ..EventFilter::default() });
        let [owner, follower, third] = mesh.roles();
        let node = if owner_dies { owner } else { third };
        for (node, client) in [(node, 1), (node, 2), (follower, 3)] {
            mesh.connect(node, client);
            assert_eq!(mesh.ack_webhooks(), [connected(client)]);
        }
        mesh.disconnect(node, 2);
        mesh.run(100);
        assert_eq!(mesh.ack_webhooks(), [disconnected(2)]);
        mesh.kill(node);
        // A new owner first waits for a response from a node that may still be alive.
        mesh.run(6_000);
        assert_eq!(mesh.ack_webhooks(), [disconnected(1)]);
    }
}

#[test]
fn each_publication_is_reported_to_the_backend_even_if_the_owner_dies() {
    let publications = Some(Arc::new(BTreeSet::from([String::new()])));
    let mut mesh = mesh_with_webhooks(&EventFilter { publications, ..EventFilter::default() });
    let [one, ..] = mesh.roles();
    let placement = mesh.machines[&one].ownership().cluster_state().placement.clone();
    let owner = placement.preferred_owner(news().slot(SLOTS)).expect("an owner");
    for text in ["1", "2"] {
        let published = mesh.request_on(one, news(), publication(text));
        assert!(matches!(published, Reply::Published { .. }), "{published:?}");
    }
    let payloads = |events: Vec<EventKind>| -> Vec<Bytes> {
        let data = events.into_iter().filter_map(|event| match event {
            EventKind::Published { message, .. } => Some(message.data.clone()),
            _ => None,
        });
        data.collect()
    };
    let first = mesh.webhook_batches[0].1.events[0].id.clone();
    assert_eq!(payloads(mesh.take_webhook_events()).first().map(|text| &**text), Some(&b"1"[..]));
    mesh.kill(owner);
    assert_eq!(
        mesh.webhook_batches[0].1.events[0].id, first,
        "the next owner dispatches the same event"
    );
    assert_eq!(payloads(mesh.ack_webhooks()), ["1", "2"]);
    mesh.run(2 * REDELIVERY_MS);
    assert_eq!(mesh.take_webhook_events(), []);
}

#[test]
fn a_node_that_was_declared_dead_learns_of_events() {
    let mut mesh = mesh();
    let [owner, follower, third] = mesh.roles();
    // The owner still sees the others, and soon claims its slots again.
    mesh.set_view_on(&[follower, third], &[follower, third], &[]);
    mesh.connect(third, 1);
    assert!(mesh.webhook_batches.iter().all(|(sender, _)| *sender == follower));
    mesh.run(1_000);
    assert!(
        mesh.webhook_batches.iter().any(|(sender, _)| *sender == owner),
        "{:?}",
        mesh.webhook_batches
    );
}

#[test]
fn a_node_keeps_events_as_long_as_the_owner_counts_it_as_a_replica() {
    let mut mesh = mesh();
    let nodes = mesh.roles();
    let [owner, follower, third] = nodes;
    // The third node doesn't know yet that it is a replica of the slot, too.
    mesh.copies = 3;
    mesh.set_view_on(&[owner, follower], &nodes, &[]);
    mesh.connect(third, 1);
    mesh.run(REDELIVERY_MS - 1_000);
    assert_eq!(mesh.take_webhook_events(), [online()]);
    mesh.machines.retain(|node, _| *node == third);
    mesh.copies = 1;
    mesh.set_view(&[third]);
    mesh.run(6_000);
    assert_eq!(mesh.take_webhook_events(), [online()]);
}

#[test]
fn each_message_that_no_device_has_received_is_reported_with_one_id_through_a_failover() {
    // The owner dies before the messages are due, or before the backend has acknowledged the events.
    for killed_after_ms in [1_000, 7_000] {
        let mut mesh = mesh_with_webhooks(&EventFilter {
            undelivered_after_ms: Some(5_000),
            ..EventFilter::default()
        });
        let [owner, _, requester] = mesh.roles();
        let Reply::Published { position: Some(first), .. } = mesh.request(owner, publication("1"))
        else {
            panic!("not published")
        };
        mesh.publish(owner, "2");
        mesh.publish(owner, "3");
        mesh.request(requester, RequestKind::Read(Query::Received(first)));

        mesh.run(killed_after_ms);
        assert_eq!(mesh.webhook_batches.is_empty(), killed_after_ms < 5_000);
        mesh.kill(owner);
        mesh.run(6_000);
        let events = mesh.webhook_batches.iter().flat_map(|(_, batch)| &batch.events);
        let mut ids: BTreeSet<String> = events.map(|event| event.id.clone()).collect();
        mesh.webhook_batches.retain(|(node, _)| *node != owner);

        let mut reported = Vec::new();
        while let Some((node, EventBatch { slot, number, events })) = mesh.webhook_batches.pop() {
            mesh.inject(node, Event::WebhooksAcked { slot, number });
            mesh.run(2_000);
            for event in events {
                let EventKind::Undelivered { message, .. } = event.kind else {
                    panic!("{event:?}")
                };
                reported.push(message.data.clone());
                ids.insert(event.id);
            }
        }
        assert_eq!((reported, ids.len()), (vec!["2".into(), "3".into()], 2));

        let count = mesh.request(requester, RequestKind::Read(Query::Undelivered));
        assert_eq!(into_response(count), Ok(Response::Undelivered(2)));
    }
}

/// A mesh that reports messages after 5 s, and the owner of alice's inbox.
fn mesh_with_undelivered_events() -> (Mesh, Incarnation) {
    let filter = EventFilter { undelivered_after_ms: Some(5_000), ..EventFilter::default() };
    let mesh = mesh_with_webhooks(&filter);
    let [owner, ..] = mesh.roles();
    (mesh, owner)
}

impl Mesh {
    /// Sends alice messages through a node that has these options, and returns the last position.
    fn send_with(&mut self, node: Incarnation, options: ChannelOptions, count: u64) -> Position {
        for _ in 0..count {
            self.last_request_number += 1;
            let id = RequestId { shard: ShardId(0), number: self.last_request_number };
            let request = Request { id, channel: alice(), options, kind: publication("1") };
            self.inject(node, Event::Request(request));
        }
        self.run(100);
        match self.replies.remove(&self.last_request_number) {
            Some(Reply::Published { position: Some(position), .. }) => position,
            other => panic!("not published: {other:?}"),
        }
    }

    /// The offsets of the messages that are reported in the next 10 s.
    fn undelivered_offsets(&mut self) -> Vec<u64> {
        let mut offsets = Vec::new();
        for _ in 0..100 {
            self.run(100);
            for (node, EventBatch { slot, number, events }) in
                std::mem::take(&mut self.webhook_batches)
            {
                self.inject(node, Event::WebhooksAcked { slot, number });
                offsets.extend(events.into_iter().map(|event| match event.kind {
                    EventKind::Undelivered { position, message, .. } if message.data == "1" => {
                        position.offset
                    }
                    other => panic!("{other:?}"),
                }));
            }
        }
        offsets
    }
}

#[test]
fn a_full_inbox_reports_exactly_the_messages_that_were_not_received() {
    let (mut mesh, owner) = mesh_with_undelivered_events();
    let [_, _, requester] = mesh.roles();
    let last = mesh.send_with(owner, OPTIONS, 40);
    mesh.request(owner, RequestKind::Read(Query::Received(Position { offset: 15, ..last })));
    mesh.kill(owner);
    assert_eq!(mesh.undelivered_offsets(), Vec::from_iter(16..=40));

    mesh.send_with(requester, OPTIONS, 1);
    let count = mesh.request(requester, RequestKind::Read(Query::Undelivered));
    assert_eq!(into_response(count), Ok(Response::Undelivered(10)), "it has shrunk again");
}

#[test]
fn a_flooded_inbox_reports_its_oldest_messages_early() {
    let (mut mesh, owner) = mesh_with_undelivered_events();
    for _ in 0..11 {
        mesh.send_with(owner, OPTIONS, 100);
    }
    let count = mesh.request(owner, RequestKind::Read(Query::Undelivered));
    assert_eq!(into_response(count), Ok(Response::Undelivered(1_010)));
    assert_eq!(mesh.undelivered_offsets(), Vec::from_iter(1..=1_100));
}

#[test]
fn lowering_the_limits_of_an_inbox_neither_delays_nor_repeats_events() {
    let (mut mesh, owner) = mesh_with_undelivered_events();
    mesh.send_with(owner, ChannelOptions { history_ttl_ms: 3_600_000, ..OPTIONS }, 5);
    mesh.send_with(owner, ChannelOptions { history_size: 2, ..OPTIONS }, 1);
    assert_eq!(mesh.undelivered_offsets(), Vec::from_iter(1..=6));

    mesh.idle(300_000);
    assert_eq!(mesh.undelivered_offsets(), [0; 0]);
}
