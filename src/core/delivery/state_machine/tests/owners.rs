//! Slots that change owners: which reads a new owner serves, and which replicas other nodes drop.
use super::*;
use orbweb_protocol::ids::{Epoch, StreamEpoch};
use orbweb_protocol::message::{OperationId, Publication};
use orbweb_protocol::peer::{
    AckedOrphan, Change, EntrySnapshot, FollowRequest, RangeTerm, SlotRange, SlotTail,
};
use orbweb_slots::slot_data::SlotData;

#[test]
fn a_new_owner_serves_reads_immediately_after_a_single_failure() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.publish(requester, "1");
    mesh.kill(owner);
    assert_eq!(mesh.history_len(requester), Ok(1));
}

#[test]
fn a_new_owner_serves_no_reads_while_a_live_node_is_unresponsive() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.publish(requester, "1");
    mesh.set_attribute(requester, "k", "1");
    let slot = alice().slot(SLOTS);
    let members_with = |unresponsive| [follower, requester, unresponsive];
    let keeps_slot_on_follower = |unresponsive: &_| {
        Placement::compute(&view(&members_with(*unresponsive)), SLOTS).preferred_owner(slot)
            == Some(follower)
    };
    let unresponsive =
        (4..).map(Incarnation).find(keeps_slot_on_follower).expect("a node that gets other slots");
    mesh.machines.remove(&owner);
    mesh.set_view(&members_with(unresponsive));
    mesh.run(1_500);
    assert!(mesh.machines[&follower].ownership().owns(slot));
    assert_eq!(mesh.history_len(requester), Err(ErrorCode::Internal));
    assert_eq!(
        mesh.request(requester, RequestKind::Read(Query::Attributes(None))),
        Reply::Failed(ErrorCode::Internal)
    );
    mesh.machines.insert(unresponsive, StateMachine::new(unresponsive, SETTINGS, 4));
    mesh.set_view_on(&[unresponsive], &members_with(unresponsive), &[]);
    mesh.run(1_500);
    assert_eq!(mesh.history_len(requester), Ok(1));
    assert_eq!(mesh.attributes(requester), single_attribute("k", "1"));
}

#[test]
fn a_claimant_with_fewer_promises_than_the_replication_factor_wins_no_slot() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    let slot = alice().slot(SLOTS);
    let claims = |mesh: &Mesh| {
        let ownership = mesh.machines[&follower].ownership();
        (ownership.promised(slot).owner == follower, ownership.owns(slot))
    };
    mesh.publish(requester, "1");
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Promise { .. });
    mesh.kill(owner);
    mesh.run(3_000);
    assert_eq!(claims(&mesh), (true, false));
    // Nor does it take the slot while that belongs to another node.
    mesh.set_view_on(&[follower], &[requester], &[]);
    mesh.drop_if = |_| false;
    mesh.run(3_000);
    assert_eq!(claims(&mesh), (true, false));
    mesh.set_view(&[follower, requester]);
    mesh.run(1_500);
    assert_eq!(claims(&mesh), (true, true));
    assert_eq!(mesh.history_len(requester), Ok(1));
}

#[test]
fn a_node_known_only_from_peers_is_awaited_no_longer_than_one_seen_failing() {
    let mut mesh = Mesh::new();
    let [dead, one, other] = mesh.roles();
    let newcomer = Incarnation(4);
    mesh.machines.remove(&dead);
    mesh.machines.insert(newcomer, StateMachine::new(newcomer, SETTINGS, 4));
    let nodes = [one, other, newcomer];
    let channel = channel_owned_by(newcomer, &nodes);
    // The others haven't detected the failure when the new node claims.
    mesh.set_view_on(&[newcomer], &nodes, &[]);
    mesh.run(60);
    let started_at = mesh.now;
    mesh.set_view_on(&[one, other], &nodes, &[]);
    let is_readable_at = |mesh: &mut Mesh, ms: u64| {
        mesh.run(started_at + ms - 100 - mesh.now);
        can_read_history(mesh, newcomer, &channel)
    };
    assert!(!is_readable_at(&mut mesh, 1_500), "the dead node may have acknowledged data");
    assert!(!is_readable_at(&mut mesh, 4_900));
    assert!(is_readable_at(&mut mesh, 5_200));
}

