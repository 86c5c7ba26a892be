//! Control commands of the server API reach a user's connections on all nodes, and revoked tokens stay revoked.
use super::await_applied::{room, subscribe};
use super::*;
use orbweb_protocol::peer::{ConnectionSelector, ControlCommand, ControlResult, Subscription};

const HOUR_MS: u64 = 3_600_000;

fn close() -> ConnectionAction {
    ConnectionAction::Close { code: 3503, reason: "why".into() }
}

fn control_command(action: ConnectionAction) -> RequestKind {
    RequestKind::Control(Arc::new(ControlCommand::Connections {
        user: alice(),
        selector: ConnectionSelector::default(),
        action,
    }))
}

fn revoked() -> TokenRevocation {
    TokenRevocation::Token("id-1".into())
}

/// The number of connections that a reply lists.
fn connections(reply: Reply) -> usize {
    let Reply::Control { results: found, unresponsive } = reply else {
        panic!("not executed: {reply:?}")
    };
    assert_eq!(unresponsive, [""; 0]);
    let count = |found: &ControlResult| match found {
        ControlResult::Connections(connections) => connections.len(),
        other => panic!("no connections: {other:?}"),
    };
    found.iter().map(|(_, found)| count(found)).sum()
}

impl Mesh {
    /// Connects, and returns the revoked tokens that the new connection receives.
    pub(super) fn connect_and_get_revoked(
        &mut self,
        node: Incarnation,
        client: u128,
    ) -> Vec<TokenRevocation> {
        let client = ClientId(client);
        match self
            .request(node, RequestKind::Subscribe { client, info: None, recover: Recover::No })
        {
            Reply::Subscribed(Subscribed { user, .. }) => user.revoked().to_vec(),
            other => panic!("not subscribed: {other:?}"),
        }
    }
}

#[test]
fn a_command_is_executed_once_on_each_node_with_connections_of_the_user() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    assert_eq!(connections(mesh.request(requester, control_command(close()))), 0);
    mesh.connect(requester, 1);
    mesh.connect(owner, 2);
    assert_eq!(connections(mesh.request(follower, control_command(close()))), 2);
    mesh.executed.sort_by_key(|(node, _)| *node);
    let mut both = [(owner, close()), (requester, close())];
    both.sort_by_key(|(node, _)| *node);
    assert_eq!(mesh.executed, both);

    mesh.executed.clear();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::ControlResult { .. });
    let request = mesh.start_request(follower, alice(), control_command(close()));
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&request), None);
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    let reply = mesh.replies.remove(&request).expect("the command was retried");
    assert_eq!((connections(reply), mesh.executed.len()), (2, 2), "nothing is executed twice");
}

#[test]
fn a_new_owner_also_lists_nodes_that_have_not_reported_their_interest_yet() {
    let mut mesh = Mesh::with_copies(1);
    let [owner, next, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.drop_if = |frame| match frame {
        PeerFrame::Promise(promise) => !promise.reports.is_empty(),
        PeerFrame::Interest { .. } => true,
        _ => false,
    };
    mesh.kill(owner);
    mesh.run(1_000);
    assert_eq!(connections(mesh.request(next, control_command(close()))), 1);
    assert_eq!(mesh.executed, [(requester, close())]);
}

#[test]
fn a_subscribe_returns_only_when_the_owner_of_the_channel_knows_the_connection() {
    let mut mesh = Mesh::new();
    let placement = mesh.machines[&Incarnation(1)].ownership().cluster_state().placement.clone();
    let node = placement.preference_list(room().slot(SLOTS)).last().expect("three nodes");
    mesh.connect(node, 1);

    // The mesh has no sessions, so the test sends the request of the connection.
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Query { channel, .. } if *channel == room());
    mesh.start_ephemeral_request(node, room(), subscribe(1));
    let action = ConnectionAction::Subscribe(Subscription::new(room()).into());
    let request = mesh.start_request(node, alice(), control_command(action));
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&request), None);

    mesh.deliver_dropped();
    assert_eq!(mesh.replies.remove(&request).map(connections), Some(1));
}

#[test]
fn a_read_only_command_is_executed_again_on_retry() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::ControlResult { .. });
    let request = mesh.start_request(owner, alice(), control_command(ConnectionAction::Describe));
    mesh.run(700);
    mesh.drop_if = |_| false;
    mesh.run(700);
    assert_eq!(connections(mesh.replies.remove(&request).expect("a reply")), 1);
    assert!(mesh.executed.len() > 1, "{:?}", mesh.executed);
}

#[test]
fn a_command_times_out_on_an_unresponsive_node_and_completes_on_a_dead_one() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::ControlCommand { .. });
    let request = mesh.start_request(follower, alice(), control_command(close()));
    mesh.run(OPERATION_TIMEOUT_MS + 100);
    assert_eq!(mesh.replies.remove(&request), Some(Reply::Failed(ErrorCode::Internal)));

    let request = mesh.start_request(owner, alice(), control_command(close()));
    mesh.kill(requester);
    assert_eq!(connections(mesh.replies.remove(&request).expect("a reply")), 0);
}

