//! Publications without history arrive once and in order, through stalls and failures of their owner.
use super::*;
use crate::fanout::PUBLICATION_TTL_MS;
use orbweb_members::departures::DEPARTURE_TTL_MS;
use orbweb_protocol::peer::MISSED_CHANNELS_MAX;

const ACKNOWLEDGED: Reply = Reply::Published { position: None, copies: 0 };

/// Returns a cluster, and the owner of `news`, its successor and the third node.
fn cluster() -> (Mesh, [Incarnation; 3]) {
    let mesh = Mesh::with_settings(SETTINGS, ChannelOptions::default());
    let placement = &mesh.machines[&Incarnation(1)].ownership().cluster_state().placement;
    let nodes: Vec<_> = placement.preference_list(news().slot(SLOTS)).collect();
    (mesh, nodes.try_into().expect("three nodes"))
}

fn subscription() -> RequestKind {
    RequestKind::Subscribe { client: ClientId(1), info: None, recover: Recover::No }
}

fn subscribe(mesh: &mut Mesh, node: Incarnation) {
    assert!(matches!(mesh.request_on(node, news(), subscription()), Reply::Subscribed(_)));
}

fn publish(mesh: &mut Mesh, node: Incarnation, data: &'static str) {
    let number = mesh.start_request(node, news(), publication(data));
    assert_eq!(mesh.replies.remove(&number), Some(ACKNOWLEDGED));
}

/// Publishes 8 MB within 2.5 s, twice the smallest limit of a queue. Returns how many publications are acknowledged.
fn flood(mesh: &mut Mesh, node: Incarnation) -> usize {
    let data = &*"x".repeat(64_000).leak();
    for machine in mesh.machines.values_mut() {
        machine.set_memory_limit(32 << 20);
    }
    for _ in 0..125 {
        mesh.start_request(node, news(), publication(data));
        mesh.run(20);
    }
    mesh.replies.values().filter(|reply| **reply == ACKNOWLEDGED).count()
}

/// Other channels in the slot of `news`.
fn channels_beside_news() -> impl Iterator<Item = Channel> {
    let all = (0..).map(|number| Channel::parse(&format!("other{number}")).expect("a channel"));
    all.filter(|channel| channel.slot(SLOTS) == news().slot(SLOTS))
}

fn received(mesh: &Mesh, node: Incarnation) -> Vec<&str> {
    mesh.delivered.iter().filter(|(_, at, _)| *at == node).map(|(.., data)| data.as_str()).collect()
}

fn dropped(mesh: &Mesh) -> u64 {
    mesh.machines.values().map(|machine| machine.status().publications_dropped).sum()
}

/// Stops a node until the others have declared it dead. Frames to it are lost.
fn stall(mesh: &mut Mesh, node: Incarnation) -> StateMachine {
    let machine = mesh.machines.remove(&node).expect("a node");
    mesh.kill(node);
    machine
}

fn resume(mesh: &mut Mesh, machine: StateMachine) {
    mesh.machines.insert(machine.me, machine);
    settle(mesh);
}

/// Lets all running nodes see each other, and checks that their queues become empty.
fn settle(mesh: &mut Mesh) {
    mesh.lose_if = Box::new(|_| false);
    mesh.set_view(&mesh.machines.keys().copied().collect::<Vec<_>>());
    mesh.idle(DEPARTURE_TTL_MS + 1_000);
    assert!(mesh.machines.values().all(|machine| machine.fanout.bytes() == 0));
}

#[test]
fn a_publication_that_died_with_its_owner_arrives_through_the_next_one() {
    let (mut mesh, [owner, successor, third]) = cluster();
    subscribe(&mut mesh, successor);
    subscribe(&mut mesh, third);

    mesh.lose_if = Box::new(move |sent| sent.from == owner && sent.to == successor);
    publish(&mut mesh, third, "1");
    mesh.run(600);
    mesh.kill(owner);
    publish(&mut mesh, third, "2");

    settle(&mut mesh);
    assert_eq!(received(&mesh, successor), ["1", "2"]);
    assert_eq!(received(&mesh, third), ["1", "2"], "it got the first from both owners");
    assert_eq!(dropped(&mesh), 0);
}

#[test]
fn a_node_that_was_declared_dead_gets_all_publications_in_the_order_of_the_others() {
    for index in 0..3 {
        let (mut mesh, mut nodes) = cluster();
        nodes.rotate_left(index);
        let [stalled, one, other] = nodes;
        subscribe(&mut mesh, stalled);
        subscribe(&mut mesh, one);

        let machine = stall(&mut mesh, stalled);
        for (node, data) in [(one, "1"), (other, "2"), (one, "3")] {
            publish(&mut mesh, node, data);
            mesh.idle(3_000);
        }
        mesh.machines.insert(stalled, machine);
        mesh.set_view_on(&nodes, &[one, other], &[stalled]);
        mesh.run(100);

        settle(&mut mesh);
        assert_eq!(received(&mesh, stalled), ["1", "2", "3"]);
        assert_eq!(received(&mesh, one), ["1", "2", "3"]);
    }
}

