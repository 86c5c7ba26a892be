//! Idempotency keys of publications that aren't stored: the owner remembers only the key.
use super::await_applied::{room, subscribe};
use super::*;

impl Mesh {
    fn publish_idempotent(&mut self, node: Incarnation, data: &'static str, key: &str) -> u64 {
        let message = Arc::new(Message { data: data.into(), ..Message::default() });
        let key = Some(key.into());
        self.start_ephemeral_request(
            node,
            room(),
            RequestKind::Operation(OperationBody::Publish { message, key }),
        )
    }

    /// The owner of the room, its follower, and a node with a subscriber.
    fn with_room(copies: u8) -> (Self, [Incarnation; 3]) {
        let mut mesh = Self::with_copies(copies);
        mesh.set_view(&[1, 2, 3].map(Incarnation));
        let placement =
            mesh.machines[&Incarnation(1)].ownership().cluster_state().placement.clone();
        let roles: Vec<_> = placement.preference_list(room().slot(SLOTS)).collect();
        let roles: [Incarnation; 3] = roles.try_into().expect("three nodes");
        mesh.start_ephemeral_request(roles[2], room(), subscribe(7));
        mesh.run(100);
        (mesh, roles)
    }

    #[track_caller]
    fn assert_published(&mut self, number: u64) {
        let reply = self.replies.remove(&number);
        assert!(matches!(reply, Some(Reply::Published { .. })), "{reply:?}");
    }
}

/// A publication of which a channel with history stores only the key.
fn key_only_publication(data: &'static str, key: &str) -> RequestKind {
    let message = Arc::new(Message { data: data.into(), ..Message::default() });
    RequestKind::Operation(OperationBody::PublishTransient { message, key: key.into() })
}

#[test]
fn a_publication_is_delivered_once_per_key_even_after_the_owner_dies() {
    for copies in [2, 3] {
        let (mut mesh, [owner, follower, third]) = Mesh::with_room(copies);
        for _ in 0..2 {
            let published = mesh.publish_idempotent(follower, "1", "k");
            mesh.assert_published(published);
        }
        assert_eq!(mesh.take_publications(), [(third, "1".to_owned())]);
        mesh.copies = 2;
        mesh.kill(owner);
        mesh.run(1_000);
        let retry = mesh.publish_idempotent(third, "1", "k");
        mesh.run(200);
        mesh.assert_published(retry);
        assert_eq!(mesh.take_publications(), []);
        let other = mesh.publish_idempotent(third, "2", "l");
        mesh.run(200);
        mesh.assert_published(other);
        assert_eq!(mesh.take_publications(), [(third, "2".to_owned())]);

        let slot_data = mesh.machines[&follower].ownership().slot_data(room().slot(SLOTS));
        assert!(slot_data.expect("the keys").stream(&room()).is_none(), "only the keys are stored");
    }
}

#[test]
fn a_publication_is_neither_delivered_nor_acknowledged_before_its_key_is_replicated() {
    let (mut mesh, [owner, _, third]) = Mesh::with_room(2);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let both = [owner, third].map(|node| mesh.publish_idempotent(node, "1", "k"));
    assert_eq!(mesh.take_publications(), []);
    assert!(!both.iter().any(|number| mesh.replies.contains_key(number)));

    mesh.deliver_dropped();
    for number in both {
        mesh.assert_published(number);
    }
    assert_eq!(mesh.take_publications(), [(third, "1".to_owned())]);
}

#[test]
fn a_publication_whose_key_outlives_its_owner_arrives_also_after_a_timeout() {
    let (mut mesh, [owner, follower, third]) = Mesh::with_room(2);
    mesh.lose_if = Box::new(move |sent| {
        sent.to == owner && matches!(sent.frame, PeerFrame::Replicated { .. })
    });
    let first = mesh.publish_idempotent(follower, "1", "k");
    mesh.run(OPERATION_TIMEOUT_MS);
    assert_eq!(mesh.replies.remove(&first), Some(Reply::Failed(ErrorCode::Internal)));

    mesh.kill(owner);
    let retry = mesh.publish_idempotent(third, "1", "k");
    mesh.run(1_000);
    mesh.assert_published(retry);
    assert_eq!(mesh.take_publications(), [(third, "1".to_owned())]);
}

#[test]
fn a_retry_arrives_once_whenever_the_node_that_published_and_owned_the_first_has_died() {
    for was_relayed in [false, true] {
        let (mut mesh, [owner, follower, third]) = Mesh::with_room(2);
        mesh.lose_if = Box::new(move |sent| {
            !was_relayed && sent.to == owner && matches!(sent.frame, PeerFrame::Replicated { .. })
        });
        mesh.publish_idempotent(owner, "1", "k");
        mesh.kill(owner);
        mesh.run(1_000);
        assert_eq!(mesh.delivered.len(), usize::from(was_relayed));

        // This subscriber may have come from the dead node.
        mesh.start_ephemeral_request(follower, room(), subscribe(8));
        for node in [follower, third] {
            let retry = mesh.publish_idempotent(node, "1", "k");
            mesh.run(1_000);
            mesh.assert_published(retry);
        }
        assert_eq!(mesh.take_publications(), [(third, "1".to_owned())], "{was_relayed}");
    }
}

