//! Branches of a stream that diverged and are merged again: which publications requesters deliver, and which positions
//! they report to their clients.
use super::*;

#[test]
fn publications_delivered_before_a_partition_are_not_redelivered_after_the_merge() {
    for sees_new_owner in [true, false] {
        let mut mesh = Mesh::with_copies(1);
        let [owner, follower, requester] = mesh.roles();
        mesh.connect(requester, 1);
        for data in ["1", "2", "3"] {
            mesh.publish(owner, data);
        }
        // The next owner doesn't know these publications. It continues the stream from the requester's position, or
        // restarts it if the requester is away, too.
        let mut offline = vec![owner];
        offline.extend((!sees_new_owner).then_some(requester));
        let machines =
            offline.iter().map(|node| (*node, mesh.machines.remove(node).expect("a node")));
        let machines: Vec<_> = machines.collect();
        let remaining: Vec<Incarnation> = mesh.machines.keys().copied().collect();
        mesh.set_view(&remaining);
        mesh.run(1_000);
        mesh.publish(follower, "4");
        mesh.machines.extend(machines);
        mesh.set_view(&[owner, follower, requester]);
        mesh.run(2_000);
        let take_delivered = |mesh: &mut Mesh| {
            let take_delivered = std::mem::take(&mut mesh.delivered).into_iter();
            take_delivered.map(|(_, _, text)| text).collect::<Vec<_>>()
        };
        assert_eq!(take_delivered(&mut mesh), ["1", "2", "3", "4"], "{sees_new_owner}");
        assert_eq!(mesh.history_len(owner), Ok(4));
        assert!(mesh.gaps.is_empty());
        if sees_new_owner {
            continue;
        }

        let advanced = std::mem::take(&mut mesh.advanced_positions);
        assert!(matches!(advanced[..], [Position { offset: 4, .. }]), "{advanced:?}");
        let new_epochs = std::mem::take(&mut mesh.new_epochs);
        assert_eq!(new_epochs, 1, "one switch to the other side's branch");
        mesh.publish(owner, "5");
        assert_eq!(
            (take_delivered(&mut mesh), mesh.new_epochs),
            (vec!["5".to_owned()], 1),
            "one switch back"
        );
        mesh.publish(owner, "6");
        assert_eq!((take_delivered(&mut mesh), mesh.new_epochs), (vec!["6".to_owned()], 1));
    }
}

