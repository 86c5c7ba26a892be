//! Regression tests for bugs that the simulations found, each reduced to the frames that reproduce it.
use super::*;
use orbweb_protocol::backend::EventFilter;
use orbweb_protocol::ids::{Epoch, StreamEpoch};
use orbweb_protocol::message::{OperationId, Publication};
use orbweb_protocol::peer::{
    ChannelInterest, DetachedPublication, DetachedSnapshot, EntrySnapshot, InterestSpan,
    LastPosition, SlotComparison, SlotDigest, SlotInterest,
};
use orbweb_protocol::user::Stamp;
use orbweb_slots::slot_data::{ChangeSource, NewPublication, SlotData};

#[test]
fn an_owner_responds_to_a_requester_that_has_made_no_promise() {
    let mut mesh = Mesh::new();
    let nodes = mesh.roles();
    mesh.publish(nodes[0], "1");
    let newcomer = Incarnation(4);
    mesh.machines.insert(newcomer, StateMachine::new(newcomer, SETTINGS, 4));
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Owned { .. });
    mesh.set_view_on(&[newcomer], &nodes, &[]);
    assert_eq!(mesh.history_len(newcomer), Ok(1));
    let promised = mesh.machines[&newcomer].ownership().promised(alice().slot(SLOTS));
    assert_eq!(promised, Epoch::NONE);
}

#[test]
fn a_requester_ahead_of_the_owner_is_not_reset_while_missing_nodes_may_have_the_data() {
    let mut mesh = Mesh::new();
    let [dead, owner, requester] = mesh.roles();
    mesh.publish(requester, "1");
    mesh.kill(dead);
    mesh.run(1_000);
    let slot = alice().slot(SLOTS);
    let last_position =
        mesh.machines[&owner].ownership().slot_data(slot).expect("a replica").last_positions()[0]
            .position;
    let is_reset = |mesh: &mut Mesh| {
        let position = Some(Position { offset: last_position.offset + 5, ..last_position });
        let channel = ChannelInterest {
            latest_time_ms: None,
            channel: alice(),
            options: OPTIONS,
            position,
            present: vec![],
        };
        let interest = SlotInterest { slot, channels: vec![channel] };
        let frame = PeerFrame::Interest { interest, span: InterestSpan::default() };
        let resets = |frame: &PeerFrame| {
            matches!(frame, PeerFrame::StreamLost { .. } | PeerFrame::DigestResponse { .. })
        };
        mesh.inject_frame(owner, requester, frame).iter().any(resets)
    };
    assert!(
        !is_reset(&mut mesh),
        "the dead node may return with the publications that the requester has delivered"
    );
    mesh.run(6_000);
    assert!(is_reset(&mut mesh));
}

#[test]
fn a_slot_is_compared_until_no_stale_query_can_reach_an_owner() {
    for by_owner in [true, false] {
        let mut mesh = Mesh::new();
        let [owner, other, requester] = mesh.roles();
        mesh.connect(requester, 1);
        mesh.disconnect(requester, 1);
        let (slot, mut compared) = (alice().slot(SLOTS), Vec::new());
        let from = if by_owner { owner } else { other };
        let mut machine = mesh.machines.remove(&requester).expect("a node");
        let started_at = mesh.now;
        for now in (started_at..started_at + 40_000).step_by(50) {
            let mut actions = Vec::new();
            machine.handle(Event::Tick, Millis(now), &mut actions);
            let sends_digest = |action: &Action| match action {
                Action::Send(OutgoingFrame { frame: PeerFrame::Digest { slots }, .. }) => {
                    slots.iter().any(|SlotDigest { slot: digest_slot, .. }| *digest_slot == slot)
                }
                _ => false,
            };
            if actions.iter().any(sends_digest) {
                compared.push(now - started_at);
                let slots = vec![SlotComparison {
                    slot,
                    equal: true,
                    positions_digest: 1,
                    members_digest: None,
                }];
                let frames = vec![PeerFrame::DigestResponse { slots }];
                machine.handle(Event::Frames { from, frames }, Millis(now), &mut Vec::new());
            }
        }
        let last = *compared.last().expect("a comparison");
        assert!(last > 2 * OPERATION_TIMEOUT_MS, "{compared:?}");
        assert_eq!(
            last < 20_000,
            by_owner,
            "only the owner can stop the comparisons: {compared:?}"
        );
    }
}

