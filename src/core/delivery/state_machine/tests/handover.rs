//! A slot moves to another owner, and its publications and subscribers move with it.
use super::*;
use orbweb_protocol::backend::{EventFilter, EventKind};
use orbweb_protocol::peer::SNAPSHOT_PART_BYTES;

/// A cluster state with `members` in its view. The `non_members` are alive and own no slots.
pub(super) fn cluster_state_event(
    members: &[Incarnation],
    non_members: &[Incarnation],
    serving: Serving,
) -> Event {
    let placement = Arc::new(Placement::compute(&view(members), SLOTS));
    Event::ClusterState(Arc::new(ClusterState {
        view: view(members),
        planned: placement.clone(),
        placement,
        joining: vec![],
        live: members.iter().chain(non_members).copied().collect(),
        copies: SETTINGS.copies,
        serving,
        ..ClusterState::default()
    }))
}

/// Handles an event and all resulting frames, except snapshot chunks. Returns each chunk with its receiver, for the
/// test to deliver.
fn withhold_snapshots(
    mesh: &mut Mesh,
    node: Incarnation,
    event: Event,
) -> Vec<(Incarnation, Event)> {
    let (mut queue, mut chunks) = (VecDeque::from([(node, event)]), Vec::new());
    while let Some((from, event)) = queue.pop_front() {
        let Some(machine) = mesh.machines.get_mut(&from) else { continue };
        let mut actions = Vec::new();
        machine.handle(event, Millis(mesh.now), &mut actions);
        for action in actions {
            let Action::Send(OutgoingFrame { to, frame, .. }) = action else { continue };
            let arrivals =
                to.into_iter().map(|to| (to, Event::Frames { from, frames: vec![frame.clone()] }));
            match frame {
                PeerFrame::Pulled { .. } => chunks.extend(arrivals),
                _ => queue.extend(arrivals),
            }
        }
    }
    chunks
}

#[test]
fn a_leaving_follower_exits_only_when_another_node_has_its_replica() {
    let mut mesh = Mesh::new();
    let all @ [owner, leaving, third] = mesh.roles();
    mesh.publish(owner, "1");
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Pulled { .. });
    mesh.inject(leaving, Event::Leave);
    for node in all {
        mesh.inject(node, cluster_state_event(&[owner, third], &[leaving], Serving::Full));
    }
    mesh.run(3_000);
    assert_eq!(mesh.drained, [], "the owner would have the only replica");
    mesh.drop_if = |_| false;
    mesh.inject(owner, link_up(third));
    mesh.run(3_000);
    assert_eq!(mesh.drained, [leaving]);
}

#[test]
fn a_claimant_waits_for_a_slow_snapshot_and_continues_its_stream() {
    const PUBLISHED: u64 = 5;
    let mut mesh = Mesh::new();
    let [owner, successor, replica] = mesh.roles();
    // The successor misses these publications. Each fills one snapshot chunk.
    let offline = mesh.machines.remove(&successor).expect("a node");
    mesh.set_view(&[owner, replica]);
    mesh.run(500);
    for _ in 0..PUBLISHED {
        let message =
            Message { data: vec![b' '; SNAPSHOT_PART_BYTES].into(), ..Message::default() };
        mesh.request(
            owner,
            RequestKind::Operation(OperationBody::Publish {
                message: Arc::new(message),
                key: None,
            }),
        );
    }
    mesh.machines.remove(&owner);
    mesh.set_view_on(&[replica], &[successor, replica], &[]);
    mesh.machines.insert(successor, offline);
    let chunks = withhold_snapshots(
        &mut mesh,
        successor,
        cluster_state_event(&[successor, replica], &[], Serving::Full),
    );
    let next = mesh.start_request(successor, alice(), publication("next"));
    // The snapshot transfer takes longer than a claimant waits for an unresponsive node.
    assert!(chunks.len() as u64 >= PUBLISHED, "{} chunks", chunks.len());
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Pulled { .. });
    for (to, chunk) in chunks {
        mesh.run(400);
        mesh.inject(to, chunk);
    }
    mesh.drop_if = |_| false;
    mesh.run(1_500);
    let Some(Reply::Published { position: Some(position), .. }) = mesh.replies.get(&next) else {
        panic!("not published: {:?}", mesh.replies.get(&next));
    };
    assert_eq!(position.offset, PUBLISHED + 1);
}

