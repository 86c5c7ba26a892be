//! Idempotency keys of publications that aren't kept: the owner remembers the key, and nothing else.
use super::heeding::{room, subscribe};
use super::*;

impl Mesh {
    fn publish_keyed(&mut self, node: Incarnation, data: &'static str, key: &str) -> u64 {
        let message = Arc::new(Message { data: data.into(), ..Message::default() });
        let key = Some(key.into());
        self.begin_plain(node, room(), Ask::Operation(Body::Publish { message, key }))
    }

    /// The owner of the room, its follower, and a node with a subscriber.
    fn with_room(copies: u8) -> (Self, [Incarnation; 3]) {
        let mut mesh = Self::with_copies(copies);
        mesh.see(&[1, 2, 3].map(Incarnation));
        let placement = mesh.cores[&Incarnation(1)].ownership().outlook().placement.clone();
        let roles: Vec<_> = placement.preference(room().slot(SLOTS)).collect();
        let roles: [Incarnation; 3] = roles.try_into().expect("three nodes");
        mesh.begin_plain(roles[2], room(), subscribe(7));
        mesh.run(100);
        (mesh, roles)
    }

    #[track_caller]
    fn answered(&mut self, number: u64) {
        let reply = self.replies.remove(&number);
        assert!(matches!(reply, Some(Reply::Published { copies: 2.., .. })), "{reply:?}");
    }
}

/// A publication of which a channel with history keeps only the key.
fn show(data: &'static str, key: &str) -> Ask {
    let message = Arc::new(Message { data: data.into(), ..Message::default() });
    Ask::Operation(Body::Show { message, key: key.into() })
}

#[test]
fn a_publication_comes_once_for_its_key_also_after_the_death_of_the_owner() {
    for copies in [2, 3] {
        let (mut mesh, [owner, follower, third]) = Mesh::with_room(copies);
        for _ in 0..2 {
            let published = mesh.publish_keyed(follower, "1", "k");
            mesh.answered(published);
        }
        assert_eq!(mesh.publications(), [(third, "1".to_owned())]);
        mesh.copies = 2;
        mesh.kill(owner);
        mesh.run(1_000);
        let again = mesh.publish_keyed(third, "1", "k");
        mesh.run(200);
        mesh.answered(again);
        assert_eq!(mesh.publications(), []);
        let other = mesh.publish_keyed(third, "2", "l");
        mesh.run(200);
        mesh.answered(other);
        assert_eq!(mesh.publications(), [(third, "2".to_owned())]);

        let holding = mesh.cores[&follower].ownership().holding(room().slot(SLOTS));
        let stream = holding.and_then(|holding| holding.stream(&room())).expect("a stream");
        assert!(stream.is_empty(), "only the keys are kept");
    }
}

#[test]
fn a_new_follower_gets_earlier_keys_though_a_later_one_came_before_its_copy() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.ask(owner, show("1", "earlier"));
    mesh.lost = |frame| matches!(frame, PeerFrame::Follow { .. });
    mesh.kill(follower);
    mesh.ask(owner, show("2", "later"));
    mesh.lost = |_| false;
    mesh.run(3_000);
    let holding = mesh.cores[&third].ownership().holding(alice().slot(SLOTS)).expect("a copy");
    for key in ["earlier", "later"] {
        let known = holding.operation_of_key(&alice(), &key.into(), Millis(mesh.now));
        assert!(known.is_some(), "{key}");
    }
}

#[test]
fn a_history_can_keep_only_the_key() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.attach(third, 7);
    let shown = Reply::Published { position: None, copies: 2 };
    // The second comes while the first waits for its copy.
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let both = [owner, third].map(|node| mesh.begin(node, alice(), show("1", "k")));
    assert_eq!(mesh.publications(), []);
    mesh.lost = |_| false;
    mesh.run(1_000);
    assert_eq!(mesh.publications(), [(third, "1".to_owned())]);
    for number in both {
        assert_eq!(mesh.replies.remove(&number), Some(shown.clone()));
    }
    // Publications that are kept have the same keys.
    let keyed = |data: &'static str, key: &str| {
        let message = Arc::new(Message { data: data.into(), ..Message::default() });
        Ask::Operation(Body::Publish { message, key: Some(key.into()) })
    };
    assert_eq!(mesh.ask(follower, keyed("1", "k")), shown);
    mesh.ask(follower, keyed("2", "l"));
    mesh.ask(follower, show("2", "l"));
    assert_eq!(mesh.publications(), [(third, "2".to_owned())]);
    mesh.kill(owner);
    for (key, comes) in [("k", false), ("l", false), ("m", true)] {
        assert!(matches!(mesh.ask(follower, show("3", key)), Reply::Published { .. }));
        assert_eq!(!mesh.publications().is_empty(), comes, "{key}");
    }
    assert_eq!(mesh.history(follower), Ok(1));
}