#[test]
fn an_owner_appends_detached_publications_even_if_a_stream_in_the_snapshot_has_a_gap() {
    let mut mesh = Mesh::new();
    let [owner, replica, third] = mesh.roles();
    let slot = alice().slot(SLOTS);
    mesh.publish(third, "1");
    let digest = SlotDigest { slot, digest: 1 };
    let sent = mesh.inject_frame(owner, replica, PeerFrame::OrphanReport { slots: vec![digest] });
    let pull = sent.iter().find_map(|frame| match frame {
        PeerFrame::Pull { pull, .. } => Some(*pull),
        _ => None,
    });
    // The snapshot continues alice's inbox from a position that the owner doesn't have.
    let slot_data = |mesh: &Mesh| mesh.machines[&owner].ownership().slot_data(slot).cloned();
    let mut theirs = slot_data(&mesh).expect("a replica");
    let last_position = theirs.last_positions()[0].position;
    let at = |offset| Position { offset, ..last_position };
    for number in 2..=4 {
        let operation = OperationId { requester: third, number };
        let StreamEpoch { epoch, index } = last_position.epoch;
        let new = NewPublication::new(alice(), OPTIONS, operation, Arc::default());
        let change = theirs.next_publication(new, Stamp { epoch, index });
        theirs.apply(&change, ChangeSource::Proposal(&EventFilter::default()), Millis(mesh.now));
    }
    let known_positions = [LastPosition { channel: alice(), position: at(3) }];
    let mut snapshots = theirs.snapshot_parts(slot, &known_positions, Millis(mesh.now));
    let mut names = (0..).map(|n| Channel::parse(&format!("c{n}")).expect("a valid name"));
    let channel = names.find(|channel| channel.slot(SLOTS) == slot).expect("a channel in the slot");
    let epoch = StreamEpoch { epoch: Epoch { term: 1, owner: replica }, index: 1 };
    let publication = Publication { epoch, offset: 4, message: Arc::default() };
    let operation = OperationId { requester: replica, number: 9 };
    let entry = EntrySnapshot { publication, operation, ttl_ms: 60_000 };
    let previous = Position { epoch, offset: 3 };
    let publication = DetachedPublication { options: OPTIONS, previous, entry };
    snapshots[0].detached.push(DetachedSnapshot { channel: channel.clone(), publication });
    let pull = pull.expect("the owner pulls a snapshot");
    let pulled = PeerFrame::Pulled { claim: 0, pull, number: 1, snapshots, last: true };
    let responses = mesh.inject_frame(owner, replica, pulled);
    assert!(
        responses.contains(&PeerFrame::PulledAck { pull, number: 0 }),
        "the snapshot is rejected"
    );
    mesh.run(200);
    let slot_data: SlotData = slot_data(&mesh).expect("a replica");
    assert_eq!(slot_data.stream(&alice()).map(|stream| stream.len()), Some(1));
    let reattached = slot_data.stream(&channel).map(|stream| stream.len());
    assert_eq!((reattached, slot_data.detached_count()), (Some(1), 0));
}