#[test]
fn a_requester_on_a_fork_gets_nothing_twice_although_a_frame_of_its_catch_up_is_lost() {
    let mut mesh = Mesh::with_copies(1);
    let [owner, other, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.publish(owner, "seen");

    // The requester is paused while the stream forks and is merged.
    let paused = mesh.machines.remove(&requester).expect("a node");
    mesh.partitioned = vec![owner];
    mesh.set_view_on(&[other], &[other], &[]);
    mesh.run(1_000);
    mesh.publish(other, "first");
    mesh.publish(other, "lost");
    mesh.partitioned.clear();
    mesh.set_view(&[owner, other]);
    mesh.run(2_000);
    mesh.publish(other, "last");

    mesh.lose_if = Box::new(
        |sent| matches!(&sent.frame, PeerFrame::Deliver { publication, .. } if publication.message.data == "lost"),
    );
    mesh.machines.insert(requester, paused);
    mesh.set_view(&[owner, other, requester]);
    mesh.run(8_000);

    let delivered = Vec::from_iter(mesh.take_publications().into_iter().map(|(_, text)| text));
    assert_eq!(delivered, ["seen", "first", "lost", "last"]);
}

#[test]
fn a_continuation_refuses_a_retry_that_its_subscribers_may_have_got() {
    let mut mesh = Mesh::with_copies(1);
    let [owner, other, requester] = mesh.roles();
    let publication = |time_ms| {
        let message = Arc::new(Message { time_ms, ..Message::default() });
        RequestKind::Operation(OperationBody::Publish { message, key: None })
    };
    mesh.connect(requester, 1);
    mesh.lose_if = Box::new(|sent| matches!(sent.frame, PeerFrame::Result { .. }));
    let retried = mesh.start_request(other, alice(), publication(7));

    mesh.lose_if = Box::new(|_| false);
    mesh.machines.remove(&owner);
    mesh.set_view(&[other, requester]);
    mesh.run(1_000);
    let later = mesh.start_request(other, alice(), publication(8));
    mesh.run(5_000);

    assert_eq!(mesh.replies[&retried], Reply::Failed(ErrorCode::Internal));
    assert!(!matches!(mesh.replies[&later], Reply::Failed(_)));
    assert_eq!(mesh.take_publications().len(), 2);
}

#[test]
fn subscribers_of_a_continuation_get_a_gap_when_its_beginning_is_given_up() {
    let mut mesh = Mesh::with_copies(1);
    let [owner, other, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.publish(owner, "1");
    mesh.machines.remove(&owner);
    mesh.set_view(&[other, requester]);
    mesh.run(12_000);
    assert_eq!(mesh.history_len(other), Err(ErrorCode::NoReplica));

    mesh.publish(other, "2");
    assert_eq!((mesh.take_publications().len(), mesh.gaps.len()), (2, 0));

    for node in [other, requester] {
        mesh.inject(node, Event::AbandonValues);
    }
    mesh.run(8_000);
    assert_eq!(mesh.gaps, [(requester, alice())]);
}

#[test]
fn an_owner_claims_a_slot_again_only_if_its_rival_has_other_data() {
    for has_diverged in [false, true] {
        let mut mesh = Mesh::with_copies(2);
        let [rival, owner, third] = mesh.roles();
        mesh.publish(rival, "before");

        mesh.partitioned = vec![rival];
        mesh.set_view_on(&[owner, third], &[owner, third], &[]);
        let alone =
            ClusterState { serving: Serving::Degraded, ..mesh.cluster_state(&[rival], &[]) };
        mesh.set_cluster_state(&[rival], &alone);
        mesh.run(1_000);
        if has_diverged {
            mesh.publish(rival, "beyond");
        }

        // The rival stays outside the view, so the slot doesn't move back.
        mesh.partitioned.clear();
        let term =
            |mesh: &Mesh| mesh.machines[&owner].ownership().promised(alice().slot(SLOTS)).term;
        let before = term(&mesh);
        let mut healed = mesh.cluster_state(&[owner, third], &[]);
        healed.live.insert(rival);
        mesh.set_cluster_state(&[owner, third, rival], &healed);
        mesh.run(2_000);

        assert_eq!(term(&mesh), before + u64::from(has_diverged));
        assert_eq!(mesh.history_len(third), Ok(1 + usize::from(has_diverged)));
    }
}

#[test]
fn two_sides_that_claim_the_same_term_give_their_publications_different_positions() {
    let mut mesh = Mesh::with_copies(1);
    let [owner, one, other] = mesh.roles();
    mesh.machines.remove(&owner);
    mesh.partitioned = vec![one];
    for node in [one, other] {
        mesh.set_view_on(&[node], &[node], &[]);
    }
    mesh.run(12_000);

    let positions = [one, other].map(|node| {
        mesh.publish(node, "1");
        resume(&mut mesh, node, Recover::No).position.expect("a position")
    });
    assert_eq!(positions[0].epoch.epoch.term, positions[1].epoch.epoch.term);
    assert_ne!(positions[0], positions[1]);
}

/// The events while the only replica of a stream is away for so long that its positions are lost.
#[derive(Clone, Copy, Debug)]
struct Absence {
    /// Whether the client's node asks for its position. Otherwise the client reconnects with it.
    stays_connected: bool,
    /// Whether the new stream gets a publication, and so wins the merge.
    has_publication: bool,
}

/// Subscribes a client to alice's inbox from a position.
pub(super) fn resume(mesh: &mut Mesh, node: Incarnation, recover: Recover) -> Subscribed {
    match mesh.request(node, RequestKind::Subscribe { client: ClientId(1), info: None, recover }) {
        Reply::Subscribed(subscribed) => subscribed,
        other => panic!("not subscribed: {other:?}"),
    }
}

#[test]
fn a_position_is_not_given_up_while_its_owner_returns_from_a_partition() {
    for is_listed_again in [true, false] {
        let mut mesh = Mesh::with_copies(1);
        let [owner, other, requester] = mesh.roles();
        mesh.publish(owner, "1");
        let position = resume(&mut mesh, requester, Recover::No).position.expect("a position");
        mesh.disconnect(requester, 1);
        mesh.partitioned = vec![owner];
        mesh.set_view(&[other, requester]);
        mesh.run(8_000);

        // A frame of the owner arrives before its gossip.
        for node in [other, requester] {
            mesh.inject_frame(node, owner, PeerFrame::Digest { slots: vec![] });
        }
        let recover = Recover::From(position);
        let subscribe = RequestKind::Subscribe { client: ClientId(1), info: None, recover };
        assert_eq!(mesh.request(requester, subscribe), Reply::Failed(ErrorCode::Internal));

        if is_listed_again {
            mesh.partitioned.clear();
            mesh.set_view(&[owner, other, requester]);
        }
        mesh.run(6_000);
        assert_eq!(resume(&mut mesh, requester, recover).recovered, is_listed_again);
    }
}

fn check_no_repeats(absence: Absence) {
    let mut mesh = Mesh::with_copies(1);
    let [owner, other, requester] = mesh.roles();
    for data in ["1", "2", "3"] {
        mesh.publish(owner, data);
    }
    let old = resume(&mut mesh, requester, Recover::No).position.expect("a position");
    if !absence.stays_connected {
        mesh.disconnect(requester, 1);
    }

    // Beside a node of release 0.7, no continuation keeps the position.
    let side = [other, requester];
    let protocol_version = orbweb_protocol::user::PROTOCOL_OF_PARTIAL_RECORDS - 1;
    mesh.partitioned = vec![owner];
    mesh.set_cluster_state(
        &side,
        &ClusterState { protocol_version, ..mesh.cluster_state(&side, &[]) },
    );
    mesh.run(12_000);
    // A connected client needn't present its position again: Pusher's have none.
    let recover = if absence.stays_connected { Recover::No } else { Recover::From(old) };
    let restarted = resume(&mut mesh, requester, recover);
    assert!(!restarted.recovered && restarted.position != Some(old), "{restarted:?}");
    if absence.has_publication {
        mesh.publish(other, "4");
    }
    let Subscribed { position, .. } = resume(&mut mesh, requester, Recover::No);
    mesh.take_publications();

    mesh.partitioned.clear();
    mesh.set_view(&[owner, other, requester]);
    mesh.run(8_000);
    assert_eq!(mesh.take_publications(), [], "{absence:?}");
    assert_eq!(mesh.history_len(owner), Ok(3 + usize::from(absence.has_publication)));

    let resumed = resume(&mut mesh, requester, Recover::From(position.expect("a position")));
    assert_eq!((resumed.recovered, resumed.publications.len()), (false, 0), "{absence:?}");
    mesh.publish(owner, "5");
    assert_eq!(mesh.take_publications(), [(requester, "5".to_owned())]);

    // A client of the other side has lost nothing.
    let unaffected = resume(&mut mesh, owner, Recover::From(old));
    let missed = 1 + usize::from(absence.has_publication);
    assert_eq!((unaffected.recovered, unaffected.publications.len()), (true, missed));
}

#[test]
fn a_connected_client_gets_no_publication_of_a_returning_stream_again() {
    for has_publication in [true, false] {
        check_no_repeats(Absence { stays_connected: true, has_publication });
    }
}

#[test]
fn a_client_that_has_reconnected_gets_no_publication_of_a_returning_stream_again() {
    for has_publication in [true, false] {
        check_no_repeats(Absence { stays_connected: false, has_publication });
    }
}

#[test]
fn a_client_that_has_changed_sides_twice_gets_no_publication_again() {
    let mut mesh = Mesh::with_copies(1);
    let [owner, other, requester] = mesh.roles();
    let mut position = resume(&mut mesh, requester, Recover::No).position;

    // The client is between two subscriptions at each change, so its node has no position to present.
    for (publisher, side) in [(owner, vec![other, requester]), (other, vec![requester])] {
        mesh.publish(publisher, "seen");
        position = resume(&mut mesh, requester, Recover::Again(position)).position;
        mesh.disconnect(requester, 1);
        mesh.partitioned = [owner, other].into_iter().filter(|it| !side.contains(it)).collect();
        mesh.set_view(&side);
        mesh.run(12_000);

        let restarted = resume(&mut mesh, requester, Recover::Again(position));
        assert!(!restarted.recovered, "{restarted:?}");
        position = restarted.position;
    }
    mesh.publish(requester, "third branch");
    assert_eq!(mesh.take_publications().len(), 3);

    // The first branch returns without the second, which knew that the client has seen it.
    mesh.partitioned = vec![other];
    mesh.set_view(&[owner, requester]);
    mesh.run(8_000);
    assert_eq!(mesh.take_publications(), []);
    assert_eq!(mesh.gaps, [(requester, alice())]);
    assert_eq!(mesh.history_len(owner), Ok(2));
}

#[test]
fn a_client_that_has_lost_its_position_continues_only_when_the_follower_knows_that() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.publish(owner, "1");

    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let recover = Recover::Again(None);
    let subscribe = RequestKind::Subscribe { client: ClientId(1), info: None, recover };
    let number = mesh.start_request(requester, alice(), subscribe);
    mesh.run(200);
    assert_eq!(mesh.replies.get(&number), None);

    mesh.drop_if = |_| false;
    mesh.run(1_000);
    assert!(matches!(mesh.replies.get(&number), Some(Reply::Subscribed(_))));
}

#[test]
fn a_follower_that_takes_over_before_its_snapshot_knows_the_gap_of_a_merge() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    let cut_off_owner = |mesh: &mut Mesh| {
        mesh.partitioned = vec![owner];
        mesh.drop_if = |_| false;
        mesh.set_view(&[follower, requester]);
        mesh.run(6_000);
    };
    mesh.publish(owner, "shared");
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    mesh.start_request(owner, alice(), publication("diverged"));
    mesh.run(20);

    cut_off_owner(&mut mesh);
    mesh.publish(follower, "later");
    let position = resume(&mut mesh, requester, Recover::Again(None)).position;
    mesh.disconnect(requester, 1);

    mesh.partitioned.clear();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Follow { .. });
    mesh.set_view(&[owner, follower, requester]);
    mesh.run(8_000);
    cut_off_owner(&mut mesh);

    assert_eq!(mesh.history_len(follower), Ok(3));
    assert!(!resume(&mut mesh, requester, Recover::Again(position)).recovered);
}

