//! A user's subscriptions reach its connections everywhere.
use super::*;

#[test]
fn connections_everywhere_learn_of_subscriptions_once() {
    let mut mesh = Mesh::new();
    let [owner, follower, gateway] = mesh.roles();
    assert_eq!(mesh.attach(gateway, 1), []);
    assert_eq!(mesh.attach(owner, 2), []);
    let mut told = |change| {
        mesh.told.clear();
        mesh.ask(follower, Ask::Operation(Body::User(change)));
        mesh.told.sort();
        mesh.told.clone()
    };
    let both = |channels: Vec<Channel>| {
        let mut both = vec![(owner, channels.clone()), (gateway, channels)];
        both.sort();
        both
    };
    assert_eq!(told(UserChange::Subscribe(news())), both(vec![news()]));
    assert_eq!(told(UserChange::Subscribe(news())), []);
    assert_eq!(told(UserChange::Unsubscribe(news())), both(vec![]));
    assert_eq!(told(UserChange::Unsubscribe(news())), []);
}

#[test]
fn a_connect_brings_the_subscriptions_whoever_owns() {
    let mut mesh = Mesh::new();
    let [owner, follower, gateway] = mesh.roles();
    mesh.ask(gateway, Ask::Operation(Body::User(UserChange::Subscribe(news()))));
    assert_eq!(mesh.attach(gateway, 1), [news()]);
    mesh.kill(owner);
    assert_eq!(mesh.attach(follower, 2), [news()]);
}

#[test]
fn nobody_gets_a_position_in_a_stream_that_only_its_owner_knows() {
    let mut mesh = Mesh::with_copies(3);
    let [owner, _, gateway] = mesh.roles();
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    mesh.begin(owner, alice(), publication("begins the stream"));
    let (client, info, recover) = (ClientId(1), None, Recover::No);
    let subscribed = mesh.begin(gateway, alice(), Ask::Subscribe { client, info, recover });
    mesh.run(100);
    assert_eq!(mesh.replies.get(&subscribed), None);
    mesh.lost = |_| false;
    mesh.run(1_000);
    let Some(Reply::Subscribed(told)) = mesh.replies.get(&subscribed) else {
        panic!("not subscribed: {:?}", mesh.replies)
    };
    assert_eq!(told.position.map(|position| position.offset), Some(1));
}

#[test]
fn an_offset_alone_is_one_of_the_epoch_that_holds() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    let mut client = 0;
    let mut missed = |mesh: &mut Mesh, offset| {
        client += 1;
        let (client, recover) = (ClientId(client), Recover::Offset(offset));
        match mesh.ask(gateway, Ask::Subscribe { client, info: None, recover }) {
            Reply::Subscribed(Subscribed { recovered, publications, .. }) => {
                (recovered, publications.iter().map(|p| p.offset).collect::<Vec<_>>())
            }
            other => panic!("not subscribed: {other:?}"),
        }
    };
    assert_eq!(missed(&mut mesh, 0), (true, vec![]));
    mesh.publish(owner, "1");
    mesh.kill(owner);
    mesh.publish(gateway, "2");
    mesh.publish(gateway, "3");
    assert_eq!(missed(&mut mesh, 0), (true, vec![1, 2, 3]));
    assert_eq!(missed(&mut mesh, 1), (true, vec![2, 3]), "the epoch is another than that of 1");
    mesh.run(6_000);
    assert_eq!(missed(&mut mesh, 4), (false, vec![]), "it belongs to a stream that is gone");
}

#[test]
fn a_gateway_that_missed_a_change_hears_of_it_by_comparing() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.attach(gateway, 1);
    mesh.lost = |frame| matches!(frame, PeerFrame::UserChanged { .. });
    mesh.ask(owner, Ask::Operation(Body::User(UserChange::Subscribe(news()))));
    assert_eq!(mesh.told, []);
    mesh.run(6_000);
    assert_eq!(mesh.told, [(gateway, vec![news()])]);
}