#[test]
fn a_late_retry_of_a_refused_publication_does_not_break_the_senders_order() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.inject(
        owner,
        Event::Headroom([(follower, orbweb_protocol::headroom::Headroom::Exhausted)].into()),
    );
    // The requester receives no response, and the others consider it dead for a while.
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Result { .. });
    let refused = mesh.start_request(requester, alice(), publication("1"));
    mesh.inject(owner, Event::Headroom(BTreeMap::new()));
    mesh.start_request(requester, alice(), publication("2"));
    mesh.set_view_on(&[owner, follower], &[owner, follower], &[]);
    mesh.run(2_500);
    mesh.drop_if = |_| false;
    mesh.set_view(&[owner, follower, requester]);
    mesh.run(1_000);
    assert_eq!(mesh.replies[&refused], Reply::Failed(ErrorCode::Internal));
    assert_eq!(history_data(&mut mesh, owner), ["2"]);
}

#[test]
fn a_publication_that_timed_out_is_not_appended_after_later_ones() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Operation(_));
    let late = mesh.start_request(requester, alice(), publication("1"));
    let (_, held) = mesh.dropped.pop().expect("the operation");
    mesh.run(OPERATION_TIMEOUT_MS + 100);
    assert_eq!(mesh.replies[&late], Reply::Failed(ErrorCode::Internal));
    mesh.drop_if = |_| false;
    mesh.publish(requester, "2");
    // A claimant may have parked the first one, and serves it when it has won the slot.
    mesh.kill(owner);
    mesh.inject(follower, Event::Frames { from: requester, frames: vec![held.frame] });
    mesh.publish(requester, "3");
    assert_eq!(history_data(&mut mesh, follower), ["2", "3"]);
}

#[test]
fn a_frame_that_names_its_receiver_as_the_sender_is_dropped() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    mesh.start_request(requester, alice(), publication("1"));
    let (_, held) = mesh.dropped.pop().expect("the change for the follower");
    assert_eq!(mesh.inject_frame(owner, owner, held.frame), []);
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    assert_eq!(history_data(&mut mesh, requester), ["1"]);
}

/// The payloads in the history of alice's inbox.
/// Stalls the node of the only subscriber of an empty stream, for so long that the stream becomes idle.
fn stall_subscriber(role: usize) -> (Mesh, Incarnation, StateMachine) {
    let mut mesh =
        Mesh::with_settings(SETTINGS, ChannelOptions { history_ttl_ms: 2_000, ..OPTIONS });
    let node = mesh.roles()[role];
    mesh.connect(node, 1);

    let stalled = mesh.machines.remove(&node).expect("a node");
    let others: Vec<Incarnation> = mesh.machines.keys().copied().collect();
    mesh.set_view(&others);
    mesh.run(6_000);
    (mesh, node, stalled)
}

#[test]
fn an_empty_stream_is_kept_for_the_subscriber_of_a_stalled_node() {
    for role in 0..3 {
        let (mut mesh, node, stalled) = stall_subscriber(role);
        mesh.machines.insert(node, stalled);
        mesh.set_view(&mesh.machines.keys().copied().collect::<Vec<_>>());
        mesh.run(1_000);

        mesh.publish(node, "1");
        assert_eq!(mesh.take_publications(), [(node, "1".to_owned())], "role {role}");
        mesh.run(20_000);
        assert_eq!(mesh.gaps, [], "role {role}");
    }
}

#[test]
fn an_empty_stream_is_deleted_if_the_node_of_its_subscriber_does_not_return() {
    let (mut mesh, ..) = stall_subscriber(2);
    mesh.run(6_000);

    for machine in mesh.machines.values() {
        let data = machine.ownership().slot_data(alice().slot(SLOTS));
        assert!(data.and_then(|it| it.stream(&alice())).is_none());
    }
}

fn history_data(mesh: &mut Mesh, node: Incarnation) -> Vec<Bytes> {
    let history = HistoryQuery { limit: 10, since: None, reverse: false, bytes: u32::MAX };
    let read = into_response(mesh.request(node, RequestKind::Read(Query::History(history))));
    let Ok(Response::History { publications, .. }) = read else { panic!("no history: {read:?}") };
    publications.iter().map(|it| it.message.data.clone()).collect()
}