#[test]
fn a_new_node_learns_which_nodes_failed_before_it_joined() {
    let mut mesh = Mesh::new();
    let [dead, dead_too, one] = mesh.roles();
    let newcomer = Incarnation(4);
    for node in [dead, dead_too].iter() {
        mesh.machines.remove(node);
    }
    mesh.machines.insert(newcomer, StateMachine::new(newcomer, SETTINGS, 4));
    let channel = channel_owned_by(newcomer, &[one, newcomer]);
    let failed_at = mesh.now;
    mesh.set_view(&[one, newcomer]);
    for (ms, is_readable) in [(1_500, false), (4_900, false), (5_200, true)] {
        mesh.run(failed_at + ms - 100 - mesh.now);
        assert_eq!(can_read_history(&mut mesh, newcomer, &channel), is_readable, "after {ms} ms");
    }
}

/// A channel that belongs to `owner` among these nodes.
fn channel_owned_by(owner: Incarnation, nodes: &[Incarnation]) -> Channel {
    let placement = Placement::compute(&view(nodes), SLOTS);
    let mut channels = (0..100).map(|n| Channel::parse(&format!("c{n}")).expect("a valid name"));
    let is_owned =
        |channel: &Channel| placement.preferred_owner(channel.slot(SLOTS)) == Some(owner);
    channels.find(is_owned).expect("a channel of this owner")
}

/// Whether a node can read the history of a channel.
fn can_read_history(mesh: &mut Mesh, node: Incarnation, channel: &Channel) -> bool {
    let history = HistoryQuery { limit: 10, since: None, reverse: false, bytes: u32::MAX };
    matches!(
        mesh.request_on(node, channel.clone(), RequestKind::Read(Query::History(history))),
        Reply::Read(_)
    )
}

#[test]
fn an_empty_record_is_removed_from_all_replicas() {
    let mut mesh = Mesh::new();
    let nodes = mesh.roles();
    mesh.set_attribute(nodes[0], "k", "1");
    mesh.request(
        nodes[2],
        RequestKind::Operation(OperationBody::User(UserChange::Delete { key: "k".into() })),
    );
    let slot = alice().slot(SLOTS);
    let replicas = |mesh: &Mesh| {
        let slot_data =
            mesh.machines.values().filter_map(|machine| machine.ownership().slot_data(slot));
        slot_data.filter(|slot_data| slot_data.user(&alice()).is_some()).count()
    };
    assert_eq!(replicas(&mesh), 2);
    mesh.now += 239_000;
    mesh.run(200);
    assert_eq!(replicas(&mesh), 2);
    mesh.now += 1_000;
    mesh.run(200);
    assert_eq!(replicas(&mesh), 0);
}

#[test]
fn an_orphaned_replica_is_dropped_once_the_owner_has_its_data() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.set_attribute(owner, "k", "1");
    let slot = alice().slot(SLOTS);
    let has_replica = |mesh: &Mesh, node: Incarnation| {
        let slot_data = mesh.machines[&node].ownership().slot_data(slot);
        slot_data.is_some_and(|slot_data| slot_data.user(&alice()).is_some())
    };
    // Without the follower, the third node has the second replica.
    mesh.set_view(&[owner, third]);
    mesh.run(500);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::OrphanAck { .. });
    mesh.set_view(&[owner, follower, third]);
    mesh.run(500);
    assert!([owner, follower, third].into_iter().all(|node| has_replica(&mesh, node)));
    mesh.now += 121_000;
    mesh.run(6_000);
    assert!(has_replica(&mesh, third), "the owner hasn't confirmed that it has the data");
    mesh.drop_if = |_| false;
    mesh.run(6_000);
    let remaining = [owner, follower, third].map(|node| has_replica(&mesh, node));
    assert_eq!(remaining, [true, true, false]);
}