#[test]
fn a_new_follower_stores_later_writes_if_an_expiry_overtakes_its_snapshot() {
    let mut mesh = Mesh::new();
    let all @ [owner, joining, third] = mesh.roles();
    mesh.set_view_on(&all, &[owner, third], &[]);
    mesh.run(1_000);
    assert_eq!(locks::is_granted(mesh.request(owner, locks::set_with_ttl(300))), Ok(true));
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Pulled { .. });
    mesh.set_view_on(&all, &[owner, third], &[joining]);
    // The owner logs the removal of the key, which the snapshot still has.
    mesh.run(400);
    mesh.deliver_dropped();
    mesh.set_view(&all);
    mesh.run(1_000);
    assert_eq!(locks::is_granted(mesh.request(owner, locks::lock("b"))), Ok(true));
    let replica = mesh.machines[&joining].ownership().slot_data(alice().slot(SLOTS));
    let value = replica.expect("a replica").values.value(&locks::key(), Millis(mesh.now));
    assert_eq!(value.map(|value| value.bytes), Some("b".into()));
}

#[test]
fn a_new_owner_delivers_to_a_requester_that_only_another_node_sees() {
    let mut mesh = Mesh::new();
    let (all @ [owner, successor, third], requester) = (mesh.roles(), Incarnation(9));
    mesh.machines.insert(requester, StateMachine::new(requester, SETTINGS, 9));
    mesh.set_view_on(&[requester], &all, &[]);
    mesh.connect(requester, 1);
    mesh.machines.remove(&owner);
    mesh.inject(third, cluster_state_event(&[successor, third], &[requester], Serving::Full));
    mesh.inject(successor, cluster_state_event(&[successor, third], &[], Serving::Full));
    mesh.publish(successor, "1");
    assert_eq!(mesh.take_publications(), [(requester, "1".to_owned())]);
}

#[test]
fn requests_parked_during_a_claim_do_not_undo_later_subscriptions() {
    let mut mesh = Mesh::new();
    let all @ [owner, successor, third] = mesh.roles();
    for machine in mesh.machines.values_mut() {
        machine.set_webhook_filter(EventFilter { connections: true, ..EventFilter::default() });
    }
    mesh.connect(successor, 1);
    // In the successor's view the slot belongs to it, but it may not claim yet. So its clients' requests are parked.
    mesh.inject(successor, cluster_state_event(&[successor, third], &[owner], Serving::No));
    mesh.start_request(successor, alice(), RequestKind::Unsubscribe { client: ClientId(1) });
    let subscribe =
        RequestKind::Subscribe { client: ClientId(2), info: None, recover: Recover::No };
    mesh.start_request(successor, alice(), subscribe);
    for node in all {
        mesh.inject(node, cluster_state_event(&[successor, third], &[owner], Serving::Full));
    }
    mesh.run(1_500);
    // The backend acknowledges each batch, and then gets the next.
    let mut events = Vec::new();
    while let Some((node, EventBatch { slot, number, events: batch })) = mesh.webhook_batches.pop()
    {
        if node == successor {
            events.extend(batch.into_iter().map(|event| event.kind));
            mesh.inject(node, Event::WebhooksAcked { slot, number });
            mesh.run(100);
        }
    }
    let connections = events.iter().map(|kind| match kind {
        EventKind::Connected { client, .. } => (client.0, true),
        EventKind::Disconnected { client, .. } => (client.0, false),
        other => panic!("{other:?}"),
    });
    assert_eq!(connections.collect::<Vec<_>>(), [(1, true), (1, false), (2, true)]);
}