#[test]
fn a_new_follower_gets_earlier_keys_even_if_a_later_one_precedes_its_snapshot() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.request(owner, key_only_publication("1", "earlier"));
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Follow { .. });
    mesh.kill(follower);
    mesh.request(owner, key_only_publication("2", "later"));
    mesh.drop_if = |_| false;
    mesh.run(3_000);
    let slot_data =
        mesh.machines[&third].ownership().slot_data(alice().slot(SLOTS)).expect("a replica");
    for key in ["earlier", "later"] {
        let known = slot_data.operation_of_key(&alice(), &key.into(), Millis(mesh.now));
        assert!(known.is_some(), "{key}");
    }
}

#[test]
fn a_channel_with_history_can_store_only_the_key() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.connect(third, 7);
    let expected = Reply::Published { position: None, copies: 2 };
    // The second arrives while the first is being replicated.
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let both = [owner, third]
        .map(|node| mesh.start_request(node, alice(), key_only_publication("1", "k")));
    assert_eq!(mesh.take_publications(), []);
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    assert_eq!(mesh.take_publications(), [(third, "1".to_owned())]);
    for number in both {
        assert_eq!(mesh.replies.remove(&number), Some(expected.clone()));
    }
    // Stored publications share the same keys.
    let idempotent = |data: &'static str, key: &str| {
        let message = Arc::new(Message { data: data.into(), ..Message::default() });
        RequestKind::Operation(OperationBody::Publish { message, key: Some(key.into()) })
    };
    assert_eq!(mesh.request(follower, idempotent("1", "k")), expected);
    mesh.request(follower, idempotent("2", "l"));
    mesh.request(follower, key_only_publication("2", "l"));
    assert_eq!(mesh.take_publications(), [(third, "2".to_owned())]);
    mesh.kill(owner);
    for (key, is_delivered) in [("k", false), ("l", false), ("m", true)] {
        assert!(matches!(
            mesh.request(follower, key_only_publication("3", key)),
            Reply::Published { .. }
        ));
        assert_eq!(!mesh.take_publications().is_empty(), is_delivered, "{key}");
    }
    assert_eq!(mesh.history_len(follower), Ok(1));
}

#[test]
fn a_key_only_publication_is_delivered_even_if_its_slot_moves() {
    let mut mesh = Mesh::new();
    let all @ [first, second, third] = mesh.roles();
    mesh.connect(third, 7);
    mesh.set_view_on(&all, &[second, third], &[first]);
    mesh.run(1_000);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicated { .. });
    let number = mesh.start_request(third, alice(), key_only_publication("1", "k"));
    assert_eq!((mesh.take_publications(), mesh.replies.remove(&number)), (vec![], None));
    mesh.drop_if = |_| false;
    mesh.set_view(&all);
    mesh.run(1_000);
    assert!(matches!(mesh.replies.remove(&number), Some(Reply::Published { .. })));
    assert_eq!(mesh.take_publications(), [(third, "1".to_owned())]);
}

#[test]
fn a_duplicate_key_blocks_no_other_publication() {
    let (mut mesh, [owner, follower, third]) = Mesh::with_room(2);
    let first = mesh.publish_idempotent(follower, "1", "k");
    mesh.run(100);
    mesh.assert_published(first);
    mesh.take_publications();
    // The next follower gets no complete snapshot, so the number of replicas of the first publication is unknown.
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Pulled { .. });
    mesh.kill(owner);
    mesh.publish_idempotent(third, "1", "k");
    let other = mesh.publish_idempotent(third, "2", "l");
    mesh.run(500);
    mesh.assert_published(other);
    assert_eq!(mesh.take_publications(), [(third, "2".to_owned())]);
}

#[test]
fn a_follower_does_not_overtake_publications_that_the_owner_must_deliver() {
    for key_only in [false, true] {
        let mut mesh = Mesh::new();
        let [owner, follower, _] = mesh.roles();
        mesh.connect(follower, 7);
        // The follower delivers the first immediately, and its acknowledgement to the owner is lost.
        mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicated { .. });
        mesh.start_request(owner, alice(), publication("1"));
        let message = Arc::new(Message { data: "2".into(), ..Message::default() });
        let second =
            if key_only { key_only_publication("2", "k") } else { RequestKind::Fanout(message) };
        mesh.start_request(owner, alice(), second);
        mesh.start_request(owner, alice(), publication("3"));
        mesh.drop_if = |_| false;
        mesh.run(1_000);
        let expected = ["1", "2", "3"].map(|data| (follower, data.to_owned()));
        assert_eq!(mesh.take_publications(), expected, "key only: {key_only}");
    }
}

#[test]
fn an_ephemeral_publication_is_delivered_after_earlier_stored_ones() {
    let mut mesh = Mesh::new();
    let [owner, _, third] = mesh.roles();
    mesh.connect(third, 7);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    mesh.start_request(owner, alice(), publication("1"));
    let message = Arc::new(Message { data: "2".into(), ..Message::default() });
    mesh.start_request(owner, alice(), RequestKind::Fanout(message));
    assert_eq!(mesh.take_publications(), []);
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    assert_eq!(mesh.take_publications(), ["1", "2"].map(|data| (third, data.to_owned())));
}

#[test]
fn a_node_configured_without_history_does_not_truncate_it() {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    mesh.publish(owner, "1");
    let message = Arc::new(Message { data: "2".into(), ..Message::default() });
    let key = Some("k".into());
    mesh.start_ephemeral_request(
        owner,
        alice(),
        RequestKind::Operation(OperationBody::Publish { message, key }),
    );
    mesh.run(100);
    assert_eq!(mesh.history_len(owner), Ok(1));
}
