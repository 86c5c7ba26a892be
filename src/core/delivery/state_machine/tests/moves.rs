//! Slots move over narrow links: clients are served meanwhile, and a leaving node knows what only it has.
use super::handover::cluster_state_event;
use super::slow_links::{SlowLinks, large_publication};
use super::transit::set_large_value;
use super::*;
use orbweb_protocol::peer::SlotPositions;

/// Four nodes, in the order of the preference list of alice's slot.
pub(super) fn four_nodes(mesh: &mut Mesh) -> [Incarnation; 4] {
    let all = [1, 2, 3, 4].map(Incarnation);
    mesh.machines.insert(all[3], StateMachine::new(all[3], SETTINGS, 4));
    mesh.set_view(&all);
    mesh.run(2_000);
    let placement = Placement::compute(&view(&all), SLOTS);
    placement
        .preference_list(alice().slot(SLOTS))
        .collect::<Vec<_>>()
        .try_into()
        .expect("four nodes")
}

/// Links over which alice's inbox needs ten seconds, and the four nodes.
fn narrow_links() -> (SlowLinks, [Incarnation; 4]) {
    let mut mesh = Mesh::new();
    let nodes = four_nodes(&mut mesh);
    for _ in 0..5 {
        mesh.request(nodes[0], large_publication(200_000));
    }
    (SlowLinks::new(mesh, 100, 10), nodes)
}

fn is_published(reply: &Reply) -> bool {
    matches!(reply, Reply::Published { .. })
}

#[test]
fn a_leaving_owner_serves_a_slot_until_its_successor_has_a_replica() {
    let (mut links, nodes @ [owner, follower, successor, other]) = narrow_links();
    for node in [owner, follower] {
        links.inject(node, Event::Leave);
    }
    for node in nodes {
        links.inject(
            node,
            cluster_state_event(&[successor, other], &[owner, follower], Serving::Full),
        );
    }
    let only_replicas =
        |links: &SlowLinks| links.mesh.machines[&owner].status().replication.only_replicas;
    assert_eq!(only_replicas(&links), 1);
    let mut published = 5;
    while links.mesh.drained.len() < 2 {
        let reply = links.request(other, alice(), publication("1"));
        assert!(
            is_published(&reply) && published < 60,
            "{reply:?}, after {published} publications"
        );
        published += 1;
        links.run(1_000);
    }
    assert_eq!(only_replicas(&links), 0);
    let data = links.mesh.machines[&successor].ownership().slot_data(alice().slot(SLOTS));
    let offsets: Vec<u64> =
        data.expect("data").streams().map(|(_, it)| it.position().offset).collect();
    assert_eq!(offsets, [published]);
}

#[test]
fn a_claimant_serves_other_slots_while_it_pulls_a_large_one() {
    let (mut links, [owner, follower, claimant, _]) = narrow_links();
    links.mesh.machines.retain(|node, _| [follower, claimant].contains(node));
    // The follower takes no slots, so the claimant gets them all, and has no replica of alice's.
    for node in [follower, claimant] {
        links.inject(node, cluster_state_event(&[claimant], &[follower], Serving::Degraded));
    }
    let placement = Placement::compute(&view(&[1, 2, 3, 4].map(Incarnation)), SLOTS);
    let mut others = placement.slots_of(owner).filter(|slot| *slot != alice().slot(SLOTS));
    let owns = |links: &SlowLinks, slot| links.mesh.machines[&claimant].ownership().owns(slot);
    links.run(2_000);
    assert!(
        owns(&links, others.next().expect("another slot")) && !owns(&links, alice().slot(SLOTS))
    );
    links.run(10_000);
    assert!(owns(&links, alice().slot(SLOTS)));
    assert_eq!(
        links.mesh.machines[&claimant].status().counters.replication.slots_won_incomplete,
        0
    );
}

