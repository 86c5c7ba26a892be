//! No owner admits a user without the user's revocations, in a cluster of five.
use super::journal::Disks;
use super::replicas::{five_nodes_without_values, heal, run_without};
use super::*;
use orbweb_protocol::value::ValueSettings;

/// Also returns the nodes, with the replicas of alice's slot first.
fn five_nodes(is_majority: bool) -> (Mesh, [Incarnation; 5]) {
    let (mut mesh, mut nodes) = five_nodes_without_values();
    mesh.stable_membership.take_if(|_| !is_majority);
    heal(&mut mesh);

    let placement = Placement::compute(&view(&nodes), SLOTS);
    nodes.sort_by_key(|node| {
        placement.preference_list(alice().slot(SLOTS)).take_while(|it| it != node).count()
    });
    (mesh, nodes)
}

fn revocation() -> RequestKind {
    RequestKind::Operation(OperationBody::User(
        TokenRevocation::IssuedBefore(5).into_change(3_600_000),
    ))
}

fn revoke(mesh: &mut Mesh, node: Incarnation) {
    assert_eq!(mesh.request(node, revocation()), Reply::Changed { copies: 2 });
}

/// Connects alice, and returns how many revocations her connection learns.
fn connect(mesh: &mut Mesh, node: Incarnation) -> Result<usize, ErrorCode> {
    let reply = mesh.request(
        node,
        RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::No },
    );
    mesh.disconnect(node, 1);
    match reply {
        Reply::Subscribed(Subscribed { user, .. }) if user.channels().is_some() => {
            Ok(user.revoked().len())
        }
        Reply::Failed(code) => Err(code),
        other => panic!("no record: {other:?}"),
    }
}

#[test]
fn a_user_waits_for_missing_replicas_longer_than_values_do() {
    for is_majority in [false, true] {
        let (mut mesh, [owner, follower, third, ..]) = five_nodes(is_majority);
        revoke(&mut mesh, third);

        run_without(&mut mesh, &[owner, follower], 6_000);
        assert_eq!(connect(&mut mesh, third), Err(ErrorCode::NoReplica));
        mesh.now += ValueSettings::default().replica_wait_ms;
        mesh.run(8_000);
        assert_eq!(connect(&mut mesh, third), Err(ErrorCode::NoReplica));

        run_without(&mut mesh, &[owner], 8_000);
        assert_eq!(connect(&mut mesh, third), Ok(1));
    }
}

#[test]
fn an_operator_can_give_up_missing_revocations() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes(true);
    revoke(&mut mesh, owner);
    run_without(&mut mesh, &[owner, follower], 6_000);

    for node in rest {
        mesh.inject(node, Event::AbandonValues);
    }
    assert_eq!(connect(&mut mesh, rest[0]), Ok(0));
}

#[test]
fn a_cluster_with_values_but_no_revocations_admits_users_without_their_replicas() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes(true);
    mesh.request(owner, locks::lock("a"));
    run_without(&mut mesh, &[owner, follower], 6_000);
    assert_eq!(connect(&mut mesh, third), Ok(0));
}

#[test]
fn one_failure_makes_no_user_wait() {
    for revocations in [0, 1] {
        let (mut mesh, [owner, _, third, ..]) = five_nodes(false);
        if revocations > 0 {
            revoke(&mut mesh, owner);
        }
        mesh.kill(owner);
        assert_eq!(connect(&mut mesh, third), Ok(revocations));
    }
}

#[test]
fn a_substitute_follower_commits_no_revocation() {
    let (mut mesh, [owner, _, third, ..]) = five_nodes(true);
    revoke(&mut mesh, owner);

    mesh.partitioned = vec![owner, third];
    let number = mesh.start_request(owner, alice(), revocation());
    mesh.run(OPERATION_TIMEOUT_MS + 100);
    assert_eq!(mesh.replies[&number], Reply::Failed(ErrorCode::Internal));
}

#[test]
fn each_disk_knows_that_its_cluster_has_revocations() {
    let (mut mesh, nodes @ [owner, follower, third, ..]) = five_nodes(false);
    let mut disks = Disks::attach(&mut mesh);
    revoke(&mut mesh, owner);

    heal(&mut mesh);
    disks.sync(&mut mesh);
    assert!(nodes.iter().all(|node| disks.read(*node).votes.expect("votes").has_revocations));
    run_without(&mut mesh, &[owner, follower], 6_000);
    assert_eq!(connect(&mut mesh, third), Err(ErrorCode::NoReplica));
}

/// Release 0.5 wrote revocations to its disks without the flag.
#[test]
fn a_restored_revocation_sets_the_flag() {
    let (mut mesh, [owner, ..]) = five_nodes(false);
    let mut disks = Disks::attach(&mut mesh);
    revoke(&mut mesh, owner);
    disks.sync(&mut mesh);

    // This restores the slots, but not the votes, which have the flag.
    let mut mesh = Mesh::restored(disks.read(owner));
    let mut disks = Disks::attach(&mut mesh);
    mesh.run(6_000);
    disks.sync(&mut mesh);
    let has_flag = |node: &Incarnation| disks.read(*node).votes.expect("votes").has_revocations;
    assert!(mesh.machines.keys().all(has_flag));
}
