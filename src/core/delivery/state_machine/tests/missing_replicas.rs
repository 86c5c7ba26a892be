//! Slots whose replicas are all missing: how long their values wait, and what ends the wait.
use super::locks::{is_granted, key, lock, lock_holder, read, unlock};
use super::replicas::{
    five_nodes_with_lock, five_nodes_without_values, heal, restart, run_without,
};
use super::*;
use orbweb_protocol::peer::Operation;
use orbweb_protocol::status::MissingValues;
use orbweb_protocol::value::ValueSettings;

fn missing_values(mesh: &Mesh) -> MissingValues {
    let mut owners = mesh.machines.iter().filter(|(node, _)| !mesh.partitioned.contains(node));
    let owner = owners.find(|(_, machine)| machine.ownership().owns(key().slot(SLOTS)));
    owner.expect("an owner").1.status().missing_values
}

#[test]
fn a_slot_is_refused_for_as_long_as_all_its_replicas_are_missing() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner, follower], 20_000);
    mesh.now += 2 * ValueSettings::default().replica_wait_ms;
    mesh.run(1_000);
    assert_eq!(is_granted(mesh.request(third, lock("b"))), Err(ErrorCode::NoReplica));
    let MissingValues { waiting, nodes, .. } = missing_values(&mesh);
    let names = view(&[owner, follower])
        .members()
        .iter()
        .map(|it| it.id.name.to_string())
        .collect::<Vec<_>>();
    assert!(
        waiting > 0 && waiting < u32::from(SLOTS) / 2 && nodes == names,
        "{waiting} wait for {nodes:?}"
    );
    run_without(&mut mesh, &[owner], 4_000);
    assert_eq!(lock_holder(mesh.request(third, read())), Some("a".into()));
    assert_eq!(missing_values(&mesh), MissingValues::default());
}

#[test]
fn a_late_response_to_a_claim_ends_the_wait_for_values() {
    let (mut mesh, [owner, follower, third, fourth, slow]) = five_nodes_with_lock();
    mesh.partitioned = [owner, fourth, slow].into();
    mesh.set_view(&[follower, third, fourth, slow]);
    mesh.run(1_500);
    assert!(mesh.machines[&follower].ownership().owns(key().slot(SLOTS)));
    assert!(missing_values(&mesh).waiting > 0);

    mesh.partitioned = [owner].into();
    mesh.run(2_000);
    assert_eq!(missing_values(&mesh).waiting, 0);
    assert_eq!(lock_holder(mesh.request(third, read())), Some("a".into()));
}

/// A slot that waits for its values looks at its parked requests again and again.
#[test]
fn an_owner_that_may_not_serve_acknowledges_no_duplicate_that_has_lost_its_replicas() {
    let (mut mesh, [first, second, mut rest @ ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[first, second], 6_000);
    rest.sort_by_key(|node| mesh.machines[node].ownership().owns(alice().slot(SLOTS)));
    let [requester, _, owner] = rest;

    let idempotent = || {
        let key = Some("k".into());
        RequestKind::Operation(OperationBody::Publish { message: Arc::default(), key })
    };
    let acknowledged = mesh.request(requester, idempotent());
    assert!(matches!(acknowledged, Reply::Published { copies: 2, .. }), "{acknowledged:?}");

    // The requester hasn't noticed yet that the owner is alone.
    let alone = ClusterState { serving: Serving::No, ..mesh.cluster_state(&[owner], &[]) };
    mesh.set_cluster_state(&[owner], &alone);
    let duplicate = mesh.start_request(requester, alice(), idempotent());
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&duplicate), None);

    run_without(&mut mesh, &[first, second], 2_000);
    assert_eq!(mesh.replies.get(&duplicate), Some(&acknowledged));
}

/// A seed is absent if it is not in the view.
#[test]
fn a_majority_that_has_restarted_waits_for_its_absent_seeds() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes_with_lock();
    let rest = rest.map(|node| restart(&mut mesh, node));
    (mesh.stable_membership, mesh.seeds) = (Some(rest.into()), vec![owner, follower]);
    run_without(&mut mesh, &[owner, follower], 20_000);
    assert_eq!(is_granted(mesh.request(rest[0], lock("b"))), Err(ErrorCode::NoReplica));
    assert_eq!(missing_values(&mesh).nodes.len(), 2);
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(rest[0], read())), Some("a".into()));
}

