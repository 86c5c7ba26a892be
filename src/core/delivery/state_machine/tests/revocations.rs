//! No owner admits a user without the user's revocations, in a cluster of five.
use super::journal::Disks;
use super::replicas::{five_nodes_without_values, heal, restart, run_without};
use super::*;
use orbweb_protocol::value::ValueSettings;

const REVOCATION_TTL_MS: u64 = 3_600_000;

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
        TokenRevocation::IssuedBefore(5).into_change(REVOCATION_TTL_MS),
    ))
}

fn revoke(mesh: &mut Mesh, node: Incarnation) {
    assert_eq!(mesh.request(node, revocation()), Reply::Changed { copies: 2 });
}

/// Connects alice, and returns the state that her connection learns.
fn record(mesh: &mut Mesh, node: Incarnation) -> Result<UserState, ErrorCode> {
    let reply = mesh.request(
        node,
        RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::No },
    );
    mesh.disconnect(node, 1);
    match reply {
        Reply::Subscribed(Subscribed { user, .. }) if user.channels().is_some() => Ok(user),
        Reply::Failed(code) => Err(code),
        other => panic!("no record: {other:?}"),
    }
}

/// Connects alice, and returns how many revocations she has. None may be lost.
fn connect(mesh: &mut Mesh, node: Incarnation) -> Result<usize, ErrorCode> {
    let user = record(mesh, node)?;
    assert_eq!(user.loss_age_ms(), None);
    Ok(user.revoked().len())
}

/// Connects alice, whose revocations were lost. Returns the age above which her tokens are refused.
fn loss_age_ms(mesh: &mut Mesh, node: Incarnation) -> u64 {
    record(mesh, node).expect("a record").loss_age_ms().expect("a loss")
}

/// Cuts off both replicas for longer than `values.replica_wait`.
fn lose_replicas(mesh: &mut Mesh, replicas: [Incarnation; 2], node: Incarnation) {
    run_without(mesh, &replicas, 6_000);
    assert_eq!(connect(mesh, node), Err(ErrorCode::NoReplica));
    mesh.now += ValueSettings::default().replica_wait_ms;
    mesh.run(8_000);
}

#[test]
fn later_tokens_are_admitted_after_the_wait_and_all_when_a_replica_returns() {
    for is_majority in [false, true] {
        let (mut mesh, [owner, follower, third, ..]) = five_nodes(is_majority);
        revoke(&mut mesh, third);
        let revoked_at = mesh.now;

        lose_replicas(&mut mesh, [owner, follower], third);
        assert!(loss_age_ms(&mut mesh, third) < mesh.now - revoked_at);

        run_without(&mut mesh, &[owner], 8_000);
        assert_eq!(connect(&mut mesh, third), Ok(1));
    }
}

#[test]
fn the_wait_for_replicas_ends_although_all_other_nodes_restart_meanwhile() {
    let (mut mesh, [owner, follower, mut rest @ ..]) = five_nodes(false);
    revoke(&mut mesh, rest[0]);
    run_without(&mut mesh, &[owner, follower], 6_000);

    for node in &mut rest {
        mesh.now += 85_000;
        *node = restart(&mut mesh, *node);
        run_without(&mut mesh, &[owner, follower], 6_000);
        assert_eq!(connect(&mut mesh, *node), Err(ErrorCode::NoReplica));
    }

    mesh.now += 22_000;
    mesh.run(1_000);
    assert!(record(&mut mesh, rest[0]).is_ok());
}

#[test]
fn a_loss_keeps_its_time_with_the_next_owner_and_ends_when_its_revocations_expire() {
    let (mut mesh, [owner, follower, third, fourth, _]) = five_nodes(false);
    revoke(&mut mesh, third);

    // Replicas that restart without their disks end the wait.
    let restarted = [owner, follower].map(|node| restart(&mut mesh, node));
    heal(&mut mesh);
    mesh.run(6_000);
    mesh.now += 60_000;
    mesh.run(4_000);
    let age_ms = loss_age_ms(&mut mesh, third);
    assert!(age_ms >= 60_000, "{age_ms}");

    run_without(&mut mesh, &restarted[..1], 6_000);
    assert!(loss_age_ms(&mut mesh, fourth) >= age_ms);
    revoke(&mut mesh, fourth);
    assert_eq!(record(&mut mesh, fourth).map(|user| user.revoked().len()), Ok(1));

    mesh.now += REVOCATION_TTL_MS + REVOCATION_TTL_MS / 10;
    mesh.run(8_000);
    assert_eq!(connect(&mut mesh, fourth), Ok(0));
}

#[test]
fn a_revocation_that_has_expired_makes_no_user_wait() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes(false);
    revoke(&mut mesh, third);
    mesh.now += 2 * REVOCATION_TTL_MS;
    mesh.run(8_000);

    run_without(&mut mesh, &[owner, follower], 6_000);
    assert_eq!(connect(&mut mesh, third), Ok(0));
}

#[test]
fn an_operator_can_give_up_a_loss_for_good() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes(false);
    revoke(&mut mesh, owner);
    lose_replicas(&mut mesh, [owner, follower], rest[0]);

    for node in rest {
        mesh.inject(node, Event::AbandonValues);
        mesh.inject(node, Event::AbandonRevocations);
    }
    assert_eq!(connect(&mut mesh, rest[0]), Ok(0));
    mesh.run(1_000);
    mesh.partitioned.push(rest[0]);
    let away = mesh.partitioned.clone();
    run_without(&mut mesh, &away, 8_000);
    assert_eq!(connect(&mut mesh, rest[1]), Ok(0));
}

#[test]
fn an_operator_can_give_up_missing_revocations() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes(true);
    revoke(&mut mesh, owner);
    run_without(&mut mesh, &[owner, follower], 6_000);

    for node in rest {
        mesh.inject(node, Event::AbandonValues);
        mesh.inject(node, Event::AbandonRevocations);
    }
    assert_eq!(connect(&mut mesh, rest[0]), Ok(0));
}

/// Both replicas of alice's revocation are missing, and an operator gave up their values 6 s ago.
fn values_given_up() -> (Mesh, [Incarnation; 5]) {
    let (mut mesh, nodes @ [owner, follower, rest @ ..]) = five_nodes(true);
    revoke(&mut mesh, owner);
    run_without(&mut mesh, &[owner, follower], 6_000);

    for node in rest {
        mesh.inject(node, Event::AbandonValues);
    }
    mesh.run(6_000);
    (mesh, nodes)
}

#[test]
fn older_tokens_stay_refused_if_an_operator_gives_up_only_the_values() {
    let (mut mesh, [_, _, rest @ ..]) = values_given_up();
    assert!((6_000..7_000).contains(&loss_age_ms(&mut mesh, rest[0])));

    for node in rest {
        mesh.inject(node, Event::AbandonRevocations);
    }
    assert_eq!(connect(&mut mesh, rest[0]), Ok(0));
}

#[test]
fn a_replica_that_returns_ends_the_loss_of_a_slot_that_was_given_up() {
    let (mut mesh, [owner, _, rest @ ..]) = values_given_up();

    run_without(&mut mesh, &[owner], 8_000);
    assert_eq!(connect(&mut mesh, rest[0]), Ok(1));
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
    assert!(nodes.iter().all(|node| disks.read(*node).votes.expect("votes").tracks_losses));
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
    let has_flag = |node: &Incarnation| disks.read(*node).votes.expect("votes").tracks_losses;
    assert!(mesh.machines.keys().all(has_flag));
}
