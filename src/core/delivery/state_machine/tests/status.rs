//! The online status of users: the owner stores it in the user's record, and notifies the clients that watch it.
use super::*;

fn offline_for_ms(status: Status) -> u64 {
    match status {
        Status::Offline(ago_ms) => ago_ms,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_user_is_online_from_the_first_connection_until_a_grace_period_after_the_last() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    assert_eq!(mesh.watch_status(follower, 9), Status::Unknown);
    mesh.connect(requester, 1);
    mesh.connect(owner, 2);
    assert_eq!(mesh.take_status_changes(), [(follower, true)]);
    assert_eq!(mesh.watch_status(requester, 8), Status::Online);
    mesh.disconnect(requester, 1);
    mesh.run(20_000);
    assert_eq!(mesh.take_status_changes(), [], "one connection is left");
    let left_at = mesh.now;
    mesh.disconnect(owner, 2);
    mesh.run(9_900);
    assert_eq!(mesh.take_status_changes(), []);
    mesh.run(200);
    let mut received = mesh.take_status_changes();
    received.sort();
    let mut both = [(follower, false), (requester, false)];
    both.sort();
    assert_eq!(received, both);
    mesh.run(5_000);
    let offline_ms = offline_for_ms(mesh.status(requester));
    let elapsed = mesh.now - left_at;
    assert!((elapsed - 200..=elapsed).contains(&offline_ms), "{offline_ms} of {elapsed}");
}

#[test]
fn a_user_who_reconnects_within_the_grace_period_stays_online() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.watch_status(owner, 9);
    for client in 2..6 {
        mesh.disconnect(requester, client - 1);
        mesh.run(8_000);
        mesh.connect(requester, client);
        mesh.run(4_000);
    }
    mesh.disconnect(requester, 5);
    mesh.connect(follower, 6);
    mesh.run(30_000);
    assert_eq!((mesh.take_status_changes(), mesh.status(owner)), (vec![], Status::Online));
}

#[test]
fn a_subscribe_waiting_for_a_commit_when_its_requester_dies_brings_no_user_online() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let change = UserChange::Set { key: "a".into(), value: Bytes::from_static(b"1") };
    mesh.start_request(requester, alice(), RequestKind::Operation(OperationBody::User(change)));
    let subscribe =
        RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::No };
    mesh.start_request(requester, alice(), subscribe);
    mesh.machines.remove(&requester);
    mesh.set_view(&[owner, follower]);
    mesh.drop_if = |_| false;
    mesh.run(500);
    assert_eq!(
        mesh.attributes(follower),
        single_attribute("a", "1"),
        "the accepted change is committed"
    );
    assert_eq!(mesh.status(follower), Status::Unknown);
}

#[test]
fn users_of_a_dead_requester_go_offline_only_if_they_do_not_reconnect() {
    for reconnects in [true, false] {
        let mut mesh = Mesh::new();
        let [_, follower, requester] = mesh.roles();
        mesh.connect(requester, 1);
        assert_eq!(mesh.watch_status(follower, 9), Status::Online);
        mesh.kill(requester);
        mesh.run(3_000);
        if reconnects {
            mesh.connect(follower, 2);
        }
        mesh.run(20_000);
        let expected = if reconnects { vec![] } else { vec![(follower, false)] };
        assert_eq!(mesh.take_status_changes(), expected, "reconnects: {reconnects}");
    }
}

#[test]
fn the_next_owner_continues_tracking_the_status() {
    for reconnects in [true, false] {
        let mut mesh = Mesh::new();
        let [owner, follower, requester] = mesh.roles();
        // The owner and the connection fail together: the user was connected to the owner itself.
        mesh.connect(owner, 1);
        assert_eq!(mesh.watch_status(requester, 9), Status::Online);
        mesh.kill(owner);
        if reconnects {
            mesh.connect(follower, 2);
        }
        mesh.run(9_000);
        assert_eq!(mesh.take_status_changes(), [], "reconnects: {reconnects}");
        mesh.run(3_000);
        let expected = if reconnects { vec![] } else { vec![(requester, false)] };
        assert_eq!(mesh.take_status_changes(), expected, "reconnects: {reconnects}");
    }
}

#[test]
fn users_of_a_live_requester_stay_online_when_their_owner_dies() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.watch_status(follower, 9);
    mesh.kill(owner);
    mesh.run(30_000);
    assert_eq!((mesh.take_status_changes(), mesh.status(requester)), (vec![], Status::Online));
    mesh.disconnect(requester, 1);
    mesh.run(11_000);
    assert_eq!(mesh.take_status_changes(), [(follower, false)]);
}

#[test]
fn a_watcher_whose_notification_was_lost_is_updated_by_anti_entropy() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.watch_status(follower, 9);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::UserChanged { .. });
    mesh.connect(requester, 1);
    assert_eq!(mesh.take_status_changes(), []);
    mesh.run(6_000);
    assert_eq!(
        (mesh.take_status_changes(), mesh.status(owner)),
        (vec![(follower, true)], Status::Online)
    );
}

#[test]
fn a_record_expires_with_the_session_and_not_before() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.set_attribute(owner, "k", "1");
    mesh.request(owner, RequestKind::Operation(OperationBody::User(UserChange::Subscribe(news()))));
    mesh.idle(300_000);
    mesh.disconnect(requester, 1);
    mesh.idle(110_000);
    assert_eq!(mesh.attributes(follower), single_attribute("k", "1"));
    assert_eq!(mesh.connect(requester, 2), [news()]);
    mesh.run(20_000);
    mesh.disconnect(requester, 2);
    mesh.idle(130_000);
    assert_eq!((mesh.attributes(follower), mesh.connect(requester, 3)), (vec![], vec![]));
}

#[test]
fn the_record_of_a_user_who_never_connected_expires_too() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.set_attribute(owner, "k", "1");
    mesh.idle(100_000);
    assert_eq!(mesh.attributes(requester), single_attribute("k", "1"));
    mesh.run(40_000);
    assert_eq!(mesh.attributes(requester), []);
}