#[test]
fn joining_nodes_start_no_cluster_while_they_discover_one() {
    let (mut mesh, [.., fourth, fifth]) = five_nodes_without_values();
    let learners = [fourth, fifth].map(|node| restart(&mut mesh, node));
    let without_members = mesh.cluster_state(&[], &learners);
    let discovering = ClusterState { is_discovering: true, ..without_members.clone() };
    mesh.set_cluster_state(&learners, &discovering);
    mesh.run(2_000);
    assert!(mesh.caught_up.is_empty());

    mesh.set_cluster_state(&learners, &without_members);
    mesh.run(1_000);
    assert_eq!(mesh.caught_up, learners.into());
}

/// A cluster of one node, and two nodes that have begun to join it.
fn one_member_and_two_learners() -> (Mesh, [Incarnation; 2]) {
    let mut mesh = Mesh::with_copies(1);
    let [member, learners @ ..] = [1, 2, 3].map(Incarnation);
    mesh.machines = [1, 2, 3]
        .map(|it| (Incarnation(it), StateMachine::new(Incarnation(it), SETTINGS, 9)))
        .into();
    mesh.set_view(&[member]);
    mesh.run(1_000);
    assert_eq!(is_granted(mesh.request(member, lock("a"))), Ok(true));

    mesh.drop_if = |frame| matches!(frame, PeerFrame::Register { .. });
    mesh.copies = 2;
    mesh.set_view_on(&learners, &[member], &learners);
    mesh.set_view_on(&[member], &[member], &learners);
    mesh.run(2_000);
    (mesh, learners)
}

#[test]
fn a_learner_has_not_caught_up_before_it_knows_the_replica_sets() {
    let (mut mesh, learners) = one_member_and_two_learners();
    assert!(mesh.caught_up.is_empty());

    mesh.drop_if = |_| false;
    mesh.run(3_000);
    assert!(learners.iter().all(|it| mesh.caught_up.contains(it)));
}

/// Owners need some time to register their first sets.
#[test]
fn no_slot_waits_for_one_node_that_dies_just_after_the_first_write() {
    let mut mesh = Mesh::new();
    let all: Vec<_> = mesh.machines.keys().copied().collect();
    let owns = |node: &&Incarnation| mesh.machines[*node].ownership().owns(key().slot(SLOTS));
    let owner = *all.iter().find(owns).expect("an owner");
    let other = *all.iter().find(|node| **node != owner).expect("another node");
    mesh.lose_if =
        Box::new(move |it| it.from == other && matches!(it.frame, PeerFrame::Register { .. }));
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));
    mesh.run(1_000);

    mesh.machines.remove(&other);
    run_without(&mut mesh, &[other], 2_000);
    for machine in mesh.machines.values() {
        assert_eq!(machine.status().missing_values, MissingValues::default());
    }
}

#[test]
fn no_slot_waits_in_a_cluster_that_never_had_values() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes_without_values();
    mesh.seeds = vec![owner, follower];
    run_without(&mut mesh, &[owner, follower], 2_000);
    assert_eq!(missing_values(&mesh), MissingValues::default());
    assert_eq!(is_granted(mesh.request(third, lock("b"))), Ok(true));
}

/// To abandon values is to force an unclean failover.
#[test]
fn an_operator_can_abandon_the_values_of_missing_replicas() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner, follower], 2_000);
    for node in rest {
        mesh.inject(node, Event::AbandonValues);
    }
    assert_eq!(is_granted(mesh.request(rest[0], lock("b"))), Ok(true));
    assert_eq!(missing_values(&mesh), MissingValues::default());
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(owner, read())), Some("b".into()));
}