#[test]
fn all_nodes_list_their_channels_and_unresponsive_nodes_are_reported() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.connect(requester, 1);
    mesh.connect(owner, 2);
    mesh.connect(owner, 3);
    let channels = |pattern: &str| {
        RequestKind::Control(ControlCommand::Channels { pattern: pattern.into() }.into())
    };
    let clients = |found: &ControlResult| match found {
        ControlResult::Channels(Some(channels)) => {
            channels.iter().map(|it| it.clients).sum::<u32>()
        }
        other => panic!("no channels: {other:?}"),
    };
    let count = |reply: &Reply| match reply {
        Reply::Control { results: found, unresponsive } => {
            (found.iter().map(|(_, found)| clients(found)).sum::<u32>(), unresponsive.len())
        }
        other => panic!("unexpected reply: {other:?}"),
    };
    assert_eq!(count(&mesh.request(requester, channels("#al*"))), (3, 0));
    assert_eq!(count(&mesh.request(requester, channels("bob"))), (0, 0));
    mesh.drop_if = |frame| matches!(frame, PeerFrame::ControlCommand { .. });
    let request = mesh.start_request(requester, alice(), channels(""));
    mesh.run(3_000);
    assert_eq!(count(&mesh.replies.remove(&request).expect("a reply")), (1, 2));
}

#[test]
fn many_channels_are_scanned_in_batches() {
    const CHANNELS: usize = 1_000;
    let mut mesh = Mesh::new();
    let [_, _, requester] = mesh.roles();
    let subscribe =
        || RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::No };
    for n in 0..CHANNELS {
        mesh.start_request(
            requester,
            Channel::parse(&format!("room:{n}")).expect("a valid name"),
            subscribe(),
        );
    }
    let replies_before = mesh.replies.len();
    let channels = ControlCommand::Channels { pattern: "room:*".into() };
    let requests = [channels, ControlCommand::Count].map(|command| {
        mesh.start_request(requester, alice(), RequestKind::Control(command.into()))
    });
    let mut steps = 0;
    while mesh.machines[&requester].has_background_work() {
        assert!(
            mesh.replies.len() < replies_before + 2,
            "both replies arrived while a search is still running"
        );
        mesh.inject(requester, Event::Continue);
        steps += 1;
    }
    assert!((20..100).contains(&steps), "{steps} steps");
    let [found, counted] = requests.map(|requests| match mesh.replies.remove(&requests) {
        Some(Reply::Control { results: found, .. }) => found.into_iter().map(|(_, found)| found),
        other => panic!("no reply: {other:?}"),
    });
    let found = found.map(|found| match found {
        ControlResult::Channels(Some(channels)) => channels.len(),
        other => panic!("no channels: {other:?}"),
    });
    assert_eq!(found.sum::<usize>(), CHANNELS);
    let subscriptions = counted.map(|found| match found {
        ControlResult::Count { subscriptions, .. } => subscriptions,
        other => panic!("no count: {other:?}"),
    });
    assert_eq!(subscriptions.sum::<u64>(), CHANNELS as u64);
}

#[test]
fn a_node_that_dies_during_a_cluster_wide_query_is_reported() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.connect(owner, 1);
    mesh.drop_if = |frame| matches!(frame, PeerFrame::ControlCommand { .. });
    let request =
        mesh.start_request(requester, alice(), RequestKind::Control(ControlCommand::Count.into()));
    mesh.kill(owner);
    mesh.drop_if = |_| false;
    mesh.run(1_000);
    let reply = mesh.replies.remove(&request);
    let Some(Reply::Control { results: found, unresponsive }) = reply else {
        panic!("no reply: {reply:?}")
    };
    assert_eq!((found.len(), unresponsive), (2, vec![format!("n{}", { owner.0 })]));
}

#[test]
fn a_command_for_anonymous_clients_goes_to_all_shards_of_all_nodes() {
    let mut mesh = Mesh::new();
    let [.., requester] = mesh.roles();
    for machine in mesh.machines.values_mut() {
        machine.set_shards(1);
    }
    let (user, selection) = (Channel::anonymous(), ConnectionSelector::default());
    let command = RequestKind::Control(
        ControlCommand::Connections { user, selector: selection, action: close() }.into(),
    );
    assert_eq!(connections(mesh.request(requester, command)), 3);
    assert_eq!(mesh.executed.len(), 3);
}

#[test]
fn a_revocation_reaches_connections_and_survives_owner_changes_until_it_expires() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.connect(requester, 1);
    let revoke = RequestKind::Operation(OperationBody::User(revoked().into_change(HOUR_MS)));
    assert_eq!(mesh.request(follower, revoke), Reply::Changed { copies: 2 });
    assert_eq!(mesh.revoked, [(requester, vec![revoked()])]);
    assert_eq!(mesh.attributes(requester), [], "the revocation isn't visible as an attribute");

    mesh.disconnect(requester, 1);
    mesh.kill(owner);
    assert_eq!(mesh.connect_and_get_revoked(requester, 2), [revoked()]);
    mesh.disconnect(requester, 2);
    // The record's other data expires with the session, whose TTL is much shorter.
    mesh.idle(3 * SESSIONS.ttl_ms);
    assert_eq!(mesh.connect_and_get_revoked(follower, 3), [revoked()]);
    mesh.now += HOUR_MS;
    mesh.run(10_000);
    mesh.disconnect(follower, 3);
    assert_eq!(mesh.connect_and_get_revoked(follower, 4), []);
}
