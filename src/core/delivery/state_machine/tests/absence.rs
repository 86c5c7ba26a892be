//! Users' records and stream positions, when their replicas are offline for longer than every timeout.
use super::replicas::{five_nodes_without_values, heal, run_without};
use super::*;

const HOUR_MS: u64 = 3_600_000;

/// Five nodes with the default `partition` setting. The last one has a connection of alice, who has two attributes.
fn with_attributes() -> (Mesh, [Incarnation; 5]) {
    let (mut mesh, nodes) = five_nodes_without_values();
    mesh.stable_membership = None;
    mesh.set_view(&nodes);
    mesh.connect(nodes[4], 1);
    mesh.set_attribute(nodes[4], "role", "admin");
    mesh.set_attribute(nodes[4], "theme", "dark");
    (mesh, nodes)
}

/// Deletes an attribute, and runs the nodes that aren't partitioned for an hour. The others are paused.
fn delete_role_and_wait(mesh: &mut Mesh, node: Incarnation) {
    let delete =
        RequestKind::Operation(OperationBody::User(UserChange::Delete { key: "role".into() }));
    assert!(matches!(mesh.request(node, delete), Reply::Changed { .. }));
    let paused: Vec<_> =
        mesh.machines.extract_if(.., |node, _| mesh.partitioned.contains(node)).collect();
    mesh.now += HOUR_MS;
    mesh.run(4_000);
    mesh.machines.extend(paused);
}

#[test]
fn a_deleted_attribute_stays_deleted_however_long_a_replica_was_offline() {
    for replica in [0, 1] {
        let (mut mesh, nodes) = with_attributes();
        run_without(&mut mesh, &[nodes[replica]], 2_000);
        delete_role_and_wait(&mut mesh, nodes[4]);
        heal(&mut mesh);
        assert_eq!(
            mesh.attributes(nodes[4]),
            [("theme".into(), "dark".into())],
            "replica {replica}"
        );
    }
}

#[test]
fn an_attribute_deleted_while_all_replicas_are_offline_stays_deleted() {
    let (mut mesh, [owner, follower, rest @ ..]) = with_attributes();
    let requester = rest[2];
    run_without(&mut mesh, &[owner, follower], 6_000);
    delete_role_and_wait(&mut mesh, requester);
    // A substitute follower receives the old tombstone with its snapshot.
    let has_replica = |node: &&Incarnation| {
        mesh.machines[node].ownership().slot_data(alice().slot(SLOTS)).is_some()
    };
    let follows = |node: &&Incarnation| !mesh.machines[node].ownership().owns(alice().slot(SLOTS));
    let second = *rest.iter().filter(has_replica).find(follows).expect("a follower");
    run_without(&mut mesh, &[owner, follower, second], 2_000);
    run_without(&mut mesh, &[owner, follower], 8_000);
    heal(&mut mesh);
    assert_eq!(mesh.attributes(requester), [("theme".into(), "dark".into())]);
}

#[test]
fn a_client_does_not_resume_from_a_position_lost_with_both_replicas() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    // The third node substitutes for the follower, and keeps its replica afterwards.
    run_without(&mut mesh, &[follower], 1_000);
    mesh.publish(owner, "kept");
    heal(&mut mesh);
    let Reply::Published { position: Some(lost), .. } = mesh.request(owner, publication("lost"))
    else {
        panic!("not published");
    };
    let new = Incarnation(4);
    mesh.machines.insert(new, StateMachine::new(new, SETTINGS, 4));
    run_without(&mut mesh, &[owner, follower], 12_000);
    assert_eq!(mesh.history_len(third), Ok(1));
    let resume =
        RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::From(lost) };
    assert!(matches!(mesh.request(third, resume), Reply::Subscribed(it) if !it.recovered));
}