#[test]
fn an_orphaned_replica_is_counted_until_the_owner_confirms_its_data() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let orphans = |mesh: &Mesh| {
        [owner, follower, third]
            .map(|node| mesh.machines[&node].ownership().replication_report().pending_handoff)
    };
    mesh.set_attribute(owner, "k", "1");
    mesh.run(100);
    assert_eq!(orphans(&mesh), [0, 0, 0], "data from the owner is not orphaned");
    // The others declare the owner dead. The follower then owns data that only it and the third node store.
    mesh.set_view(&[follower, third]);
    mesh.run(3_000);
    mesh.set_attribute(follower, "k", "2");
    mesh.drop_if = |frame| matches!(frame, PeerFrame::OrphanAck { .. });
    mesh.set_view(&[owner, follower, third]);
    mesh.run(6_000);
    assert!(mesh.machines[&owner].ownership().owns(alice().slot(SLOTS)));
    let counts = orphans(&mesh);
    assert!(counts[1] > 0 && counts[2] > 0, "the owner hasn't confirmed the data: {counts:?}");
    mesh.drop_if = |_| false;
    mesh.run(2_500);
    assert_eq!(orphans(&mesh), [0, 0, 0]);
    assert_eq!(mesh.attributes(third), single_attribute("k", "2"));
}

#[test]
fn a_replica_promised_to_a_failed_claimant_still_reaches_the_owner() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let slot = alice().slot(SLOTS);
    mesh.set_attribute(owner, "k", "1");
    // The third node has a replica that is no longer needed.
    mesh.set_view(&[owner, third]);
    mesh.run(500);
    mesh.set_view(&[owner, follower, third]);
    mesh.run(6_000);
    let orphans =
        |mesh: &Mesh| mesh.machines[&third].ownership().replication_report().pending_handoff;
    assert_eq!(orphans(&mesh), 0);
    let (dead, term) = (Incarnation(99), 50);
    let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term }];
    let prepare = PeerFrame::Prepare { claim: 1, attempt: 1, slots, live_hash: 0 };
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Fenced { .. });
    mesh.inject(third, Event::Frames { from: dead, frames: vec![prepare] });
    mesh.run(100);
    mesh.drop_if = |_| false;
    assert_eq!(orphans(&mesh), 1, "the owner's confirmation is no longer valid");
    mesh.run(6_000);
    assert_eq!(orphans(&mesh), 0);
    let owner = mesh.machines[&owner].ownership();
    assert!(owner.owns(slot) && owner.promised(slot).term > term, "the owner has claimed again");
}

#[test]
fn a_follower_drops_publications_that_the_owner_has_reappended_and_evicted() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let slot = alice().slot(SLOTS);
    // The follower starts a branch that no other node has.
    let offline = mesh.machines.remove(&owner).expect("a node");
    mesh.set_view(&[follower, third]);
    mesh.run(500);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    for _ in 0..5 {
        let message = Arc::new(Message::default());
        mesh.start_request(
            follower,
            alice(),
            RequestKind::Operation(OperationBody::Publish { message, key: None }),
        );
    }
    mesh.drop_if = |_| false;
    // The owner starts another branch with a later epoch. The publications of the first branch are appended to it
    // afterwards.
    mesh.machines.insert(owner, offline);
    let offline = mesh.machines.remove(&follower).expect("a node");
    mesh.set_view(&[owner, third]);
    let message = Arc::new(Message::default());
    let first = mesh.start_request(
        owner,
        alice(),
        RequestKind::Operation(OperationBody::Publish { message, key: None }),
    );
    mesh.run(2_000);
    assert!(matches!(mesh.replies.remove(&first), Some(Reply::Published { .. })));
    mesh.machines.insert(follower, offline);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Follow { .. });
    mesh.set_view(&[owner, follower, third]);
    mesh.run(2_000);
    assert_eq!(mesh.history_len(owner), Ok(6));
    for _ in 0..OPTIONS.history_size {
        mesh.publish(owner, "later");
    }
    let slot_data = |mesh: &Mesh, node| {
        mesh.machines[&node].ownership().slot_data(slot).expect("a replica").clone()
    };
    assert_eq!(slot_data(&mesh, follower).stream(&alice()).map(|stream| stream.len()), Some(5));
    mesh.drop_if = |_| false;
    mesh.run(5_000);
    let (ours, theirs) = (slot_data(&mesh, owner), slot_data(&mesh, follower));
    assert_eq!(theirs.last_positions(), ours.last_positions());
    assert_eq!((ours.detached_count(), theirs.detached_count()), (0, 0));
}

