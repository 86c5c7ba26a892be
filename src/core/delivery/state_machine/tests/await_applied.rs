//! A server API call gets its reply once it has taken effect on all nodes.
use super::*;
use orbweb_protocol::peer::Subscription;

pub(super) fn room() -> Channel {
    Channel::parse("room").expect("a valid name")
}

pub(super) fn subscribe(client: u128) -> RequestKind {
    RequestKind::Subscribe { client: ClientId(client), info: None, recover: Recover::No }
}

impl Mesh {
    /// Starts a request on a channel without history, and returns its number.
    pub(super) fn start_ephemeral_request(
        &mut self,
        node: Incarnation,
        channel: Channel,
        kind: RequestKind,
    ) -> u64 {
        self.last_request_number += 1;
        let id = RequestId { shard: ShardId(0), number: self.last_request_number };
        let options = ChannelOptions::default();
        self.inject(node, Event::Request(Request { id, channel, options, kind }));
        self.last_request_number
    }

    fn fan_out(&mut self, node: Incarnation, data: &'static str) -> u64 {
        let message = Arc::new(Message { data: data.into(), ..Message::default() });
        self.start_ephemeral_request(node, room(), RequestKind::Fanout(message))
    }
}

#[test]
fn a_publication_without_history_is_acknowledged_once_its_owner_accepts_it() {
    let mut mesh = Mesh::new();
    let placement = mesh.machines[&Incarnation(1)].ownership().cluster_state().placement.clone();
    let roles: Vec<_> = placement.preference_list(room().slot(SLOTS)).collect();
    let [owner, other, third] = roles[..] else { panic!("three nodes: {roles:?}") };
    mesh.start_ephemeral_request(third, room(), subscribe(7));

    let accepted = mesh.fan_out(other, "1");
    assert_eq!(
        mesh.replies.remove(&accepted),
        Some(Reply::Published { position: None, copies: 0 })
    );
    assert_eq!(mesh.take_publications(), [(third, "1".to_owned())]);

    mesh.drop_if = |frame| matches!(frame, PeerFrame::Reliable(_));
    let lost = mesh.fan_out(other, "2");
    assert_eq!(mesh.replies.remove(&lost), None, "no owner has accepted it");
    mesh.drop_if = |_| false;
    mesh.run(2_500);
    assert_eq!(mesh.take_publications(), [(third, "2".to_owned())], "it is sent again");
    assert!(matches!(mesh.replies.remove(&lost), Some(Reply::Published { .. })));
    mesh.kill(owner);

    let accepted = mesh.fan_out(other, "3");
    mesh.run(100);
    assert!(matches!(mesh.replies.remove(&accepted), Some(Reply::Published { .. })));
    assert_eq!(mesh.take_publications(), [(third, "3".to_owned())]);
}

#[test]
fn an_api_subscription_completes_when_all_connections_have_applied_it() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.connect(follower, 2);
    mesh.request(owner, RequestKind::Operation(OperationBody::User(UserChange::Subscribe(room()))));
    let applied = mesh.start_request(owner, alice(), RequestKind::AwaitApplied(room()));
    mesh.run(100);
    assert_eq!(mesh.replies.get(&applied), None, "no connection has subscribed");
    mesh.start_ephemeral_request(requester, room(), subscribe(1));
    mesh.run(100);
    assert_eq!(mesh.replies.get(&applied), None, "only one of two has subscribed");
    mesh.start_ephemeral_request(follower, room(), subscribe(2));
    mesh.run(100);
    assert_eq!(mesh.replies.remove(&applied), Some(Reply::Applied));

    // The API has unsubscribed a single connection, and subscribes the user again.
    mesh.start_ephemeral_request(
        requester,
        room(),
        RequestKind::Unsubscribe { client: ClientId(1) },
    );
    mesh.executed.clear();
    let applied = mesh.start_request(owner, alice(), RequestKind::AwaitApplied(room()));
    mesh.run(100);
    let resubscribe = ConnectionAction::Subscribe(Subscription::new(room()).into());
    assert!(mesh.executed.contains(&(requester, resubscribe)), "it must subscribe again");
    mesh.start_ephemeral_request(requester, room(), subscribe(1));
    mesh.run(100);
    assert_eq!(mesh.replies.remove(&applied), Some(Reply::Applied));

    mesh.request(
        owner,
        RequestKind::Operation(OperationBody::User(UserChange::Unsubscribe(room()))),
    );
    let applied = mesh.start_request(owner, alice(), RequestKind::AwaitApplied(room()));
    mesh.run(100);
    assert_eq!(mesh.replies.remove(&applied), Some(Reply::Applied));
}

#[test]
fn a_call_for_a_user_without_connections_completes_immediately() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.request(
        requester,
        RequestKind::Operation(OperationBody::User(UserChange::Subscribe(room()))),
    );
    let applied = mesh.start_request(requester, alice(), RequestKind::AwaitApplied(room()));
    assert_eq!(mesh.replies.remove(&applied), Some(Reply::Applied));

    mesh.connect(owner, 1);
    let never_applied = mesh.start_request(requester, alice(), RequestKind::AwaitApplied(room()));
    mesh.run(OPERATION_TIMEOUT_MS + 100);
    let failed = Some(Reply::Failed(ErrorCode::Internal));
    assert_eq!(mesh.replies.remove(&never_applied), failed, "the connection never subscribes");
}
