//! The positions in a user's record, and where they start a subscription.
use super::*;
use orbweb_protocol::peer::Replay;
use orbweb_protocol::user::{ATTRIBUTES_MAX, CLIENT_ATTRIBUTES_MAX, PositionField};
use orbweb_users::record::FIELDS_MAX;

/// Subscribes to alice's inbox, and unsubscribes again.
fn visit(mesh: &mut Mesh, node: Incarnation, recover: Recover) -> Subscribed {
    let reply =
        mesh.request(node, RequestKind::Subscribe { client: ClientId(1), info: None, recover });
    mesh.disconnect(node, 1);
    let Reply::Subscribed(subscribed) = reply else { panic!("not subscribed: {reply:?}") };
    subscribed
}

/// The offset after which a new page gets the inbox, if it gets anything.
fn unread_after(mesh: &mut Mesh, node: Incarnation) -> Option<u64> {
    visit(mesh, node, Recover::Unread(None)).replay.map(|replay| replay.after)
}

/// Publishes to alice's inbox, and returns the last position.
fn publish(mesh: &mut Mesh, node: Incarnation, count: usize) -> Position {
    for _ in 0..count {
        mesh.start_request(node, alice(), publication("0"));
    }
    mesh.run(100);
    visit(mesh, node, Recover::No).position.expect("an inbox has a stream")
}

fn confirm(mesh: &mut Mesh, node: Incarnation, position: Position) {
    let reply = mesh.request(node, RequestKind::Read(Query::Received(position)));
    assert!(!matches!(reply, Reply::Failed(_)), "{reply:?}");
}

fn change(mesh: &mut Mesh, node: Incarnation, change: UserChange) -> Reply {
    mesh.request(node, RequestKind::Operation(OperationBody::User(change)))
}

#[test]
fn the_position_in_an_inbox_only_advances_and_survives_its_owner() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    let last = publish(&mut mesh, owner, 3);
    assert_eq!(unread_after(&mut mesh, requester), Some(0));
    for offset in [2, 1] {
        confirm(&mut mesh, requester, Position { offset, ..last });
    }
    mesh.kill(owner);
    assert_eq!(unread_after(&mut mesh, requester), Some(2));
    assert!(visit(&mut mesh, follower, Recover::Unread(Some(last))).recovered);
    assert_eq!(
        unread_after(&mut mesh, requester),
        None,
        "a reconnect confirms the client's position"
    );
    assert_eq!(mesh.attributes(requester), []);
}

#[test]
fn confirmed_messages_stay_confirmed_after_the_session_has_expired() {
    let mut mesh =
        Mesh::with_settings(SETTINGS, ChannelOptions { history_ttl_ms: 600_000, ..OPTIONS });
    let [owner, _, requester] = mesh.roles();
    let last = publish(&mut mesh, owner, 2);
    confirm(&mut mesh, requester, Position { offset: 1, ..last });
    mesh.idle(500_000);
    assert_eq!(unread_after(&mut mesh, requester), Some(1));
    mesh.idle(2_000_000);
    let data = mesh.machines[&owner].ownership().slot_data(alice().slot(SLOTS));
    assert!(data.is_none_or(|data| data.user(&alice()).is_none()), "the record expires");
}

#[test]
fn a_client_whose_position_is_too_old_gets_what_is_left() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    let first = publish(&mut mesh, owner, 1);
    publish(&mut mesh, owner, 14);
    for recover in [Recover::Unread(Some(first)), Recover::Since(first)] {
        let Subscribed { recovered, replay, .. } = visit(&mut mesh, requester, recover);
        assert_eq!((recovered, replay), (false, Some(Replay { after: 5, is_complete: false })));
    }
    assert_eq!(visit(&mut mesh, requester, Recover::From(first)).replay, None);
}

#[test]
fn more_than_one_response_holds_is_left_to_a_replay() {
    let mut mesh = Mesh::with_settings(SETTINGS, ChannelOptions { history_size: 1_000, ..OPTIONS });
    let [owner, _, requester] = mesh.roles();
    let first = publish(&mut mesh, owner, 1);
    publish(&mut mesh, owner, 301);
    let replay = visit(&mut mesh, requester, Recover::From(first)).replay;
    assert_eq!(replay, Some(Replay { after: 1, is_complete: true }));
}

#[test]
fn the_last_publication_is_returned() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    assert_eq!(visit(&mut mesh, requester, Recover::Last).publications, []);
    publish(&mut mesh, owner, 3);
    let last = visit(&mut mesh, requester, Recover::Last).publications;
    assert_eq!(last.iter().map(|it| it.offset).collect::<Vec<_>>(), [3]);
}

#[test]
fn the_start_of_a_subscription_stays_until_it_ends() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    let first = publish(&mut mesh, owner, 1);
    let second = Position { offset: 2, ..first };
    let subscribe = |mesh: &mut Mesh, position| {
        change(mesh, requester, PositionField::start_of(&news()).set(position, 60_000));
        change(mesh, requester, UserChange::Subscribe(news()));
        visit(mesh, follower, Recover::No).user.start(&news())
    };
    assert_eq!(subscribe(&mut mesh, first), Some(first));
    mesh.kill(owner);
    mesh.idle(60_000);
    assert_eq!(subscribe(&mut mesh, second), Some(first));
    change(&mut mesh, requester, UserChange::Unsubscribe(news()));
    assert_eq!(subscribe(&mut mesh, second), Some(second));
}

#[test]
fn a_changed_attribute_reaches_other_nodes_even_if_its_notification_is_lost() {
    let sessions = SessionSettings { pushes_attributes: true, ..SESSIONS };
    let mut mesh = Mesh::with_settings(Settings { sessions, ..SETTINGS }, OPTIONS);
    let [_, follower, requester] = mesh.roles();
    mesh.connect(requester, 1);
    let pushed = |mesh: &Mesh| {
        mesh.attribute_updates.last().map(|(node, all)| (*node, all[0].value.clone()))
    };
    mesh.set_attribute(follower, "theme", "1");
    assert_eq!(pushed(&mesh), Some((requester, "1".into())));
    mesh.drop_if = |frame| matches!(frame, PeerFrame::UserChanged { .. });
    mesh.set_attribute(follower, "theme", "2");
    mesh.run(6_000);
    assert_eq!(pushed(&mesh), Some((requester, "2".into())));
}

#[test]
fn a_client_leaves_room_for_the_backend() {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    let set = |key: String| UserChange::Set { key: key.into(), value: "1".into() };
    let drafts = (0..ATTRIBUTES_MAX).map(|n| set(format!("draft{n}")));
    let deletions = (0..FIELDS_MAX).map(|n| UserChange::Delete { key: n.to_string().into() });
    for change in drafts.chain(deletions) {
        mesh.start_request(
            owner,
            alice(),
            RequestKind::Operation(OperationBody::ClientAttribute(change)),
        );
    }
    assert_eq!(mesh.attributes(owner).len(), CLIENT_ATTRIBUTES_MAX);

    let own = (CLIENT_ATTRIBUTES_MAX..ATTRIBUTES_MAX).map(|n| set(format!("plan{n}")));
    for own in own.chain([TokenRevocation::IssuedBefore(5).into_change(60_000)]) {
        assert_eq!(change(&mut mesh, owner, own), Reply::Changed { copies: 2 });
    }
}