#[test]
fn a_follower_keeps_a_publication_logged_at_an_old_position_until_it_is_reattached() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let slot = alice().slot(SLOTS);
    let machine = mesh.machines.get_mut(&follower).expect("a node");
    let term = machine.ownership().promised(slot).term;
    let mut inject = |frame| {
        let mut actions = Vec::new();
        machine.handle(
            Event::Frames { from: owner, frames: vec![frame] },
            Millis(600),
            &mut actions,
        );
        let pulls = actions.into_iter().find_map(|action| match action {
            Action::Send(OutgoingFrame { frame: PeerFrame::Pull { pull, .. }, .. }) => Some(pull),
            _ => None,
        });
        (
            pulls,
            machine.ownership().slot_data(slot).map(|slot_data| slot_data.publications().count()),
        )
    };
    // The publication has another owner's epoch, and comes after everything in the snapshot below.
    let epoch = StreamEpoch { epoch: Epoch { term: term - 1, owner: third }, index: 1 };
    let publication = Publication { epoch, offset: 3, message: Arc::default() };
    let operation = OperationId { requester: third, number: 3 };
    let entry = EntrySnapshot { publication, operation, ttl_ms: 60_000 };
    let (channel, options) = (alice(), OPTIONS);
    let change =
        Change::Publish { channel, options, previous: None, entry, key: None, event: None };
    let changes = [Arc::new(change)].into();
    let tail =
        SlotTail { slot, term, from: 0, after: 0, changes, committed: 0, commit_on_receipt: false };
    assert_eq!(inject(PeerFrame::Replicate { tails: vec![tail] }), (None, Some(1)));
    let followed = FollowRequest {
        slot,
        term,
        number: 1,
        digest: 1,
        committed: false,
        urgent: false,
        is_large: false,
    };
    let (Some(pull), Some(1)) = inject(PeerFrame::Follow { slots: vec![followed] }) else {
        panic!("no snapshot was requested")
    };
    let snapshots = SlotData::default().snapshot_parts(slot, &[], Millis(600));
    let pulled = PeerFrame::Pulled { claim: 0, pull, number: 1, snapshots, last: true };
    assert_eq!(inject(pulled), (None, Some(1)), "it was acknowledged as stored");
    let kept = PeerFrame::OrphanAck {
        slots: vec![AckedOrphan { slot, digest: 0, is_full_replica: true }],
    };
    assert_eq!(inject(kept), (None, Some(1)));
}