#[test]
fn an_earlier_run_that_is_listed_again_does_not_end_the_queue_of_its_successor() {
    let (mut mesh, nodes @ [owner, successor, earlier_run]) = cluster();
    let current_run = Incarnation(earlier_run.0 + RESTART_OFFSET);
    mesh.kill(earlier_run);
    resume(&mut mesh, StateMachine::new(current_run, SETTINGS, 0));
    subscribe(&mut mesh, current_run);

    let machine = stall(&mut mesh, current_run);
    publish(&mut mesh, owner, "1");
    mesh.set_view_on(&[owner, successor], &nodes, &[]);
    mesh.run(1_000);

    resume(&mut mesh, machine);
    assert_eq!(received(&mesh, current_run), ["1"]);
}

#[test]
fn an_owner_that_was_replaced_during_a_stall_reaches_new_subscribers() {
    let (mut mesh, [owner, _, third]) = cluster();
    let machine = stall(&mut mesh, owner);
    subscribe(&mut mesh, third);

    mesh.machines.insert(owner, machine);
    publish(&mut mesh, owner, "1");

    settle(&mut mesh);
    assert_eq!(received(&mesh, third), ["1"]);
}

#[test]
fn an_owner_that_was_replaced_while_it_was_cut_off_reaches_new_subscribers() {
    let (mut mesh, [owner, successor, third]) = cluster();
    mesh.partitioned = vec![owner];
    let alone = ClusterState { serving: Serving::No, ..mesh.cluster_state(&[owner], &[]) };
    mesh.set_cluster_state(&[owner], &alone);
    mesh.set_view(&[successor, third]);
    mesh.run(2_000);
    subscribe(&mut mesh, third);

    mesh.partitioned.clear();
    let number = mesh.start_request(owner, news(), publication("1"));

    // The owner may serve again before it learns of its successor's epoch.
    mesh.drop_if = |_| true;
    mesh.set_view_on(&[owner], &[owner, successor, third], &[]);
    mesh.deliver_dropped();

    settle(&mut mesh);
    assert_eq!(mesh.replies.remove(&number), Some(ACKNOWLEDGED));
    assert_eq!(received(&mesh, third), ["1"]);
}

#[test]
fn a_new_subscriber_gets_no_copy_of_an_earlier_publication() {
    let (mut mesh, [owner, successor, third]) = cluster();
    mesh.lose_if = Box::new(move |sent| sent.from == owner && sent.to == successor);
    publish(&mut mesh, successor, "early");
    mesh.run(1_000);
    subscribe(&mut mesh, third);

    // The publisher has no confirmation, so it sends a copy to the next owner.
    mesh.kill(owner);
    publish(&mut mesh, successor, "late");

    settle(&mut mesh);
    assert_eq!(received(&mesh, third), ["late"]);
}

#[test]
fn a_publisher_that_has_missed_a_claim_finds_the_new_owner() {
    let (mut mesh, [owner, successor, third]) = cluster();
    mesh.copies = 1;
    subscribe(&mut mesh, successor);
    mesh.lose_if = Box::new(move |sent| {
        sent.to == third && !matches!(sent.frame, PeerFrame::Fenced { .. } | PeerFrame::Reliable(_))
    });
    mesh.kill(owner);
    mesh.run(5_000);
    assert_eq!(mesh.machines[&third].ownership().promised(news().slot(SLOTS)).owner, owner);

    let number = mesh.start_request(third, news(), publication("1"));
    mesh.run(1_000);
    assert_eq!(mesh.replies.remove(&number), Some(ACKNOWLEDGED));
    assert_eq!(received(&mesh, successor), ["1"]);
}

#[test]
fn a_publication_waits_for_the_subscription_of_its_client() {
    let (mut mesh, [.., third]) = cluster();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::NodeLeaseGrant { .. });
    mesh.start_request(third, news(), subscription());
    publish(&mut mesh, third, "1");

    mesh.deliver_dropped();
    assert_eq!(received(&mesh, third), ["1"]);
}

#[test]
fn publications_for_a_node_that_stays_away_are_counted_when_it_returns() {
    let (mut mesh, [_, successor, third]) = cluster();
    subscribe(&mut mesh, third);
    let machine = stall(&mut mesh, third);
    publish(&mut mesh, successor, "queued");
    mesh.idle(DEPARTURE_TTL_MS);
    publish(&mut mesh, successor, "not queued");
    mesh.run(1_000);
    assert_eq!(dropped(&mesh), 0, "it may be dead");

    resume(&mut mesh, machine);
    assert_eq!((&mesh.gaps[..], dropped(&mesh)), (&[(third, news())][..], 2));

    subscribe(&mut mesh, third);
    publish(&mut mesh, successor, "later");
    assert_eq!(received(&mesh, third), ["later"]);
}

#[test]
fn a_full_queue_for_a_missing_node_is_counted_at_once() {
    let (mut mesh, [_, successor, third]) = cluster();
    subscribe(&mut mesh, third);
    let machine = stall(&mut mesh, third);
    assert_eq!(flood(&mut mesh, successor), 125);
    mesh.run(100);
    assert_eq!(dropped(&mesh), 125);

    resume(&mut mesh, machine);
    assert_eq!(dropped(&mesh), 125, "none counts twice");
}