#[test]
fn a_node_that_claims_again_and_again_waits_for_no_copies_of_its_earlier_claims() {
    const CLAIMS: u64 = 40;
    let mut mesh = Mesh::new();
    let [owner, _, claimant] = mesh.roles();
    for _ in 0..5 {
        mesh.request(owner, large_publication(200_000));
    }
    let claim_of = |frame: &PeerFrame| match frame {
        PeerFrame::Pulled { claim, .. } => Some(*claim),
        _ => None,
    };

    let mut frames = Vec::new();
    for claim in 1..=CLAIMS {
        let slots = vec![SlotPositions { slot: alice().slot(SLOTS), streams: vec![], table: None }];
        let pull = PeerFrame::Pull { claim, pull: 100 + claim, slots };
        frames.extend(mesh.inject_frame(owner, claimant, pull));
    }
    let started: BTreeSet<u64> = frames.iter().filter_map(claim_of).collect();

    let mut served = BTreeSet::new();
    while !frames.is_empty() {
        for frame in std::mem::take(&mut frames) {
            let PeerFrame::Pulled { claim, pull, number, .. } = frame else { continue };
            let ack = PeerFrame::PulledAck { pull, number };
            served.insert(claim);
            frames.extend(mesh.inject_frame(owner, claimant, ack));
        }
    }
    assert_eq!(&served - &started, [CLAIMS].into());
}

#[test]
fn a_claimant_does_not_wait_for_the_publications_of_an_outdated_replica() {
    let mut mesh = Mesh::new();
    let [joiner, owner, follower, other] = four_nodes(&mut mesh);
    mesh.set_view(&[owner, follower, other]);
    mesh.machines.remove(&joiner);
    mesh.run(2_000);
    for _ in 0..5 {
        mesh.request(owner, large_publication(200_000));
    }
    // The slot moves to a new node, and the old follower keeps a replica that ends in the old epoch.
    let joiner = Incarnation(joiner.0 + RESTART_OFFSET);
    mesh.machines.insert(joiner, StateMachine::new(joiner, SETTINGS, 5));
    mesh.set_view(&[joiner, owner, follower, other]);
    mesh.run(2_000);
    assert!(mesh.machines[&joiner].ownership().owns(alice().slot(SLOTS)));
    mesh.publish(owner, "1");
    mesh.machines.remove(&joiner);
    let mut links = SlowLinks::new(mesh, 100, 10);
    for node in [owner, follower, other] {
        links.inject(node, cluster_state_event(&[owner, follower, other], &[], Serving::Full));
    }
    links.run(1_000);
    assert!(links.mesh.machines[&owner].ownership().owns(alice().slot(SLOTS)));
}

#[test]
fn the_last_registered_replicas_stay_until_there_is_a_new_set() {
    let mut mesh = Mesh::new();
    mesh.stable_membership = Some([1, 2, 3, 4].map(Incarnation).into());
    let nodes @ [owner, follower, successor, other] = four_nodes(&mut mesh);
    assert!(matches!(mesh.request(owner, set_large_value()), Reply::Values(_)));
    // Both of these frames would send the new replica set to the leaving nodes.
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Register { .. } | PeerFrame::Recalled { .. });
    for node in [owner, follower] {
        mesh.inject(node, Event::Leave);
    }
    let staying = view(&[successor, other]);
    let placement = Arc::new(Placement::compute(&staying, SLOTS));
    let cluster = Arc::new(ClusterState {
        memberships: [orbweb_members::names::sorted(
            [successor, other].iter().map(|node| NameHash::of(&name(*node))),
        )]
        .into(),
        view: staying,
        planned: placement.clone(),
        placement,
        ..mesh.machines[&owner].ownership().cluster_state().clone()
    });
    for node in nodes {
        mesh.inject(node, Event::ClusterState(cluster.clone()));
    }
    mesh.run(5_000);
    for node in [owner, follower] {
        mesh.release_replicas(node);
    }
    mesh.run(3_000);
    assert_eq!(mesh.drained, []);
    mesh.drop_if = |_| false;
    mesh.run(3_000);
    assert_eq!(mesh.drained.len(), 2);
}