#[test]
fn a_slot_moves_to_a_joining_node_once_and_parks_nothing_even_if_views_lag() {
    let mut mesh = Mesh::new();
    let (old, slot) = (mesh.roles(), alice().slot(SLOTS));
    let members_with = |node| [&old[..], &[node]].concat();
    let gets_slot = |node: &Incarnation| {
        let placement = Placement::compute(&view(&members_with(*node)), SLOTS);
        placement.preferred_owner(slot) == Some(*node)
    };
    let joiner = (4..).map(Incarnation).find(gets_slot).expect("a node that alice will belong to");
    mesh.set_attribute(old[0], "k", "1");
    mesh.machines.insert(joiner, StateMachine::new(joiner, SETTINGS, 4));
    mesh.set_view_on(&members_with(joiner), &old, &[joiner]);
    // After this time, no node still backs off because of a recently won claim.
    mesh.run(11_000);
    let won = |mesh: &Mesh| {
        old.map(|node| {
            mesh.machines
                .get(&node)
                .map(|machine| machine.ownership().counters().replication.slots_won)
        })
    };
    let before = won(&mesh);
    mesh.set_view_on(&[joiner], &members_with(joiner), &[]);
    let mut value = 1;
    for requester in [old, old].concat() {
        value += 1;
        let set = UserChange::Set { key: "k".into(), value: Bytes::from(value.to_string()) };
        let number = mesh.start_request(
            requester,
            alice(),
            RequestKind::Operation(OperationBody::User(set)),
        );
        assert_eq!(
            mesh.replies.remove(&number),
            Some(Reply::Changed { copies: 2 }),
            "without delay"
        );
        mesh.run(20);
    }
    mesh.set_view_on(&old, &members_with(joiner), &[]);
    mesh.run(1_000);
    assert_eq!(won(&mesh), before, "no node reclaimed a slot");
    assert!(mesh.machines[&joiner].ownership().owns(slot));
    assert_eq!(mesh.attributes(old[1]), single_attribute("k", &value.to_string()));
}

#[test]
fn a_member_on_probation_delays_no_claim() {
    let mut mesh = Mesh::new();
    let all @ [owner, follower, third] = mesh.roles();
    let slot = alice().slot(SLOTS);
    mesh.set_view_on(&all, &[follower, third], &[owner]);
    mesh.run(11_000);
    assert!(mesh.machines[&follower].ownership().owns(slot));

    let with_standby = view(&all).with_standby([third]);
    let returned = ClusterState {
        placement: Arc::new(Placement::compute(&with_standby, SLOTS)),
        view: with_standby,
        joining: view(&[third]).members().to_vec(),
        ..mesh.cluster_state(&all, &[])
    };
    mesh.set_cluster_state(&all, &returned);
    mesh.run(500);

    assert!(mesh.machines[&owner].ownership().owns(slot));
}

#[test]
fn a_stalled_owner_applies_nothing_before_it_reconfirms_its_ownership() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let stalled = mesh.machines.remove(&owner).expect("an owner");
    mesh.set_view(&[follower, third]);
    mesh.run(500);
    assert_eq!(mesh.set_attribute(third, "k", "1"), Reply::Changed { copies: 2 });
    // The old owner resumes. An operation that was queued for it arrives before it learns what it has missed.
    mesh.machines.insert(owner, stalled);
    mesh.drop_if = |frame| !matches!(frame, PeerFrame::Operation(_));
    let (key, value) = ("k".into(), Bytes::from_static(b"2"));
    let number = mesh.start_request(
        owner,
        alice(),
        RequestKind::Operation(OperationBody::User(UserChange::Set { key, value })),
    );
    let slot_data = mesh.machines[&owner].ownership().slot_data(alice().slot(SLOTS));
    let record = slot_data.and_then(|slot_data| slot_data.user(&alice()));
    assert_eq!(record.map_or(0, |record| record.attributes(None).len()), 0);
    mesh.drop_if = |_| false;
    mesh.run(200);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Changed { copies: 2 }));
    assert_eq!(mesh.attributes(third), single_attribute("k", "2"));
}