#[test]
fn a_publication_of_which_only_the_key_is_kept_is_shown_though_its_slot_moves() {
    let mut mesh = Mesh::new();
    let all @ [first, second, third] = mesh.roles();
    mesh.attach(third, 7);
    mesh.show(&all, &[second, third], &[first]);
    mesh.run(1_000);
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicated { .. });
    let number = mesh.begin(third, alice(), show("1", "k"));
    assert_eq!((mesh.publications(), mesh.replies.remove(&number)), (vec![], None));
    mesh.lost = |_| false;
    mesh.see(&all);
    mesh.run(1_000);
    assert!(matches!(mesh.replies.remove(&number), Some(Reply::Published { .. })));
    assert_eq!(mesh.publications(), [(third, "1".to_owned())]);
}

#[test]
fn a_repeated_key_holds_up_no_other_publication() {
    let (mut mesh, [owner, follower, third]) = Mesh::with_room(2);
    let first = mesh.publish_keyed(follower, "1", "k");
    mesh.run(100);
    mesh.answered(first);
    mesh.publications();
    // The next follower gets no whole copy, so nobody knows how many nodes hold the first publication.
    mesh.lost = |frame| matches!(frame, PeerFrame::Pulled { .. });
    mesh.kill(owner);
    mesh.publish_keyed(third, "1", "k");
    let other = mesh.publish_keyed(third, "2", "l");
    mesh.run(500);
    mesh.answered(other);
    assert_eq!(mesh.publications(), [(third, "2".to_owned())]);
}

#[test]
fn a_follower_shows_nothing_before_what_the_owner_must_show() {
    for only_key in [false, true] {
        let mut mesh = Mesh::new();
        let [owner, follower, _] = mesh.roles();
        mesh.attach(follower, 7);
        // The follower shows the first at once, and the owner doesn't hear of it.
        mesh.lost = |frame| matches!(frame, PeerFrame::Replicated { .. });
        mesh.begin(owner, alice(), publication("1"));
        let message = Arc::new(Message { data: "2".into(), ..Message::default() });
        let second = if only_key { show("2", "k") } else { Ask::Fanout(message) };
        mesh.begin(owner, alice(), second);
        mesh.begin(owner, alice(), publication("3"));
        mesh.lost = |_| false;
        mesh.run(1_000);
        let shown = ["1", "2", "3"].map(|data| (follower, data.to_owned()));
        assert_eq!(mesh.publications(), shown, "only the key is kept: {only_key}");
    }
}

#[test]
fn a_publication_that_is_not_kept_comes_behind_those_that_are() {
    let mut mesh = Mesh::new();
    let [owner, _, third] = mesh.roles();
    mesh.attach(third, 7);
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    mesh.begin(owner, alice(), publication("1"));
    let message = Arc::new(Message { data: "2".into(), ..Message::default() });
    mesh.begin(owner, alice(), Ask::Fanout(message));
    assert_eq!(mesh.publications(), []);
    mesh.lost = |_| false;
    mesh.run(1_000);
    assert_eq!(mesh.publications(), ["1", "2"].map(|data| (third, data.to_owned())));
}

#[test]
fn a_node_that_knows_no_history_takes_none_away() {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    mesh.publish(owner, "1");
    let message = Arc::new(Message { data: "2".into(), ..Message::default() });
    let key = Some("k".into());
    mesh.begin_plain(owner, alice(), Ask::Operation(Body::Publish { message, key }));
    mesh.run(100);
    assert_eq!(mesh.history(owner), Ok(2));
}
