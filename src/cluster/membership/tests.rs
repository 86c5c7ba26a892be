//! Tests of membership in clusters on an in-memory network, with a paused clock.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use mesh::{TestCluster, address_of, members, view};
use tokio::time::{Instant, sleep, timeout};

use super::fixtures::live_member;
use super::*;
use orbweb_protocol::reachability::PortStatus;

mod mesh;

/// A receiver that never yields a probe result.
pub(super) fn no_probe_results() -> mpsc::Receiver<ProbeResult> {
    mpsc::channel(1).1
}

#[tokio::test(start_paused = true)]
async fn php_gateways_are_gossiped_until_they_unregister_or_their_node_dies() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abc");
    mesh.wait_for_view("abc").await;
    let gateways = |text: &[&str]| text.iter().map(|it| it.parse().unwrap()).collect::<Vec<_>>();
    let (registered, mut snapshots) =
        (mesh.node('a').membership.gateways_sender(), mesh.node('c').membership.snapshots());
    for addresses in
        [&["10.0.0.1:2900", "10.0.0.1:2901"][..], &["10.0.0.1:2901"], &[], &["10.0.0.1:2900"]]
    {
        registered.send_replace(gateways(addresses));
        let has_gateways =
            |it: &Arc<Snapshot>| it.members[0].metadata.gateways == gateways(addresses);
        timeout(Duration::from_secs(3), snapshots.wait_for(has_gateways))
            .await
            .expect("no timeout")
            .unwrap();
    }
    mesh.kill('a');
    let has_no_gateways =
        |it: &Arc<Snapshot>| it.members.iter().all(|it| it.metadata.gateways.is_empty());
    timeout(Duration::from_secs(5), snapshots.wait_for(has_no_gateways))
        .await
        .expect("no timeout")
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn nodes_find_each_other_from_one_seed_in_any_order() {
    for order in ["abc", "cba", "bac"] {
        let mut mesh = TestCluster::default();
        for name in order.chars() {
            mesh.start(name, if name == 'a' { "" } else { "a" });
            sleep(Duration::from_secs(3)).await;
        }
        mesh.wait_for_view("abc").await;
        let hash = mesh.snapshot('a').view.hash();
        assert!(mesh.snapshots().iter().all(|s| s.view.hash() == hash), "order {order}");
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_started_together_are_one_cluster_in_a_second() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abcde");
    let elapsed = mesh.wait_for_view("abcde").await;
    assert!(elapsed < Duration::from_secs(1), "took {elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn two_nodes_that_seed_each_other_form_one_cluster() {
    let mut mesh = TestCluster::default();
    mesh.start('a', "b");
    assert!(mesh.snapshot('a').view.is_empty(), "it has a seed, so it waits");
    mesh.start('b', "a");
    mesh.wait_for_view("ab").await;
    assert!(mesh.snapshot('a').has_seeds && mesh.snapshot('a').has_link);
}

#[tokio::test(start_paused = true)]
async fn a_node_without_seeds_is_up_immediately() {
    let mut mesh = TestCluster::default();
    mesh.start('a', "a");
    let alone = mesh.snapshot('a');
    assert_eq!((view(&alone).as_str(), alone.has_seeds), ("a", false), "its only seed is itself");
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_is_out_of_every_view_in_time() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abcde");
    mesh.wait_for_view("abcde").await;
    sleep(Duration::from_secs(20)).await;
    let killed_at = Instant::now();
    mesh.kill('c');
    let elapsed = mesh.wait_for_view("abde").await;
    assert!(
        elapsed >= Duration::from_millis(200),
        "the suspicion timeout was skipped: {elapsed:?}"
    );

    // It may drop out of the view before this node's own detector has declared it dead.
    mesh.wait_for('a', |snapshot| members(snapshot) == "abde").await;
    let elapsed = killed_at.elapsed();
    assert!(elapsed < Duration::from_millis(1_500), "took {elapsed:?}");

    let target = mesh.snapshot('a').dial_targets.into_iter().find(|t| t.address == address_of('c'));
    assert_eq!(target.map(|t| t.id), Some(None), "its address is retried");
}

/// Starts four nodes with this gossip interval and checks their views for 25 rounds. Then kills one node and checks
/// that its death is detected.
async fn check_failure_detection(gossip_interval: Duration) {
    let mut mesh = TestCluster::default();
    for name in "abcd".chars() {
        mesh.start_with(name, address_of(name), |config| {
            config.seeds = vec![address_of('a').to_string(), address_of('b').to_string()];
            config.detector.gossip_interval = gossip_interval;
        });
    }
    let elapsed = mesh.wait_for_view("abcd").await;
    assert!(
        elapsed <= 4 * gossip_interval.max(Duration::from_secs(1)),
        "found each other in {elapsed:?}"
    );
    let deadline = Instant::now() + 25 * gossip_interval;
    while Instant::now() < deadline {
        sleep(gossip_interval / 4).await;
        let views: Vec<String> = mesh.snapshots().iter().map(view).collect();
        assert_eq!(views, ["abcd"; 4], "with rounds of {gossip_interval:?}");
    }
    mesh.kill('c');
    let elapsed = mesh.wait_for_view("abd").await;
    assert!(
        elapsed <= 12 * gossip_interval + Duration::from_secs(1),
        "detected the death after {elapsed:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn live_nodes_stay_in_the_view_at_any_gossip_interval() {
    for millis in [20, 2_000, 5_000] {
        check_failure_detection(Duration::from_millis(millis)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_whose_port_is_closed_is_removed_immediately_and_stays_out() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abc");
    mesh.wait_for_view("abc").await;
    sleep(Duration::from_secs(20)).await;
    let node = mesh.snapshot('c').me;
    mesh.kill('c');
    for name in ['a', 'b'] {
        let (node, port) = (node.clone(), PortStatus::Refused);
        mesh.inject_probe_result(name, ProbeResult { node, port, link_responds: false });
    }
    let elapsed = mesh.wait_for_view("ab").await;
    assert!(elapsed < Duration::from_millis(10), "took {elapsed:?}");
    for _ in 0..200 {
        sleep(Duration::from_millis(50)).await;
        assert!(mesh.snapshots().iter().all(|s| view(s) == "ab"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_leaving_node_drops_out_of_the_view_immediately_but_stays_a_member() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abc");
    mesh.wait_for_view("abc").await;
    sleep(Duration::from_secs(5)).await;
    mesh.node('b').membership.leave();
    let elapsed = mesh.wait_for_view("ac").await;
    assert!(elapsed < Duration::from_millis(20), "took {elapsed:?}");
    let snapshot = mesh.snapshot('a');
    assert_eq!(members(&snapshot), "abc");
    assert_eq!(
        snapshot.leaving().map(|it| it.id.name.clone()).collect::<Vec<_>>(),
        ["b".parse().unwrap()]
    );
    mesh.node('b').membership.set_state(MemberState::Up);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(view(&mesh.snapshot('a')), "ac", "a leaving node can't return to `up`");
}

#[tokio::test(start_paused = true)]
async fn a_leave_is_announced_even_if_the_node_exits_before_the_next_round() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abcdefgh");
    mesh.wait_for_view("abcdefgh").await;
    sleep(Duration::from_millis(5_010)).await;
    mesh.node('b').membership.leave();
    sleep(Duration::from_millis(50)).await;
    mesh.kill('b');
    let elapsed = mesh.wait_for_view("acdefgh").await;
    assert!(elapsed < Duration::from_millis(200), "took {elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_replaces_its_older_incarnation() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abc");
    mesh.wait_for_view("abc").await;
    for address in [address_of('b'), address_of('z')] {
        sleep(Duration::from_secs(5)).await;
        mesh.kill('b');
        sleep(Duration::from_millis(50)).await;
        mesh.start_at('b', address, "a");
        let newest = mesh.snapshot('b').me.incarnation;
        assert_eq!(mesh.snapshot('b').replaced_by, None);
        let start = Instant::now();
        for name in ['a', 'c'] {
            mesh.wait_for(name, |s| s.view.len() == 3 && s.view.contains(newest)).await;
        }
        assert!(start.elapsed() < Duration::from_secs(1), "took {:?}", start.elapsed());
        mesh.wait_for_view("abc").await;
        assert_eq!(mesh.snapshot('a').member(newest).map(|m| m.address), Some(address));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_unlinked_from_most_peers_drops_out_is_relayed_and_returns_later() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abcde");
    mesh.wait_for_view("abcde").await;
    sleep(Duration::from_secs(3)).await;
    for other in ['b', 'c', 'd'] {
        mesh.cut_link('e', other);
    }
    let elapsed = mesh.wait_for_view("abcd").await;
    assert!(elapsed >= Duration::from_millis(links::BROKEN_AFTER_MS), "took {elapsed:?}");
    let (a, e) = (mesh.snapshot('a').me.incarnation, mesh.snapshot('e').me.incarnation);
    // The two endpoints of a broken link report the failure one after the other.
    mesh.wait_for('b', |s| s.relays == BTreeMap::from([(e, vec![a])])).await;
    let snapshot = mesh.snapshot('b');
    assert!(snapshot.member(e).is_some() && !snapshot.view.contains(e));

    mesh.heal();
    let healed_at = Instant::now();
    mesh.wait_for_view("abcde").await;
    mesh.wait_for('b', |s| s.view.standby() == [e]).await;
    mesh.wait_for('b', |s| s.view.contains(e) && s.view.standby().is_empty()).await;
    let elapsed = healed_at.elapsed();
    assert!(elapsed >= Duration::from_millis(view_tracker::REENTRY_DELAY_MS), "took {elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn one_broken_link_changes_no_view() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abc");
    mesh.wait_for_view("abc").await;
    mesh.cut_link('b', 'c');
    let a = mesh.snapshot('a').me.incarnation;
    let c = mesh.snapshot('c').me.incarnation;
    mesh.wait_for('b', |s| s.relays.get(&c) == Some(&vec![a])).await;
    for _ in 0..100 {
        sleep(Duration::from_millis(100)).await;
        assert!(mesh.snapshots().iter().all(|s| view(s) == "abc"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_partition_heals() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abcd");
    mesh.wait_for_view("abcd").await;
    sleep(Duration::from_secs(3)).await;
    for (left, right) in [('a', 'c'), ('a', 'd'), ('b', 'c'), ('b', 'd')] {
        mesh.cut_link(left, right);
    }
    mesh.wait_for('a', |s| view(s) == "ab").await;
    mesh.wait_for('d', |s| view(s) == "cd").await;
    // Longer than gossip remembers dead nodes: only the addresses of lost members can help.
    sleep(Duration::from_secs(400)).await;
    mesh.heal();
    mesh.wait_for_view("abcd").await;
}

#[tokio::test(start_paused = true)]
async fn an_isolated_node_rediscovers_all_peers_at_the_same_moment() {
    // The order in which gossip discovers the nodes depends on when they start and when the partition heals. The clock
    // is paused.
    for offset_ms in (5..100).step_by(4) {
        let mut mesh = TestCluster::default();
        for name in "abc".chars() {
            mesh.start(name, "abc");
            sleep(Duration::from_millis(offset_ms)).await;
        }
        mesh.wait_for_view("abc").await;
        sleep(Duration::from_secs(3)).await;
        for other in "ab".chars() {
            mesh.cut_link('c', other);
        }
        mesh.wait_for('c', |s| members(s) == "c").await;
        sleep(Duration::from_millis(2_000 + 7 * offset_ms)).await;
        mesh.heal();
        mesh.wait_for('c', |s| s.members.len() > 1).await;
        assert_eq!(members(&mesh.snapshot('c')), "abc", "rounds {offset_ms} ms apart");
    }
}

#[tokio::test(start_paused = true)]
async fn with_majority_only_the_larger_side_may_serve() {
    let mut mesh = TestCluster::default();
    let start = |mesh: &mut TestCluster, name: char| {
        mesh.start_with(name, address_of(name), |config| {
            config.seeds = "abcde".chars().map(|seed| address_of(seed).to_string()).collect();
            config.policy.needs_majority = true;
        });
    };
    for name in "abcde".chars() {
        start(&mut mesh, name);
    }
    mesh.wait_for_view("abcde").await;
    sleep(Duration::from_secs(1)).await;
    let serving = |mesh: &TestCluster| -> String {
        let snapshots = mesh.snapshots();
        let serving = snapshots.iter().filter(|snapshot| snapshot.quorum.has_quorum);
        serving.map(|snapshot| snapshot.me.name.as_str().to_owned()).collect()
    };
    assert_eq!(serving(&mesh), "abcde");
    for one in "abc".chars() {
        for other in "de".chars() {
            mesh.cut_link(one, other);
        }
    }
    mesh.wait_for('a', |s| view(s) == "abc").await;
    mesh.wait_for('d', |s| view(s) == "de").await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(serving(&mesh), "abc");
    mesh.kill('d');
    start(&mut mesh, 'd');
    mesh.wait_for('d', |s| view(s) == "de").await;
    for _ in 0..60 {
        sleep(Duration::from_millis(500)).await;
        assert_eq!(
            serving(&mesh),
            "abc",
            "a node that restarted on the minority side learns how many nodes are missing"
        );
    }
    mesh.heal();
    mesh.wait_for_view("abcde").await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(serving(&mesh), "abcde");
}

#[tokio::test(start_paused = true)]
async fn seed_names_are_looked_up_until_they_resolve() {
    let mut mesh = TestCluster::default();
    let lookups = Arc::new(AtomicUsize::new(0));
    let count = lookups.clone();
    let resolver: config::Resolver = Arc::new(move |name| {
        assert_eq!(name, "orbweb.internal:7400");
        let nth = count.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            if nth < 3 {
                return Err(std::io::ErrorKind::NotFound.into());
            }
            Ok(vec![address_of('b'), address_of('a')])
        })
    });
    mesh.start('a', "");
    mesh.start_with('b', address_of('b'), |config| {
        config.seeds = vec!["orbweb.internal:7400".to_owned()];
        config.resolver = resolver;
    });
    assert!(mesh.snapshot('b').has_seeds, "an unresolved name counts as another node");
    mesh.wait_for('b', |s| s.unresolved_seeds == ["orbweb.internal:7400"]).await;
    let elapsed = mesh.wait_for_view("ab").await;
    assert!(elapsed >= 3 * seeds::STARTUP_LOOKUP_INTERVAL, "took {elapsed:?}");
    assert_eq!(mesh.snapshot('b').seeds, [address_of('a')], "its own address is not a seed");
}

#[tokio::test(start_paused = true)]
async fn a_changed_dns_record_is_picked_up() {
    let mut mesh = TestCluster::default();
    let lookups = Arc::new(AtomicUsize::new(0));
    let (moved, current_address) = watch::channel(address_of('x'));
    let count = lookups.clone();
    mesh.start('a', "");
    mesh.start_with('b', address_of('b'), |config| {
        config.seeds = vec!["orbweb.internal:7400".to_owned()];
        config.resolver = Arc::new(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            let address = *current_address.borrow();
            Box::pin(async move { Ok(vec![address]) })
        });
    });
    sleep(seeds::LOOKUP_INTERVAL).await;
    assert_eq!(mesh.snapshot('b').seeds, [address_of('x')]);
    assert!(mesh.snapshot('b').view.is_empty(), "no node is at its first address");
    moved.send_replace(address_of('a'));
    let elapsed = mesh.wait_for_view("ab").await;
    assert!(
        elapsed < seeds::LOOKUP_INTERVAL / 2,
        "took {elapsed:?}: a joining node resolves names more often"
    );
    assert_eq!(mesh.snapshot('b').seeds, [address_of('a')]);
    sleep(seeds::LOOKUP_INTERVAL).await;
    let before = lookups.load(Ordering::Relaxed);
    sleep(2 * seeds::LOOKUP_INTERVAL).await;
    assert_eq!(
        lookups.load(Ordering::Relaxed),
        before + 2,
        "a node that is up resolves names once per interval"
    );
}

/// Starts a node whose only seed is a name that resolves to all nodes started so far (`records`), like a Kubernetes
/// headless service.
fn start_with_shared_name(
    mesh: &mut TestCluster,
    node: char,
    records: &watch::Sender<Vec<SocketAddr>>,
) {
    records.send_modify(|records| records.push(address_of(node)));
    let records = records.subscribe();
    mesh.start_with(node, address_of(node), |config| {
        config.seeds = vec!["orbweb-peers:7400".to_owned()];
        config.resolver = Arc::new(move |_| {
            let records = records.borrow().clone();
            Box::pin(async move { Ok(records) })
        });
    });
}

#[tokio::test(start_paused = true)]
async fn the_first_node_behind_a_shared_name_bootstraps_a_cluster_that_later_ones_join() {
    let (mut mesh, records) = (TestCluster::default(), watch::Sender::default());
    start_with_shared_name(&mut mesh, 'a', &records);
    mesh.wait_for('a', |s| view(s) == "a" && !s.has_seeds).await;
    for node in ['b', 'c'] {
        start_with_shared_name(&mut mesh, node, &records);
    }
    mesh.wait_for_view("abc").await;
}

#[tokio::test(start_paused = true)]
async fn nodes_behind_a_shared_name_that_start_together_form_one_cluster() {
    let (mut mesh, records) = (TestCluster::default(), watch::Sender::default());
    start_with_shared_name(&mut mesh, 'a', &records);
    sleep(seeds::BOOTSTRAP_DELAY / 2).await;
    assert!(mesh.snapshot('a').view.is_empty(), "other nodes may be about to start");
    start_with_shared_name(&mut mesh, 'b', &records);
    mesh.wait_for_view("ab").await;
    assert!(mesh.snapshot('a').has_seeds && mesh.snapshot('b').has_seeds);
}

#[test]
fn a_wildcard_address_covers_loopback() {
    let address = |text: &str| -> SocketAddr { text.parse().unwrap() };
    let mut config = MembershipConfig::new(live_member("a", 1).id, 1, address("10.0.0.1:7400"));
    config.own_addresses = vec![address("0.0.0.0:7400")];
    for (text, is_own) in [
        ("10.0.0.1:7400", true),
        ("127.0.1.1:7400", true),
        ("[::1]:7400", true),
        ("127.0.1.1:7401", false),
        ("10.0.0.2:7400", false),
    ] {
        assert_eq!(config.is_own_address(address(text)), is_own, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_of_another_cluster_is_not_a_member() {
    let mut mesh = TestCluster::default();
    mesh.start('a', "");
    mesh.start('b', "a");
    mesh.start_with('x', address_of('x'), |config| {
        config.seeds = vec![address_of('a').to_string()];
        config.slots = 64;
    });
    mesh.start_with('y', address_of('y'), |config| {
        config.seeds = vec![address_of('a').to_string()];
        config.cluster = "another".to_owned();
    });
    sleep(Duration::from_secs(10)).await;
    let found: Vec<String> = mesh.snapshots().iter().map(members).collect();
    assert_eq!(found, ["ab", "ab", "x", "y"]);
}

#[tokio::test(start_paused = true)]
async fn gossip_stops_and_reports_unhealthy_when_its_channel_closes() {
    let (gossip_out, _gossip_rx) = mpsc::channel(1);
    let (links, gossip_in) = mpsc::channel(1);
    let (_linked, linked) = watch::channel(Vec::new());
    let id = live_member("a", 1).id;
    let config = MembershipConfig::new(id, 1, address_of('a'));
    let membership =
        Membership::start(config, gossip_out, gossip_in, linked, no_probe_results()).unwrap();
    let mut snapshots = membership.snapshots();
    assert!(snapshots.borrow().healthy);
    drop(links);
    let result = timeout(Duration::from_secs(5), snapshots.wait_for(|s| !s.healthy)).await;
    assert!(result.is_ok_and(|result| result.is_ok()));
    membership.shutdown().await;
}

/// A gossip message that fails an assertion in chitchat: it contains a version above the maximum version that it
/// declares.
fn malformed_message(name: char, generation: u64) -> Bytes {
    let text = |text: &str| [&(text.len() as u16).to_le_bytes(), text.as_bytes()].concat();
    let SocketAddr::V4(address) = address_of(name) else { unreachable!("addresses are v4") };
    let id = [
        text(&name.to_string()),
        generation.to_le_bytes().into(),
        vec![4],
        address.ip().octets().into(),
        address.port().to_le_bytes().into(),
    ]
    .concat();
    let node = [vec![0], id, vec![0; 16]].concat();
    let pair = [vec![1], text("x"), text("y"), 100_u64.to_le_bytes().into(), vec![0]].concat();
    let max_version = [vec![2], 50_u64.to_le_bytes().into()].concat();
    let operations = [node, pair, max_version].concat();
    let block = [vec![2], (operations.len() as u16).to_le_bytes().into(), operations, vec![0]];
    let header = [45_139_u16.to_le_bytes().to_vec(), vec![0, 2]].concat();
    [header, block.concat()].concat().into()
}

#[tokio::test(start_paused = true)]
async fn crashed_gossip_restarts_before_any_view_changes() {
    let mut mesh = TestCluster::default();
    mesh.start_all("abc");
    mesh.wait_for_view("abc").await;
    sleep(Duration::from_secs(5)).await;
    let mut snapshots = mesh.node('b').membership.snapshots();
    mesh.inject_gossip('b', malformed_message('b', 2));
    let result = timeout(Duration::from_secs(1), snapshots.wait_for(|s| !s.healthy)).await;
    assert!(result.is_ok_and(|result| result.is_ok()), "the malformed message had no effect");
    for _ in 0..100 {
        sleep(Duration::from_millis(50)).await;
        assert!(mesh.snapshots().iter().all(|s| view(s) == "abc"), "{:#?}", mesh.snapshots());
    }
    assert!(mesh.snapshot('b').healthy);
    mesh.kill('c');
    mesh.wait_for_view("ab").await;
}

#[test]
fn invalid_configurations_get_specific_errors() {
    let validate = |configure: &dyn Fn(&mut MembershipConfig)| {
        let address: SocketAddr = address_of('a');
        let mut config = MembershipConfig::new(live_member("a", 1).id, 1, address);
        configure(&mut config);
        config.validate().map(|seeds| seeds.len())
    };
    assert_eq!(validate(&|c| c.seeds = vec!["a:1".to_owned()]), Ok(1));
    let error = validate(&|c| c.seeds = vec!["nowhere".to_owned()]).unwrap_err();
    assert_eq!(error.to_string(), "seed \"nowhere\" is not HOST:PORT");
    let error = validate(&|c| c.seeds = vec!["a:1".to_owned(); 65]).unwrap_err();
    assert_eq!(error.to_string(), "65 seeds are configured, at most 64 are allowed");
    assert_eq!(validate(&|c| c.weight = 65), Err(MembershipError::Weight(65)));
    assert_eq!(validate(&|c| c.client_url = "x".repeat(257)), Err(MembershipError::ClientUrl(257)));
    let error = validate(&|c| c.detector.gossip_interval = Duration::ZERO).unwrap_err();
    assert_eq!(error, MembershipError::GossipInterval(0));
}