#[test]
fn a_change_that_nobody_was_told_of_is_told_by_the_next_owner() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.attach(gateway, 1);
    mesh.lost = |frame| matches!(frame, PeerFrame::UserChanged { .. });
    mesh.ask(owner, Ask::Operation(Body::User(UserChange::Subscribe(news()))));
    mesh.kill(owner);
    assert_eq!(mesh.told, [(gateway, vec![news()])]);
}

#[test]
fn a_user_id_can_be_long_by_its_commas() {
    let mut mesh = Mesh::new();
    let [.., gateway] = mesh.roles();
    let inbox = Channel::inbox(&"Alice,".repeat(40)).expect("less than 255 bytes");
    assert!(inbox.as_str().len() > 255);
    let (client, info, recover) = (ClientId(1), None, Recover::No);
    let asked = mesh.ask_of(gateway, inbox.clone(), Ask::Subscribe { client, info, recover });
    assert!(matches!(asked, Reply::Subscribed(_)), "{asked:?}");
    let change = Ask::Operation(Body::User(UserChange::Subscribe(inbox)));
    assert_eq!(mesh.ask(gateway, change), Reply::Changed { copies: 2 });
}

#[test]
fn a_client_hears_what_came_since_it_subscribed_though_others_here_had_to_catch_up() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.attach(gateway, 1);
    mesh.lost = |frame| matches!(frame, PeerFrame::Deliver { .. });
    mesh.publish(owner, "missed here");
    mesh.lost = |_| false;
    let (client, info, recover) = (ClientId(2), None, Recover::No);
    let subscribed = mesh.begin(gateway, alice(), Ask::Subscribe { client, info, recover });
    mesh.begin(gateway, alice(), publication("its own"));
    mesh.run(200);
    let Some(Reply::Subscribed(told)) = mesh.replies.get(&subscribed) else {
        panic!("not subscribed: {:?}", mesh.replies)
    };
    let texts: Vec<&[u8]> = told.publications.iter().map(|p| &*p.message.data).collect();
    assert_eq!((texts, told.recovered), (vec![&b"its own"[..]], false));
}

#[test]
fn a_channel_that_is_wanted_again_does_not_end_with_an_earlier_question() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.attach(gateway, 1);
    mesh.lost = |frame| matches!(frame, PeerFrame::Ask { .. } | PeerFrame::Deliver { .. });
    let subscribe = Ask::Subscribe { client: ClientId(2), info: None, recover: Recover::No };
    let second = mesh.begin(gateway, alice(), subscribe);
    mesh.run(3_000);
    mesh.publish(owner, "1");
    // The next publication shows that one is missing, and the gateway asks for it in vain.
    mesh.lost = |frame| matches!(frame, PeerFrame::Ask { .. });
    mesh.publish(owner, "2");
    mesh.detach(gateway, 1);
    mesh.run(2_000);
    assert_eq!(mesh.replies.remove(&second), Some(Reply::Failed(ErrorCode::Internal)));
    mesh.lost = |frame| matches!(frame, PeerFrame::Ask { query: Query::Resume(_), .. });
    mesh.attach(gateway, 3);
    mesh.run(OPERATION_MS);
    assert_eq!(mesh.cores[&gateway].status().channels, 1, "the third client is subscribed");
}

#[test]
fn a_late_end_of_a_subscription_does_not_end_a_newer_one() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.attach(gateway, 1);
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicated { .. });
    mesh.begin(gateway, alice(), publication("not committed yet"));
    mesh.detach(gateway, 1);
    let (channel, present) = (alice(), vec![]);
    let channels = vec![ChannelInterest { channel, options: OPTIONS, position: None, present }];
    let interest = SlotInterest { slot: alice().slot(SLOTS), channels };
    let newer = PeerFrame::Interest { interest, span: Span { after: None, up_to: None } };
    mesh.tell(owner, Event::Frames { from: gateway, frames: vec![newer] });
    mesh.lost = |_| false;
    mesh.run(200);
    mesh.handed.clear();
    mesh.publish(owner, "for the newer one");
    assert!(mesh.handed.contains(&gateway), "{:?}", mesh.handed);
}