#[test]
fn a_late_duplicate_of_a_refused_operation_does_not_run() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner, follower], 3_000);
    let slot = key().slot(SLOTS);
    let owns = |node: &Incarnation| mesh.machines[node].ownership().owns(slot);
    let successor = rest.into_iter().find(owns).expect("an owner");
    let requester = rest.into_iter().find(|node| !owns(node)).expect("another node");
    let epoch = mesh.machines[&successor].ownership().promised(slot);
    let operation = |number| {
        let RequestKind::Operation(body) = lock("b") else {
            unreachable!("a lock is an operation")
        };
        let (channel, options, lowest) = (alice(), OPTIONS, number);
        PeerFrame::Operation(Operation {
            slot,
            epoch,
            lowest_pending: lowest,
            number,
            channel,
            options,
            body,
        })
    };
    let send = |mesh: &mut Mesh, number| {
        mesh.inject(successor, Event::Frames { from: requester, frames: vec![operation(number)] });
        mesh.run(200);
    };
    send(&mut mesh, 1);
    send(&mut mesh, 2);
    mesh.inject(successor, Event::AbandonValues);
    send(&mut mesh, 1);
    assert_eq!(lock_holder(mesh.request(successor, read())), None);
}

#[test]
fn a_request_waits_for_replicas_that_are_back_soon() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner, follower], 500);
    let number = mesh.start_request(third, alice(), read());
    mesh.run(1_000);
    heal(&mut mesh);
    assert_eq!(mesh.replies.remove(&number).and_then(lock_holder), Some("a".into()));
}

#[test]
fn replicas_that_return_with_empty_disks_are_still_missing() {
    for have_disks in [false, true] {
        let (mut mesh, [owner, follower, third, ..]) = five_nodes_with_lock();
        let restarted = [owner, follower].map(|node| restart(&mut mesh, node));
        let all = Vec::from_iter(mesh.machines.keys().copied());
        let with_disk = restarted.into_iter().filter(|_| have_disks).collect();
        mesh.set_cluster_state(&all, &ClusterState { with_disk, ..mesh.cluster_state(&all, &[]) });
        mesh.run(10_000);

        let expected = if have_disks { Err(ErrorCode::NoReplica) } else { Ok(true) };
        assert_eq!(is_granted(mesh.request(third, lock("b"))), expected);
    }
}

/// Lets two of five nodes serve beside the other three.
fn split_off(mesh: &mut Mesh, minority: [Incarnation; 2]) {
    let others = Vec::from_iter(mesh.machines.keys().copied().filter(|it| !minority.contains(it)));
    mesh.partitioned = minority.into();
    mesh.set_view(&minority);
    mesh.set_view(&others);
}

#[test]
fn a_side_without_a_quorum_serves_publications_and_no_values() {
    let (mut mesh, [owner, follower, third, _, fifth]) = five_nodes_with_lock();
    split_off(&mut mesh, [follower, fifth]);
    mesh.run(6_000);
    mesh.publish(fifth, "in the minority");
    for request in [read(), unlock()] {
        assert_eq!(mesh.request(fifth, request), Reply::Failed(ErrorCode::NoReplica));
    }
    mesh.request(owner, unlock());
    assert_eq!(is_granted(mesh.request(third, lock("b"))), Ok(true));

    // The minority's owner has the highest epoch, and finds a node of the other side before that finds it.
    mesh.partitioned = vec![owner];
    mesh.set_view_on(&[fifth, follower], &[follower, third, fifth], &[]);
    mesh.run(1_000);
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(follower, read())), Some("b".into()));
}

#[test]
fn a_write_that_is_in_flight_when_the_quorum_is_lost_blocks_no_publication() {
    let (mut mesh, [owner, _, third, _, fifth]) = five_nodes_with_lock();
    mesh.partitioned = vec![owner, fifth];
    let write = mesh.start_request(owner, alice(), unlock());
    split_off(&mut mesh, [owner, fifth]);
    mesh.run(2_000);

    mesh.publish(fifth, "in the minority");
    mesh.run(3_000);
    assert_eq!(mesh.replies.remove(&write), Some(Reply::Failed(ErrorCode::Internal)));
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(third, read())), Some("a".into()));
}
