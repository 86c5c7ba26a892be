//! Read leases: one for all slots of an owner.
use super::locks::{is_granted, key, lock, lock_holder, read};
use super::replicas::five_nodes_without_values;
use super::*;
use orbweb_protocol::ids::Epoch;
use orbweb_protocol::peer::{RangeTerm, SlotRange};
use orbweb_protocol::value::{KeySpace, ValueQuery};

fn is_node_lease(frame: &PeerFrame) -> bool {
    matches!(frame, PeerFrame::NodeLeaseRequest { .. } | PeerFrame::NodeLeaseGrant { .. })
}

fn is_grant(frame: &PeerFrame) -> bool {
    matches!(frame, PeerFrame::NodeLeaseGrant { .. })
}

/// One key in each slot of an owner.
fn keys_of(mesh: &Mesh, owner: Incarnation) -> Vec<ValueKey> {
    let all = (0_u32..500).flat_map(|n| ValueKey::new(KeySpace::Database(0), &n.to_le_bytes()));
    let by_slot: BTreeMap<Slot, ValueKey> = all.map(|key| (key.slot(SLOTS), key)).collect();
    let owns = |key: &ValueKey| mesh.machines[&owner].ownership().owns(key.slot(SLOTS));
    by_slot.into_values().filter(owns).collect()
}

/// Three nodes with a lock, whose owner has just read it.
fn leased_mesh() -> Mesh {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));
    assert!(is_served(&mut mesh, owner, &key()));
    mesh
}

/// Reads a key as a frontend does, locally or else with a request. Returns whether the reply needs no tick.
fn is_served(mesh: &mut Mesh, node: Incarnation, key: &ValueKey) -> bool {
    mesh.machines[&node].try_read_value(key, Millis(mesh.now)).is_some() || {
        let read = RequestKind::Read(Query::Values(ValueQuery::Read(key.clone())));
        let number = mesh.start_request(node, alice(), read);
        matches!(mesh.replies.remove(&number), Some(Reply::Value(_)))
    }
}

/// Loses all frames from and to a node, except for those of node leases.
fn pass_only_leases(mesh: &mut Mesh, node: Incarnation) {
    mesh.lose_if =
        Box::new(move |sent| [sent.from, sent.to].contains(&node) && !is_node_lease(&sent.frame));
}

#[test]
fn steady_reads_of_any_slots_never_wait_and_an_idle_owner_renews_nothing() {
    let mut mesh = leased_mesh();
    let [owner, ..] = mesh.roles();
    let (keys, mut requests) = (keys_of(&mesh, owner), 0);
    assert!(keys.len() > 2);
    for key in keys.iter().cycle().take(100) {
        mesh.drop_if = is_node_lease;
        assert!(is_served(&mut mesh, owner, key), "a read waits at {}", mesh.now);
        mesh.run(40);
        for (_, request) in &mesh.dropped {
            assert!(
                matches!(&request.frame, PeerFrame::NodeLeaseRequest { slots, .. } if slots.is_empty())
            );
            requests += 1;
        }
        mesh.deliver_dropped();
    }
    assert!(requests <= 2 * 16, "{requests} requests to two grantors in four seconds");
    mesh.drop_if = is_node_lease;
    mesh.run(2_000);
    assert!(mesh.dropped.is_empty());
    assert!(!is_served(&mut mesh, owner, &keys[0]), "the lease has expired");
}

#[test]
fn reads_of_many_slots_wait_for_one_request_to_each_grantor() {
    let mut mesh = leased_mesh();
    let [owner, ..] = mesh.roles();
    mesh.run(600);
    mesh.drop_if = is_node_lease;
    let keys = keys_of(&mesh, owner);
    assert!(keys.iter().all(|key| !is_served(&mut mesh, owner, key)));
    assert_eq!(mesh.dropped.len(), 2);
    mesh.deliver_dropped();
    assert_eq!(mesh.replies.len(), keys.len());
}

#[test]
fn a_replaced_owner_that_only_reaches_its_grantors_serves_no_stale_read() {
    let mut mesh = leased_mesh();
    let [owner, successor, third] = mesh.roles();
    pass_only_leases(&mut mesh, owner);
    mesh.set_view(&[successor, third]);
    mesh.run(2_000);
    assert_eq!(lock_holder(mesh.request(successor, read())), Some("a".into()));
    assert!(!is_served(&mut mesh, owner, &key()));
    assert!(!mesh.machines[&owner].ownership().owns(key().slot(SLOTS)));
}

#[test]
fn a_grantor_that_claims_slots_itself_renews_no_lease_for_them() {
    let mut mesh = leased_mesh();
    let [owner, claimant, third] = mesh.roles();
    // No other node claims, so the claimant makes no promise to any other.
    mesh.lose_if = Box::new(move |sent| !is_node_lease(&sent.frame) || sent.to == third);
    mesh.set_view_on(&[claimant], &[claimant, third], &[]);
    mesh.run(2_000);
    assert_eq!(mesh.machines[&claimant].ownership().promised(key().slot(SLOTS)).owner, claimant);
    assert!(!is_served(&mut mesh, owner, &key()));
}

