//! Users' records and positions in streams, when their holders are away for longer than every timer.
use super::replicas::{five_without_values, go_on_without, heal};
use super::*;

const HOUR_MS: u64 = 3_600_000;

/// Five nodes with the default `partition`. The last one has a connection of alice, who has two attributes.
fn with_attributes() -> (Mesh, [Incarnation; 5]) {
    let (mut mesh, nodes) = five_without_values();
    mesh.stable = None;
    mesh.see(&nodes);
    mesh.attach(nodes[4], 1);
    mesh.set(nodes[4], "role", "admin");
    mesh.set(nodes[4], "theme", "dark");
    (mesh, nodes)
}

/// Deletes an attribute, and lets the nodes that aren't cut off run for an hour. The others are paused.
fn delete_role_and_wait(mesh: &mut Mesh, node: Incarnation) {
    let delete = Ask::Operation(Body::User(UserChange::Delete { key: "role".into() }));
    assert!(matches!(mesh.ask(node, delete), Reply::Changed { .. }));
    let paused: Vec<_> = mesh.cores.extract_if(.., |node, _| mesh.cut.contains(node)).collect();
    mesh.now += HOUR_MS;
    mesh.run(4_000);
    mesh.cores.extend(paused);
}

#[test]
fn a_deleted_attribute_stays_deleted_however_long_a_holder_was_away() {
    for holder in [0, 1] {
        let (mut mesh, nodes) = with_attributes();
        go_on_without(&mut mesh, &[nodes[holder]], 2_000);
        delete_role_and_wait(&mut mesh, nodes[4]);
        heal(&mut mesh);
        assert_eq!(mesh.get(nodes[4]), [("theme".into(), "dark".into())], "holder {holder}");
    }
}

#[test]
fn an_attribute_that_is_deleted_while_all_holders_are_away_stays_deleted() {
    let (mut mesh, [owner, follower, rest @ ..]) = with_attributes();
    let gateway = rest[2];
    go_on_without(&mut mesh, &[owner, follower], 6_000);
    delete_role_and_wait(&mut mesh, gateway);
    // Another node stands in for the follower, and takes the old tombstone with its copy.
    let holds =
        |node: &&Incarnation| mesh.cores[node].ownership().holding(alice().slot(SLOTS)).is_some();
    let follows = |node: &&Incarnation| !mesh.cores[node].ownership().owns(alice().slot(SLOTS));
    let second = *rest.iter().filter(holds).find(follows).expect("a follower");
    go_on_without(&mut mesh, &[owner, follower, second], 2_000);
    go_on_without(&mut mesh, &[owner, follower], 8_000);
    heal(&mut mesh);
    assert_eq!(mesh.get(gateway), [("theme".into(), "dark".into())]);
}

#[test]
fn a_client_does_not_resume_behind_what_was_lost_with_both_holders() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    // The third node stands in for the follower, and keeps its copy afterwards.
    go_on_without(&mut mesh, &[follower], 1_000);
    mesh.publish(owner, "kept");
    heal(&mut mesh);
    let Reply::Published { position: Some(lost), .. } = mesh.ask(owner, publication("lost")) else {
        panic!("not published");
    };
    let new = Incarnation(4);
    mesh.cores.insert(new, Core::new(new, SETTINGS, 4));
    go_on_without(&mut mesh, &[owner, follower], 12_000);
    assert_eq!(mesh.history(third), Ok(1));
    let resume = Ask::Subscribe { client: ClientId(1), info: None, recover: Recover::From(lost) };
    assert!(matches!(mesh.ask(third, resume), Reply::Subscribed(it) if !it.recovered));
}