#[test]
fn only_the_subscribers_that_have_missed_a_publication_learn_of_a_gap() {
    let (mut mesh, [owner, successor, third]) = cluster();
    subscribe(&mut mesh, successor);
    subscribe(&mut mesh, third);
    mesh.request_on(third, channels_beside_news().next().expect("a channel"), subscription());
    let machine = stall(&mut mesh, third);
    flood(&mut mesh, successor);

    // The first report is lost, too.
    mesh.set_view_on(&[owner], &[owner, successor, third], &[]);
    mesh.run(100);
    mesh.kill(third);
    mesh.idle(DEPARTURE_TTL_MS + 1_000);

    resume(&mut mesh, machine);
    assert_eq!(mesh.gaps, [(third, news())]);
}

#[test]
fn an_owner_that_took_over_while_a_node_was_presumed_dead_reports_a_gap() {
    let (mut mesh, [owner, successor, third]) = cluster();
    let placement = &mesh.machines[&owner].ownership().cluster_state().placement;
    let mut others = (0..).map(|number| Channel::parse(&format!("other{number}")).expect("a name"));
    let unmoved = others.find(|it| placement.preferred_owner(it.slot(SLOTS)) == Some(successor));
    mesh.request_on(third, unmoved.expect("a channel"), subscription());
    subscribe(&mut mesh, third);

    let machine = stall(&mut mesh, third);
    mesh.idle(DEPARTURE_TTL_MS + 1_000);

    // After a stall of its own, the owner claims its slots again.
    let returning = stall(&mut mesh, owner);
    resume(&mut mesh, returning);
    mesh.start_request(successor, news(), subscription());
    mesh.run(3_000);
    publish(&mut mesh, successor, "missed");
    assert_eq!(received(&mesh, successor), ["missed"]);

    resume(&mut mesh, machine);
    assert_eq!(received(&mesh, third), [""; 0]);
    assert_eq!(mesh.gaps, [(third, news())]);
}

#[test]
fn if_too_many_channels_have_lost_publications_all_subscribers_of_the_node_learn_of_a_gap() {
    let (mut mesh, [owner, _, third]) = cluster();
    subscribe(&mut mesh, third);
    let machine = stall(&mut mesh, third);
    for channel in channels_beside_news().take(MISSED_CHANNELS_MAX + 1) {
        mesh.start_request(owner, channel, publication("1"));
    }
    mesh.idle(DEPARTURE_TTL_MS + 1_000);

    resume(&mut mesh, machine);
    assert_eq!(mesh.gaps, [(third, news())]);
}

#[test]
fn a_node_that_is_cut_off_refuses_new_publications_and_counts_those_that_expire() {
    let (mut mesh, [.., third]) = cluster();
    mesh.partitioned = vec![third];
    publish(&mut mesh, third, "acknowledged");
    let alone = ClusterState { serving: Serving::No, ..mesh.cluster_state(&[third], &[]) };
    mesh.set_cluster_state(&[third], &alone);

    let number = mesh.start_request(third, news(), publication("refused"));
    mesh.run(OPERATION_TIMEOUT_MS);
    assert_eq!(mesh.replies.remove(&number), Some(Reply::Failed(ErrorCode::Internal)));

    mesh.idle(PUBLICATION_TTL_MS);
    assert_eq!(dropped(&mesh), 1);
}

#[test]
fn a_slow_node_makes_publishers_get_errors_and_misses_nothing() {
    let (mut mesh, [_, successor, third]) = cluster();
    subscribe(&mut mesh, third);
    mesh.lose_if = Box::new(move |sent| sent.to == third);

    let acknowledged = flood(&mut mesh, successor);
    assert_eq!(mesh.replies[&mesh.last_request_number], Reply::Failed(ErrorCode::TooManyRequests));

    settle(&mut mesh);
    assert_eq!((acknowledged, received(&mesh, third).len(), dropped(&mesh)), (65, 65, 0));
}

#[test]
fn a_dead_node_makes_no_publisher_get_an_error() {
    let (mut mesh, [owner, successor, third]) = cluster();
    subscribe(&mut mesh, owner);
    subscribe(&mut mesh, third);
    mesh.kill(third);

    assert_eq!(flood(&mut mesh, successor), 125);
    assert_eq!(received(&mesh, owner).len(), 125);
}

#[test]
fn a_node_without_subscribers_stops_getting_publications_after_its_return() {
    let (mut mesh, [owner, _, third]) = cluster();
    subscribe(&mut mesh, third);
    let machine = stall(&mut mesh, third);
    resume(&mut mesh, machine);
    mesh.start_request(third, news(), RequestKind::Unsubscribe { client: ClientId(1) });

    mesh.sent = Some(Vec::new());
    publish(&mut mesh, owner, "1");
    assert_eq!(mesh.sent.map(|sent| sent.len()), Some(0));
}