#[test]
fn a_lease_does_not_cover_a_slot_that_was_won_without_its_grantor() {
    let (mut mesh, all @ [former_owner, owner, grantor, ..]) = five_nodes_without_values();
    let slot = alice().slot(SLOTS);
    let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term: 50 }];
    let prepare = PeerFrame::Prepare { claim: 1, attempt: 0, slots, live_hash: 0 };
    mesh.inject_frame(grantor, Incarnation(9), prepare);
    // The grantor gets all lease requests, and nothing else.
    mesh.lose_if = Box::new(move |sent| {
        let ends = [sent.from, sent.to];
        ends.contains(&former_owner) || ends.contains(&grantor) != is_node_lease(&sent.frame)
    });
    let placement = &mesh.machines[&owner].ownership().cluster_state().placement;
    let leased = (0..500).flat_map(|n| Channel::parse(&format!("room{n}"))).find(|channel| {
        let nodes: Vec<_> = placement.preference_list(channel.slot(SLOTS)).collect();
        nodes[0] == owner && nodes[1..3].contains(&grantor)
    });
    let stats = || RequestKind::Read(Query::PresenceStats);
    mesh.request_on(owner, leased.expect("the owner has a slot with this grantor"), stats());
    mesh.set_view_on(&[owner], &all[1..], &[]);
    mesh.run(1_500);
    assert!(mesh.machines[&owner].ownership().owns(slot));
    let number = mesh.start_request(owner, alice(), stats());
    assert_eq!(mesh.replies.remove(&number), None);
    assert!(!mesh.machines[&owner].ownership().owns(slot));
}

/// Such a replica wouldn't report the lease to the next owner.
#[test]
fn a_replica_that_has_not_registered_its_set_grants_no_lease_for_values() {
    let (mut mesh, [owner, follower, ..]) = five_nodes_without_values();
    mesh.lose_if = Box::new(move |sent| match sent.frame {
        PeerFrame::Register { .. } => sent.to == follower,
        PeerFrame::NodeLeaseRequest { .. } => sent.to != follower,
        _ => false,
    });
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));
    let number = mesh.start_request(owner, alice(), read());
    mesh.run(1_000);
    assert_eq!(mesh.replies.remove(&number), None);
}

#[test]
fn a_majority_confirms_in_place_of_a_replica() {
    let (mut mesh, [owner, follower, ..]) = five_nodes_without_values();
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));
    mesh.lose_if = Box::new(move |sent| sent.from == follower && is_grant(&sent.frame));
    let number = mesh.start_request(owner, alice(), read());
    mesh.run(200);
    assert_eq!(mesh.replies.remove(&number).and_then(lock_holder), Some("a".into()));
}

#[test]
fn a_lost_list_is_sent_again() {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    mesh.drop_if = is_node_lease;
    let number = mesh.start_request(owner, alice(), RequestKind::Read(Query::PresenceStats));
    mesh.drop_if = |_| false;
    mesh.run(120);
    assert!(matches!(mesh.replies.remove(&number), Some(Reply::Read(_))));
}

#[test]
fn a_renewal_from_before_a_stall_covers_no_other_slot() {
    let mut mesh = leased_mesh();
    let [owner, ..] = mesh.roles();
    let keys = keys_of(&mesh, owner);
    mesh.run(600);
    mesh.drop_if = is_grant;
    assert!(!is_served(&mut mesh, owner, &keys[0]));
    mesh.now += 300;
    mesh.deliver_dropped();
    mesh.drop_if = is_grant;
    assert!(!is_served(&mut mesh, owner, &keys[1]));
}

#[test]
fn a_lease_needs_as_many_nodes_as_a_claim() {
    let mut mesh = Mesh::with_copies(3);
    let ([owner, one, _], slot) = (mesh.roles(), alice().slot(SLOTS));
    let (number, epoch, channel, query) = (1, Epoch::NONE, alice(), Query::PresenceStats);
    let read = PeerFrame::Query { number, slot, epoch, channel, options: OPTIONS, query };
    mesh.drop_if = is_grant;
    mesh.inject(owner, Event::Frames { from: one, frames: vec![read] });
    let grants = std::mem::take(&mut mesh.dropped);
    let responses = [0, 0, 1].map(|index| {
        let (grantor, grant) = &grants[index];
        let sent = mesh.inject_frame(owner, *grantor, grant.frame.clone());
        sent.iter().any(|frame| matches!(frame, PeerFrame::Response { .. }))
    });
    assert_eq!(responses, [false, false, true]);
}

#[test]
fn a_node_that_may_have_missed_a_claim_grants_no_lease() {
    for is_partitioned in [false, true] {
        let mut mesh = Mesh::new();
        let [owner, _, grantor] = mesh.roles();
        let ownership = mesh.machines[&grantor].ownership();
        if is_partitioned {
            let cluster_state = ClusterState::clone(ownership.cluster_state());
            let cluster_state =
                ClusterState { view: view(&[grantor]), serving: Serving::No, ..cluster_state };
            mesh.inject(grantor, Event::ClusterState(Arc::new(cluster_state)));
        }
        let request = PeerFrame::NodeLeaseRequest { number: 1, slots: vec![] };
        let sent = mesh.inject_frame(grantor, owner, request);
        assert_eq!(sent.iter().any(is_grant), !is_partitioned);
    }
}
