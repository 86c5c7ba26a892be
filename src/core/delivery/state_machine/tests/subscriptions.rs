//! A user's subscriptions reach the user's connections on all nodes.
use super::*;

#[test]
fn connections_everywhere_learn_of_subscriptions_once() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    assert_eq!(mesh.connect(requester, 1), []);
    assert_eq!(mesh.connect(owner, 2), []);
    let mut updates_after = |change| {
        mesh.subscription_updates.clear();
        mesh.request(follower, RequestKind::Operation(OperationBody::User(change)));
        mesh.subscription_updates.sort();
        mesh.subscription_updates.clone()
    };
    let both = |channels: Vec<Channel>| {
        let mut both = vec![(owner, channels.clone()), (requester, channels)];
        both.sort();
        both
    };
    assert_eq!(updates_after(UserChange::Subscribe(news())), both(vec![news()]));
    assert_eq!(updates_after(UserChange::Subscribe(news())), []);
    assert_eq!(updates_after(UserChange::Unsubscribe(news())), both(vec![]));
    assert_eq!(updates_after(UserChange::Unsubscribe(news())), []);
}

#[test]
fn a_connect_returns_the_subscriptions_from_any_owner() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.request(
        requester,
        RequestKind::Operation(OperationBody::User(UserChange::Subscribe(news()))),
    );
    assert_eq!(mesh.connect(requester, 1), [news()]);
    mesh.kill(owner);
    assert_eq!(mesh.connect(follower, 2), [news()]);
}

#[test]
fn no_client_gets_a_position_in_a_stream_that_only_the_owner_has() {
    let mut mesh = Mesh::with_copies(3);
    let [owner, _, requester] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    mesh.start_request(owner, alice(), publication("begins the stream"));
    let (client, info, recover) = (ClientId(1), None, Recover::No);
    let subscribed =
        mesh.start_request(requester, alice(), RequestKind::Subscribe { client, info, recover });
    mesh.run(100);
    assert_eq!(mesh.replies.get(&subscribed), None);
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    let Some(Reply::Subscribed(reply)) = mesh.replies.get(&subscribed) else {
        panic!("not subscribed: {:?}", mesh.replies)
    };
    assert_eq!(reply.position.map(|position| position.offset), Some(1));
}

#[test]
fn an_offset_without_an_epoch_refers_to_the_current_stream() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    let mut client = 0;
    let mut missed = |mesh: &mut Mesh, offset| {
        client += 1;
        let (client, recover) = (ClientId(client), Recover::Offset(offset));
        match mesh.request(requester, RequestKind::Subscribe { client, info: None, recover }) {
            Reply::Subscribed(Subscribed { recovered, publications, .. }) => {
                (recovered, publications.iter().map(|p| p.offset).collect::<Vec<_>>())
            }
            other => panic!("not subscribed: {other:?}"),
        }
    };
    assert_eq!(missed(&mut mesh, 0), (true, vec![]));
    mesh.publish(owner, "1");
    mesh.kill(owner);
    mesh.publish(requester, "2");
    mesh.publish(requester, "3");
    assert_eq!(missed(&mut mesh, 0), (true, vec![1, 2, 3]));
    assert_eq!(missed(&mut mesh, 1), (true, vec![2, 3]), "the epoch has changed since offset 1");
    mesh.run(6_000);
    assert_eq!(missed(&mut mesh, 4), (false, vec![]), "it belongs to a stream that is gone");
}

#[test]
fn a_requester_that_missed_a_change_learns_of_it_by_anti_entropy() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::UserChanged { .. });
    mesh.request(owner, RequestKind::Operation(OperationBody::User(UserChange::Subscribe(news()))));
    assert_eq!(mesh.subscription_updates, []);
    mesh.run(6_000);
    assert_eq!(mesh.subscription_updates, [(requester, vec![news()])]);
}

#[test]
fn an_unannounced_change_is_delivered_by_the_next_owner() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::UserChanged { .. });
    mesh.request(owner, RequestKind::Operation(OperationBody::User(UserChange::Subscribe(news()))));
    mesh.kill(owner);
    assert_eq!(mesh.subscription_updates, [(requester, vec![news()])]);
}

#[test]
fn an_inbox_name_can_exceed_255_bytes_because_of_commas() {
    let mut mesh = Mesh::new();
    let [.., requester] = mesh.roles();
    let inbox = Channel::inbox(&"Alice,".repeat(40)).expect("less than 255 bytes");
    assert!(inbox.as_str().len() > 255);
    let (client, info, recover) = (ClientId(1), None, Recover::No);
    let reply =
        mesh.request_on(requester, inbox.clone(), RequestKind::Subscribe { client, info, recover });
    assert!(matches!(reply, Reply::Subscribed(_)), "{reply:?}");
    let change = RequestKind::Operation(OperationBody::User(UserChange::Subscribe(inbox)));
    assert_eq!(mesh.request(requester, change), Reply::Changed { copies: 2 });
}

#[test]
fn a_new_subscriber_misses_nothing_while_other_local_subscribers_catch_up() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Deliver { .. });
    mesh.publish(owner, "missed here");
    mesh.drop_if = |_| false;
    let (client, info, recover) = (ClientId(2), None, Recover::No);
    let subscribed =
        mesh.start_request(requester, alice(), RequestKind::Subscribe { client, info, recover });
    mesh.start_request(requester, alice(), publication("its own"));
    mesh.run(200);
    let Some(Reply::Subscribed(reply)) = mesh.replies.get(&subscribed) else {
        panic!("not subscribed: {:?}", mesh.replies)
    };
    let payloads: Vec<&[u8]> = reply.publications.iter().map(|p| &*p.message.data).collect();
    assert_eq!((payloads, reply.recovered), (vec![&b"its own"[..]], false));
}

#[test]
fn a_new_subscription_is_not_closed_when_an_earlier_query_times_out() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Query { .. } | PeerFrame::Deliver { .. });
    let subscribe =
        RequestKind::Subscribe { client: ClientId(2), info: None, recover: Recover::No };
    let second = mesh.start_request(requester, alice(), subscribe);
    mesh.run(3_000);
    mesh.publish(owner, "1");
    // The next publication reveals a gap, and the requester's catch-up query is lost.
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Query { .. });
    mesh.publish(owner, "2");
    mesh.disconnect(requester, 1);
    mesh.run(2_000);
    assert_eq!(mesh.replies.remove(&second), Some(Reply::Failed(ErrorCode::Internal)));
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Query { query: Query::Resume(_), .. });
    mesh.connect(requester, 3);
    mesh.run(OPERATION_TIMEOUT_MS);
    assert_eq!(mesh.machines[&requester].status().channels, 1, "the third client is subscribed");
}

#[test]
fn a_late_unsubscribe_does_not_cancel_a_newer_subscription() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicated { .. });
    mesh.start_request(requester, alice(), publication("not committed yet"));
    mesh.disconnect(requester, 1);
    let (channel, present) = (alice(), vec![]);
    let channels = vec![ChannelInterest {
        latest_time_ms: None,
        channel,
        options: OPTIONS,
        position: None,
        present,
    }];
    let interest = SlotInterest { slot: alice().slot(SLOTS), channels };
    let newer = PeerFrame::Interest { interest, span: InterestSpan { after: None, up_to: None } };
    mesh.inject(owner, Event::Frames { from: requester, frames: vec![newer] });
    mesh.drop_if = |_| false;
    mesh.run(200);
    mesh.delivery_targets.clear();
    mesh.publish(owner, "for the newer one");
    assert!(mesh.delivery_targets.contains(&requester), "{:?}", mesh.delivery_targets);
}
