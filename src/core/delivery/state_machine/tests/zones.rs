//! Five nodes in zones, with `partition = "majority"` and a replication factor of 2.
use super::locks::{is_granted, key, lock, lock_holder, read, unlock};
use super::replicas::{five_nodes_without_values, run_without};
use super::*;

/// Returns the nodes in the preference order of a slot. Each letter is the zone of one of them.
fn nodes_in_zones(slot: Slot, zones: &str) -> (Mesh, [Incarnation; 5]) {
    let (mut mesh, all) = five_nodes_without_values();
    let nodes: Vec<_> = Placement::compute(&view(&all), SLOTS).preference_list(slot).collect();
    let zones = zones.chars().map(|zone| zone.to_string().into());
    mesh.zones = nodes.iter().copied().zip(zones).collect();
    mesh.set_view(&all);
    (mesh, nodes.try_into().expect("five nodes"))
}

/// The follower in the owner's zone neither commits the publication nor delivers it early.
#[test]
fn a_publication_waits_for_another_zone() {
    let (mut mesh, [owner, follower, _, _, elsewhere]) =
        nodes_in_zones(alice().slot(SLOTS), "aaaab");
    mesh.connect(follower, 1);
    mesh.publish(owner, "first");
    mesh.take_publications();
    mesh.partitioned = vec![elsewhere];
    let number = mesh.start_request(follower, alice(), publication("second"));
    mesh.run(1_000);
    assert_eq!((mesh.replies.get(&number), mesh.delivered.len()), (None, 0));
    assert_eq!(mesh.machines[&owner].status().replication.uncommitted, 1);
    mesh.partitioned.clear();
    mesh.run(2_000);
    assert!(matches!(mesh.replies[&number], Reply::Published { .. }));
}

#[test]
fn one_zone_continues_alone_and_is_repaired_when_another_returns() {
    let (mut mesh, nodes @ [owner, .., elsewhere]) = nodes_in_zones(alice().slot(SLOTS), "aaaab");
    run_without(&mut mesh, &[elsewhere], 2_000);
    mesh.publish(owner, "alone");
    let repairable = |mesh: &Mesh| mesh.machines[&owner].status().replication.repairable;
    assert_eq!(repairable(&mesh), 0);
    mesh.set_view(&nodes);
    assert_eq!(repairable(&mesh), 1);
    mesh.partitioned.clear();
    mesh.run(4_000);
    assert_eq!(repairable(&mesh), 0);
}

#[test]
fn the_only_follower_in_another_zone_is_substituted_from_another_zone() {
    let (mut mesh, [owner, follower, ..]) = nodes_in_zones(alice().slot(SLOTS), "abaac");
    mesh.publish(owner, "first");
    mesh.partitioned = vec![follower];
    let number = mesh.start_request(owner, alice(), publication("second"));
    mesh.run(500);
    assert!(matches!(mesh.replies.get(&number), Some(Reply::Published { .. })));
}

#[test]
fn values_are_served_after_the_loss_of_a_zone() {
    let (mut mesh, [owner, follower, third, ..]) = nodes_in_zones(key().slot(SLOTS), "aabbc");
    // The follower in the owner's zone is the first that could join the replica set.
    mesh.partitioned = vec![third];
    let number = mesh.start_request(owner, alice(), lock("a"));
    mesh.run(50);
    mesh.partitioned.clear();
    mesh.run(2_000);
    assert_eq!(mesh.replies.remove(&number).map(is_granted), Some(Ok(true)));
    run_without(&mut mesh, &[owner, follower], 2_000);
    assert_eq!(lock_holder(mesh.request(third, read())), Some("a".into()));
}

#[test]
fn values_are_written_while_the_follower_in_another_zone_is_unresponsive() {
    let (mut mesh, [owner, _, elsewhere, ..]) = nodes_in_zones(key().slot(SLOTS), "aabac");
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));
    mesh.partitioned = vec![elsewhere];
    let number = mesh.start_request(owner, alice(), unlock());
    mesh.run(1_500);
    assert_eq!(mesh.replies.remove(&number).map(is_granted), Some(Ok(true)));
}