#[test]
fn a_change_that_a_successor_may_have_overridden_is_not_acknowledged() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    // The owner is partitioned, and doesn't know that the others have declared it dead.
    let mut old = mesh.machines.remove(&owner).expect("an owner");
    mesh.set_view(&[follower, third]);
    for _ in 0..25 {
        mesh.run(20);
        old.handle(Event::Tick, Millis(mesh.now), &mut Vec::new());
    }
    assert_eq!(mesh.set_attribute(third, "k", "1"), Reply::Changed { copies: 2 });
    // The old owner changes the same field, and no other node learns of it. Then the owner rejoins.
    mesh.machines.insert(owner, old);
    mesh.drop_if = |frame| !matches!(frame, PeerFrame::Operation(_));
    let (key, value) = ("k".into(), Bytes::from_static(b"2"));
    let number = mesh.start_request(
        owner,
        alice(),
        RequestKind::Operation(OperationBody::User(UserChange::Set { key, value })),
    );
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Operation(_));
    mesh.set_view(&[owner, follower, third]);
    mesh.run(1_000);
    assert!(mesh.machines[&owner].ownership().owns(alice().slot(SLOTS)));
    mesh.drop_if = |_| false;
    mesh.run(2_000);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Failed(ErrorCode::Internal)));
    for node in [owner, follower, third] {
        assert_eq!(mesh.attributes(node), single_attribute("k", "1"));
    }
}

#[test]
fn a_reappended_publication_keeps_its_idempotency_key() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let publish_idempotent = |mesh: &mut Mesh, node| {
        let message = Arc::new(Message { data: "1".into(), ..Message::default() });
        mesh.start_request(
            node,
            alice(),
            RequestKind::Operation(OperationBody::Publish { message, key: Some("k".into()) }),
        )
    };
    // Only the owner has the publication when the others continue without it.
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    publish_idempotent(&mut mesh, owner);
    let old = mesh.machines.remove(&owner).expect("an owner");
    mesh.drop_if = |_| false;
    mesh.set_view(&[follower, third]);
    mesh.run(500);
    mesh.publish(third, "2");
    mesh.machines.insert(owner, old);
    // The requester can't resend it, and no node gets a complete snapshot from the old owner.
    mesh.drop_if =
        |frame| matches!(frame, PeerFrame::Operation(_) | PeerFrame::Pulled { claim: 0, .. });
    mesh.set_view(&[owner, follower, third]);
    mesh.run(1_000);
    assert_eq!(
        mesh.machines[&owner].ownership().counters().publications_reappended,
        1,
        "the publication was detached"
    );
    mesh.kill(owner);
    mesh.drop_if = |_| false;
    publish_idempotent(&mut mesh, third);
    mesh.run(1_000);
    assert_eq!(mesh.history_len(third), Ok(2));
}

#[test]
fn an_isolated_owner_serves_no_reads_once_another_may_have_taken_over() {
    for copies in [1, 2] {
        let mut mesh = Mesh::with_copies(copies);
        let [owner, follower, third] = mesh.roles();
        mesh.publish(owner, "1");
        // The owner's ticks are on time, but it receives nothing, and the others continue without it.
        let mut isolated = mesh.machines.remove(&owner).expect("an owner");
        mesh.set_view(&[follower, third]);
        for _ in 0..30 {
            mesh.run(20);
            isolated.handle(Event::Tick, Millis(mesh.now), &mut Vec::new());
        }
        mesh.publish(third, "2");
        mesh.machines.insert(owner, isolated);
        mesh.drop_if =
            |frame| !matches!(frame, PeerFrame::Query { .. } | PeerFrame::Response { .. });
        let history = HistoryQuery { limit: 10, since: None, reverse: false, bytes: u32::MAX };
        let number = mesh.start_request(owner, alice(), RequestKind::Read(Query::History(history)));
        for _ in 0..(OPERATION_TIMEOUT_MS / 20 + 2) {
            mesh.run(20);
        }
        let reply = mesh.replies.remove(&number);
        assert_eq!(reply, Some(Reply::Failed(ErrorCode::Internal)), "{copies} copies");
    }
}

