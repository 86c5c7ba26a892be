//! A slot moves to another owner, and its publications and subscribers move with it.
use super::*;
use crate::ownership::holding::COPY_BYTES;
use crate::protocol::backend::{EventKind, Wanted};

/// An outlook with `members` in its view. The `outsiders` are alive and own nothing.
fn outlook(members: &[Incarnation], outsiders: &[Incarnation], serving: Serving) -> Event {
    let placement = Arc::new(Placement::compute(&view(members), SLOTS));
    Event::Outlook(Arc::new(Outlook {
        view: view(members),
        planned: placement.clone(),
        placement,
        joining: vec![],
        live: members.iter().chain(outsiders).copied().collect(),
        copies: SETTINGS.copies,
        serving,
        ..Outlook::default()
    }))
}

/// Handles an event and all frames that follow from it, except the parts of copies. Returns each part with its
/// receiver, for the test to deliver.
fn hold_back_copies(mesh: &mut Mesh, node: Incarnation, event: Event) -> Vec<(Incarnation, Event)> {
    let (mut queue, mut parts) = (VecDeque::from([(node, event)]), Vec::new());
    while let Some((from, event)) = queue.pop_front() {
        let Some(core) = mesh.cores.get_mut(&from) else { continue };
        let mut actions = Vec::new();
        core.handle(event, Millis(mesh.now), &mut actions);
        for action in actions {
            let Action::Send(Sending { to, frame, .. }) = action else { continue };
            let arrivals =
                to.into_iter().map(|to| (to, Event::Frames { from, frames: vec![frame.clone()] }));
            match frame {
                PeerFrame::Pulled { .. } => parts.extend(arrivals),
                _ => queue.extend(arrivals),
            }
        }
    }
    parts
}

#[test]
fn a_leaving_follower_exits_only_when_another_node_has_its_replica() {
    let mut mesh = Mesh::new();
    let all @ [owner, leaving, third] = mesh.roles();
    mesh.publish(owner, "1");
    mesh.lost = |frame| matches!(frame, PeerFrame::Pulled { .. });
    mesh.tell(leaving, Event::Leave);
    for node in all {
        mesh.tell(node, outlook(&[owner, third], &[leaving], Serving::Full));
    }
    mesh.run(3_000);
    assert_eq!(mesh.drained, [], "the owner would have the only replica");
    mesh.lost = |_| false;
    mesh.tell(owner, link_up(third));
    mesh.run(3_000);
    assert_eq!(mesh.drained, [leaving]);
}

#[test]
fn a_claimant_waits_for_a_slow_copy_and_continues_its_stream() {
    const PUBLISHED: u64 = 5;
    let mut mesh = Mesh::new();
    let [owner, heir, holder] = mesh.roles();
    // The heir misses these publications. Each fills one part of a copy.
    let absent = mesh.cores.remove(&heir).expect("a node");
    mesh.see(&[owner, holder]);
    mesh.run(500);
    for _ in 0..PUBLISHED {
        let message = Message { data: vec![b' '; COPY_BYTES].into(), ..Message::default() };
        mesh.ask(owner, Ask::Operation(Body::Publish { message: Arc::new(message), key: None }));
    }
    mesh.cores.remove(&owner);
    mesh.show(&[holder], &[heir, holder], &[]);
    mesh.cores.insert(heir, absent);
    let parts = hold_back_copies(&mut mesh, heir, outlook(&[heir, holder], &[], Serving::Full));
    let next = mesh.begin(heir, alice(), publication("next"));
    // The whole copy takes longer than a claimant waits for a silent node.
    assert!(parts.len() as u64 >= PUBLISHED, "{} parts", parts.len());
    mesh.lost = |frame| matches!(frame, PeerFrame::Pulled { .. });
    for (to, part) in parts {
        mesh.run(400);
        mesh.tell(to, part);
    }
    mesh.lost = |_| false;
    mesh.run(1_500);
    let Some(Reply::Published { position: Some(position), .. }) = mesh.replies.get(&next) else {
        panic!("not published: {:?}", mesh.replies.get(&next));
    };
    assert_eq!(position.offset, PUBLISHED + 1);
}

#[test]
fn a_new_owner_delivers_to_a_gateway_that_only_another_node_sees() {
    let mut mesh = Mesh::new();
    let (all @ [owner, heir, third], gateway) = (mesh.roles(), Incarnation(9));
    mesh.cores.insert(gateway, Core::new(gateway, SETTINGS, 9));
    mesh.show(&[gateway], &all, &[]);
    mesh.attach(gateway, 1);
    mesh.cores.remove(&owner);
    mesh.tell(third, outlook(&[heir, third], &[gateway], Serving::Full));
    mesh.tell(heir, outlook(&[heir, third], &[], Serving::Full));
    mesh.publish(heir, "1");
    assert_eq!(mesh.publications(), [(gateway, "1".to_owned())]);
}

#[test]
fn requests_that_waited_for_a_claim_do_not_undo_later_subscriptions() {
    let mut mesh = Mesh::new();
    let all @ [owner, heir, third] = mesh.roles();
    for core in mesh.cores.values_mut() {
        core.want_events(Wanted { connections: true, ..Wanted::default() });
    }
    mesh.attach(heir, 1);
    // By the heir's view, the slot belongs to it, but it may not claim yet. So the requests of its clients wait.
    mesh.tell(heir, outlook(&[heir, third], &[owner], Serving::No));
    mesh.begin(heir, alice(), Ask::Unsubscribe { client: ClientId(1) });
    let subscribe = Ask::Subscribe { client: ClientId(2), info: None, recover: Recover::No };
    mesh.begin(heir, alice(), subscribe);
    for node in all {
        mesh.tell(node, outlook(&[heir, third], &[owner], Serving::Full));
    }
    mesh.run(1_500);
    // The backend confirms each batch, and then gets the next.
    let mut events = Vec::new();
    while let Some((node, EventBatch { slot, number, events: batch })) = mesh.batches.pop() {
        if node == heir {
            events.extend(batch.into_iter().map(|event| event.kind));
            mesh.tell(node, Event::Told { slot, number });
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
