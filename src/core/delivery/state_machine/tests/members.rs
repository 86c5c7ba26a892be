//! The member list that follows from join and leave events converges to the owner's presence.
use super::*;
use orbweb_protocol::message::PRESENCE_CLIENTS_MAX;

const ROOM: ChannelOptions = ChannelOptions { presence: true, join_leave: true, ..OPTIONS };
/// One round of anti-entropy, and a margin.
const REPAIR_MS: u64 = 6_000;

/// A cluster with a watcher, client 1, on the third node.
fn room() -> Mesh {
    let mut mesh = Mesh::with_settings(SETTINGS, ROOM);
    let [.., watcher] = mesh.roles();
    join(&mut mesh, watcher, 1, "");
    mesh.run(REPAIR_MS);
    mesh.member_events.clear();
    mesh
}

fn join(mesh: &mut Mesh, node: Incarnation, client: u128, info: &'static str) {
    let client = ClientId(client);
    let info =
        ClientInfo { user: "ann".into(), client, conn_info: info.into(), chan_info: Bytes::new() };
    mesh.start_request(
        node,
        alice(),
        RequestKind::Subscribe { client, info: Some(info), recover: Recover::No },
    );
}

/// The events that a node has delivered since the last call.
fn take_events(mesh: &mut Mesh, node: Incarnation) -> Vec<(u128, bool)> {
    let events = std::mem::take(&mut mesh.member_events).into_iter();
    events.filter(|event| event.0 == node).map(|(_, client, joined)| (client.0, joined)).collect()
}

#[test]
fn only_the_members_that_die_with_the_owner_leave() {
    let mut mesh = room();
    let [owner, follower, watcher] = mesh.roles();
    join(&mut mesh, owner, 2, "");
    join(&mut mesh, follower, 3, "");
    assert_eq!(take_events(&mut mesh, watcher), [(2, true), (3, true)]);
    mesh.kill(owner);
    assert_eq!(take_events(&mut mesh, watcher), [(2, false)]);
    mesh.run(60_000);
    assert_eq!(take_events(&mut mesh, watcher), []);
}

#[test]
fn lost_events_are_repaired_although_the_count_stays_the_same() {
    let mut mesh = room();
    let [owner, follower, watcher] = mesh.roles();
    join(&mut mesh, owner, 2, "");
    join(&mut mesh, follower, 3, "1");
    mesh.member_events.clear();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Presence { .. });
    mesh.disconnect(owner, 2);
    join(&mut mesh, follower, 3, "2");
    join(&mut mesh, follower, 4, "");
    mesh.run(REPAIR_MS);
    assert_eq!(take_events(&mut mesh, watcher), [(2, false), (3, false), (3, true), (4, true)]);
}

#[test]
fn a_list_that_is_right_is_not_read_again() {
    let mut mesh = room();
    let [owner, ..] = mesh.roles();
    join(&mut mesh, owner, 2, "");
    mesh.run(REPAIR_MS);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Query { .. });
    mesh.run(60_000);
    assert_eq!(mesh.dropped.len(), 0);
}

#[test]
fn a_room_of_a_hundred_thousand_converges_in_bounded_steps() {
    let mut mesh = room();
    let [owner, follower, watcher] = mesh.roles();
    for client in 2..=100_000 {
        join(&mut mesh, if client % 2 == 0 { owner } else { follower }, client, "");
    }
    mesh.replies.clear();
    mesh.run(REPAIR_MS);
    let mut members: BTreeSet<u128> =
        take_events(&mut mesh, watcher).iter().map(|it| it.0).chain([1]).collect();
    assert_eq!(members.len(), PRESENCE_CLIENTS_MAX);
    mesh.machines.remove(&owner);
    mesh.set_view(&[follower, watcher]);
    for _ in 0..2 * REPAIR_MS / 20 {
        mesh.run(20);
        let events = take_events(&mut mesh, watcher);
        assert!(events.len() <= 1_000, "{} events at once", events.len());
        for (client, joined) in events {
            assert!(if joined { members.insert(client) } else { members.remove(&client) });
        }
    }
    let presence = into_response(mesh.request(follower, RequestKind::Read(Query::Presence)));
    let Ok(Response::Presence(present)) = presence else { panic!("no presence: {presence:?}") };
    assert!(
        members.into_iter().eq(present.iter().map(|info| info.client.0).collect::<BTreeSet<_>>())
    );
}