#[test]
fn a_snapshot_transfer_lost_with_a_link_is_retried_on_reconnect() {
    let pulls: fn(&PeerFrame) -> bool = |frame| matches!(frame, PeerFrame::Pull { .. });
    let chunks: fn(&PeerFrame) -> bool = |frame| matches!(frame, PeerFrame::Pulled { .. });
    // It may be that only the node with the data sees the reconnect.
    for (lost, both) in [(pulls, true), (chunks, true), (chunks, false)] {
        let mut mesh = Mesh::new();
        let [owner, follower, third] = mesh.roles();
        mesh.publish(owner, "1");
        mesh.machines.remove(&follower);
        mesh.drop_if = lost;
        mesh.set_view(&[owner, third]);
        mesh.run(500);
        let slot = alice().slot(SLOTS);
        let has_replica = |mesh: &Mesh| {
            let slot_data = mesh.machines[&third].ownership().slot_data(slot);
            slot_data.is_some_and(|slot_data| !slot_data.is_empty())
        };
        mesh.drop_if = |_| false;
        mesh.run(500);
        assert!(!has_replica(&mesh), "it waits for the lost frames");
        mesh.inject(owner, link_up(third));
        if both {
            mesh.inject(third, link_up(owner));
        }
        mesh.run(100);
        assert!(has_replica(&mesh));
        assert_eq!(mesh.machines[&owner].ownership().replication_report().repairable, 0);
    }
}

#[test]
fn a_leaving_node_waits_for_members_that_became_unreachable_recently() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.publish(owner, "1");
    let others: Vec<_> =
        [follower, third].map(|node| (node, mesh.machines.remove(&node))).into_iter().collect();
    mesh.set_view(&[owner]);
    mesh.inject(owner, Event::Leave);
    mesh.run(5_000);
    assert_eq!(mesh.drained, [], "the others may return");
    mesh.machines.extend(others.into_iter().filter_map(|(node, machine)| Some((node, machine?))));
    let mut state = mesh.cluster_state(&[follower, third], &[]);
    state.live.insert(owner);
    mesh.set_cluster_state(&[owner, follower, third], &state);
    mesh.run(2_000);
    assert_eq!(mesh.drained, [owner]);
    assert_eq!(mesh.history_len(third), Ok(1), "the others have its data");
}

#[test]
fn a_leaving_node_does_not_wait_forever_for_missing_members() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.machines.retain(|node, _| *node == owner);
    mesh.set_view(&[owner]);
    mesh.inject(owner, Event::Leave);
    mesh.run(11_000);
    assert_eq!(mesh.drained, [owner], "{follower:?} and {third:?} are gone");
}

#[test]
fn an_owner_requests_no_lease_for_a_slot_that_it_loses_in_the_same_batch() {
    for loses in [false, true] {
        let mut mesh = Mesh::new();
        let [owner, _, claimant] = mesh.roles();
        let slot = alice().slot(SLOTS);
        let term = mesh.machines[&owner].ownership().promised(slot).term + 1;
        let (number, epoch, channel, query) = (1, Epoch::NONE, alice(), Query::PresenceStats);
        let read = PeerFrame::Query { number, slot, epoch, channel, options: OPTIONS, query };
        let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term }];
        let prepare = PeerFrame::Prepare { claim: 1, attempt: 0, slots, live_hash: 0 };
        let frames = [read].into_iter().chain(loses.then_some(prepare)).collect();
        let mut actions = Vec::new();
        let machine = mesh.machines.get_mut(&owner).expect("a node");
        machine.handle(Event::Frames { from: claimant, frames }, Millis(mesh.now), &mut actions);
        let requests_lease = |action: &Action| {
            matches!(
                action,
                Action::Send(OutgoingFrame { frame: PeerFrame::NodeLeaseRequest { .. }, .. })
            )
        };
        // The read lease request would present the claimant's term as the former owner's.
        assert_eq!(actions.iter().any(requests_lease), !loses);
    }
}