#[test]
fn a_publication_that_was_evicted_is_not_delivered_again_when_its_first_owner_returns() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.publish(owner, "first");

    // The owner stores a publication, and is cut off before it has replicated it. The next owner gets the retry.
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    mesh.start_request(requester, alice(), publication("retried"));
    mesh.run(20);
    mesh.drop_if = |_| false;
    mesh.partitioned = vec![owner];
    mesh.set_view(&[follower, requester]);
    mesh.run(6_000);
    for _ in 0..OPTIONS.history_size {
        mesh.publish(follower, "later");
    }
    assert!(mesh.take_publications().contains(&(requester, "retried".to_owned())));

    mesh.partitioned.clear();
    mesh.set_view(&[owner, follower, requester]);
    mesh.run(8_000);
    assert_eq!(mesh.take_publications(), []);
    assert_eq!(mesh.gaps, [(requester, alice())], "it could have been a new publication");
}

#[test]
fn a_key_that_both_sides_have_accepted_is_delivered_once() {
    let mut mesh = Mesh::with_copies(1);
    let [owner, other, third] = mesh.roles();
    mesh.connect(owner, 1);

    mesh.partitioned = vec![owner];
    let (alone, others) =
        (mesh.cluster_state(&[owner], &[]), mesh.cluster_state(&[other, third], &[]));
    mesh.set_cluster_state(&[owner], &alone);
    mesh.set_cluster_state(&[other, third], &others);
    mesh.run(6_000);
    for node in [owner, other] {
        let message = Arc::new(Message { data: "1".into(), ..Message::default() });
        let body = OperationBody::Publish { message, key: Some("order".into()) };
        let reply = mesh.request(node, RequestKind::Operation(body));
        assert!(matches!(reply, Reply::Published { .. }), "{reply:?}");
    }

    mesh.partitioned.clear();
    mesh.set_view(&[owner, other, third]);
    mesh.run(8_000);
    mesh.publish(other, "2");
    assert_eq!(mesh.take_publications(), [(owner, "1".to_owned()), (owner, "2".to_owned())]);
}
