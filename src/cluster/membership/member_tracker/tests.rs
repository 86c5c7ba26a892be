//! Tests of the member tracker: which members it discovers and loses, and which addresses it retries.
use super::*;
use crate::ClusterStateBuilder;
use crate::config::StoredMembers;
use crate::fixtures::live_member;
use crate::rejoin_barrier::WAIT_ROUNDS_MAX;
use crate::standby::Impairment;
use orbweb_members::serving::Serving;
use orbweb_members::stall::TICK_MS;
use orbweb_members::view::NameHash;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::membership::MemberAddress;
use orbweb_protocol::reachability::PortStatus;

/// The member tracker of node `a`, with its inputs from gossip and links.
struct Fixture {
    member_tracker: MemberTracker,
    now: Millis,
    observations: Vec<MemberObservation>,
    linked: Vec<NodeId>,
    probe_results: Vec<ProbeResult>,
    seeds: Seeds,
    state: MemberState,
}

fn observation(name: &str, address: u8) -> MemberObservation {
    let mut member = live_member(name, u128::from(name.as_bytes()[0]));
    member.address = ([127, 0, 0, address], 7400).into();
    member.metadata.links = ["a", "b", "c"].map(|n| NameHash::of(&n.parse().unwrap())).into();
    member.metadata.links.sort();
    MemberObservation { generation: 1, member: Arc::new(member) }
}

/// `a` with links to `b` and `c`.
fn fixture() -> Fixture {
    let me = live_member("a", 1);
    let config = MembershipConfig::new(me.id, 1, me.address);
    let observations = vec![observation("b", 2), observation("c", 3)];
    Fixture {
        member_tracker: MemberTracker::new(&config),
        now: Millis(0),
        linked: observations.iter().map(|s| s.member.id.clone()).collect(),
        observations,
        probe_results: Vec::new(),
        seeds: Seeds::default(),
        state: MemberState::Up,
    }
}

impl Fixture {
    fn observe_after(&mut self, ms: u64) -> Snapshot {
        self.now = self.now + ms;
        self.member_tracker.observe(
            self.now,
            Inputs {
                observations: &self.observations,
                linked: &self.linked,
                probe_results: &std::mem::take(&mut self.probe_results),
                seeds: &self.seeds,
                state: self.state,
                healthy: true,
            },
        )
    }

    /// Advances the time by `ms`, with no late ticks.
    fn run_for(&mut self, ms: u64) -> Snapshot {
        for _ in 0..ms / TICK_MS {
            self.observe_after(TICK_MS);
        }
        self.observe_after(0)
    }
}

#[test]
fn a_stalled_process_declares_no_node_dead_and_does_not_serve() {
    let mut fixture = fixture();
    let mut builder = ClusterStateBuilder::new(64);
    let before = fixture.run_for(1_000);
    assert_eq!(before.view.len(), 3);
    assert_eq!(builder.observe(&before, fixture.now).unwrap().serving, Serving::Full);

    fixture.observations.clear();
    fixture.linked.clear();
    let resumed = fixture.observe_after(1_500);
    assert!(resumed.stalled);
    assert_eq!(
        resumed.view, before.view,
        "a stalled node keeps its view, although it sees no peers"
    );
    assert_eq!(builder.observe(&resumed, fixture.now).unwrap().serving, Serving::No);
    assert_eq!(fixture.run_for(300).view, before.view);

    fixture.observations = vec![observation("b", 2), observation("c", 3)];
    fixture.linked = fixture.observations.iter().map(|s| s.member.id.clone()).collect();
    let later = fixture.run_for(3_000);
    assert_eq!((later.stalled, &later.view), (false, &before.view));
}

#[test]
fn silent_nodes_are_declared_dead_after_the_grace_period() {
    let mut fixture = fixture();
    fixture.run_for(1_000);
    fixture.observations.clear();
    assert_eq!(fixture.observe_after(1_000).view.len(), 3);
    let grace_ms = (1_000 - TICK_MS) + 3 * 100;
    assert_eq!(fixture.run_for(grace_ms - TICK_MS).view.len(), 3);
    assert_eq!(fixture.run_for(2 * TICK_MS).view.len(), 1);
}

impl Fixture {
    /// Gossip reports this heartbeat of `b` at the next tick, and none of `c`.
    fn hear_from_b(&mut self, heartbeat: u64) -> Snapshot {
        let heartbeats = [("b".parse().unwrap(), heartbeat)].into();
        self.member_tracker.record_heartbeats(self.now + TICK_MS, heartbeats);
        self.observe_after(TICK_MS)
    }
}

#[test]
fn after_each_stall_a_node_serves_once_a_majority_has_sent_more_than_its_backlog() {
    let mut fixture = fixture();
    fixture.run_for(1_000);
    for first in [10, 20] {
        assert!(fixture.observe_after(2_500).is_stale);
        for heartbeat in [first, first + 1, first + 1, first + 1] {
            assert_eq!(fixture.hear_from_b(heartbeat).quorum.serving, Serving::No);
        }

        let resumed = fixture.hear_from_b(first + 2);
        assert_eq!((resumed.is_stale, resumed.quorum.serving), (false, Serving::Full));
    }
}

#[test]
fn a_node_that_stalls_again_and_again_declares_its_peers_dead_by_the_time_that_it_ran() {
    let mut fixture = fixture();
    fixture.run_for(1_000);
    fixture.observations.clear();
    let snapshots = [(); 4].map(|()| {
        fixture.observe_after(60_000);
        fixture.run_for(1_500)
    });

    let states = snapshots.map(|snapshot| (snapshot.members.len(), snapshot.is_stale));
    assert_eq!(states, [(3, true), (3, true), (1, false), (1, false)]);
}

/// A probe result for this member's port: connection refused.
fn refused(observation: &MemberObservation) -> ProbeResult {
    ProbeResult {
        node: observation.member.id.clone(),
        port: PortStatus::Refused,
        link_responds: false,
    }
}

#[test]
fn a_confirmed_dead_node_is_removed_immediately_and_gossip_does_not_restore_it() {
    let mut fixture = fixture();
    fixture.run_for(1_000);
    fixture.probe_results = vec![refused(&fixture.observations[1])];
    let snapshot = fixture.observe_after(0);
    assert_eq!((snapshot.view.len(), snapshot.members.len()), (2, 2));
    assert_eq!(snapshot.dead, [fixture.observations[1].member.id.clone()]);
    fixture.linked.pop();
    let later = fixture.run_for(3_000);
    assert_eq!(later.view, snapshot.view, "gossip keeps reporting it as live");
    let target =
        later.dial_targets.iter().find(|t| t.address == fixture.observations[1].member.address);
    assert_eq!(target.map(|t| &t.id), Some(&None), "its address is retried");
}

#[test]
fn a_new_link_restores_a_node_that_was_declared_dead() {
    let mut fixture = fixture();
    fixture.run_for(1_000);
    fixture.probe_results = vec![refused(&fixture.observations[1])];
    let linked = fixture.linked.clone();
    fixture.observe_after(0);
    fixture.linked.pop();
    fixture.observe_after(TICK_MS);
    fixture.linked = linked;
    let snapshot = fixture.observe_after(TICK_MS);
    assert_eq!((snapshot.members.len(), snapshot.dead.len()), (3, 0));
    assert_eq!(fixture.run_for(3_000).view.len(), 3, "it re-enters the view after the usual delay");
}

/// The snapshot of `a` just after `c` has returned, which `b` has lost, too.
fn snapshot_after_blip() -> Snapshot {
    let mut fixture = fixture();
    fixture.run_for(1_000);

    let c = fixture.observations.pop().expect("two peers");
    let distrusted = fixture.run_for(1_000).me().expect("itself").metadata.distrusted.clone();
    Arc::make_mut(&mut fixture.observations[0].member).metadata.distrusted = distrusted;
    fixture.observations.push(c);
    fixture.run_for(100)
}

#[test]
fn a_damped_member_is_on_standby() {
    let snapshot = snapshot_after_blip();
    let c = &snapshot.members[2];
    assert_eq!((snapshot.view.len(), snapshot.view.standby()), (3, &[c.id.incarnation][..]));
    assert_eq!(snapshot.impairment(c), Some(Impairment::Flaps));
}

/// `a` has lost `b` and `c`, and gossip has rediscovered `b`. Also returns the observation of `c`.
fn fixture_after_partition() -> (Fixture, MemberObservation) {
    let mut fixture = fixture();
    fixture.run_for(1_000);
    let mut partitioned = std::mem::take(&mut fixture.observations);
    assert_eq!(fixture.run_for(1_000).members.len(), 1);
    fixture.observations.push(partitioned.remove(0));
    (fixture, partitioned.remove(0))
}

#[test]
fn a_rejoining_member_waits_for_the_members_that_it_is_linked_with() {
    let (mut fixture, later) = fixture_after_partition();
    fixture.observations.push(observation("new", 4));
    assert_eq!(fixture.run_for(300).members.len(), 1);
    fixture.observations.push(later);
    assert_eq!(fixture.observe_after(TICK_MS).members.len(), 4);
}

#[test]
fn a_rejoining_member_waits_a_bounded_number_of_rounds() {
    let (mut fixture, _) = fixture_after_partition();
    let gossip_interval_ms = fixture.observe_after(0).gossip_interval_ms;
    assert_eq!(fixture.run_for(WAIT_ROUNDS_MAX * gossip_interval_ms - TICK_MS).members.len(), 1);
    assert_eq!(fixture.observe_after(TICK_MS).members.len(), 2);
    assert_eq!(fixture.run_for(3_000).members.len(), 2);
}

#[test]
fn a_restarted_member_does_not_wait() {
    let (mut fixture, _) = fixture_after_partition();
    Arc::make_mut(&mut fixture.observations[0].member).id.incarnation = Incarnation(7);
    assert_eq!(fixture.observe_after(TICK_MS).members.len(), 2);
}

#[test]
fn a_stalled_process_ignores_refused_probes() {
    let mut fixture = fixture();
    fixture.run_for(1_000);
    fixture.probe_results =
        vec![refused(&fixture.observations[0]), refused(&fixture.observations[1])];
    let resumed = fixture.observe_after(1_500);
    assert_eq!((resumed.stalled, resumed.view.len(), resumed.dead.len()), (true, 3, 0));
}

#[test]
fn a_gossip_restart_declares_no_node_dead() {
    let mut fixture = fixture();
    fixture.run_for(1_000);
    fixture.observations.clear();
    fixture.member_tracker.record_outage(fixture.now, 150);
    assert_eq!(fixture.run_for(400).members.len(), 3);
    assert_eq!(fixture.run_for(200).members.len(), 1);
}

#[test]
fn gossip_about_this_node_does_not_change_its_own_entry() {
    let mut fixture = fixture();
    let mut same_name = live_member("a", 99);
    same_name.metadata.state = MemberState::Leaving;
    fixture.observations.push(MemberObservation { generation: 9, member: Arc::new(same_name) });
    let snapshot = fixture.observe_after(TICK_MS);
    assert_eq!(snapshot.members.len(), 3);
    assert_eq!(
        snapshot.me().map(|me| (me.id.incarnation.0, me.metadata.state)),
        Some((1, MemberState::Up))
    );
    assert_eq!(snapshot.replaced_by.map(|member| member.id.incarnation.0), Some(99));
    fixture.observations[2].generation = 0;
    assert_eq!(fixture.observe_after(TICK_MS).replaced_by, None, "it started earlier");
}

#[test]
fn lost_members_are_dial_targets_until_they_return_or_expire() {
    let mut fixture = fixture();
    fixture.seeds.addresses = vec![([127, 0, 0, 3], 7400).into(), ([127, 0, 0, 9], 7400).into()];
    let targets = |snapshot: Snapshot| -> Vec<(u8, bool)> {
        let last_octet = |address: SocketAddr| match address.ip() {
            std::net::IpAddr::V4(ip) => ip.octets()[3],
            std::net::IpAddr::V6(_) => 0,
        };
        snapshot.dial_targets.into_iter().map(|t| (last_octet(t.address), t.id.is_some())).collect()
    };
    assert_eq!(targets(fixture.observe_after(TICK_MS)), [(2, true), (3, true), (9, false)]);
    fixture.observations.remove(0);
    assert_eq!(targets(fixture.run_for(300)), [(3, true), (9, false), (2, false)]);
    fixture.observations.push(observation("x", 2));
    assert_eq!(targets(fixture.observe_after(TICK_MS)), [(3, true), (2, true), (9, false)]);
    fixture.observations.pop();
    assert_eq!(targets(fixture.run_for(300)).len(), 3);
    fixture.run_for(orbweb_members::quorum::STABLE_AFTER_MS + 5_000);
    fixture.now = fixture.now + crate::absent::DIAL_TTL_MS;
    assert_eq!(targets(fixture.run_for(300)), [(3, true), (9, false)]);
}

#[test]
fn a_node_that_restarts_elsewhere_knows_that_its_former_address_was_a_members() {
    let mut fixture = fixture();
    let before = fixture.observe_after(TICK_MS);
    let former = MemberAddress { name: before.me.name.clone(), address: before.members[0].address };

    let mut config = MembershipConfig::new(before.me.clone(), 2, ([127, 0, 0, 9], 7400).into());
    config.stored = Some(StoredMembers { members: before.members_to_save(&[]), former_name: None });
    fixture.member_tracker = MemberTracker::new(&config);
    fixture.seeds.addresses = vec![former.address];
    let after = fixture.observe_after(TICK_MS);

    assert!(after.admission().addresses.contains(&former));
    assert!(after.members_to_save(&[]).addresses.contains(&former), "also after the next restart");
    assert!(!after.absent.contains_key(&former.name));
}

#[test]
fn a_seed_that_a_member_left_before_this_node_joined_is_stored() {
    let mut fixture = fixture();
    let reported = [("d", 4), ("e", 5)].map(|(name, host)| MemberAddress {
        name: name.parse().unwrap(),
        address: ([127, 0, 0, host], 7400).into(),
    });
    fixture.seeds.addresses = vec![reported[0].address];

    let stored = fixture.observe_after(TICK_MS).members_to_save(&reported).addresses;
    assert_eq!(reported.map(|member| stored.contains(&member)), [true, false]);
}

impl Fixture {
    /// Advances the time, while the peers agree to each member set of this node.
    fn run_with_votes(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            let state = self.member_tracker.quorum.state();
            for peer in &mut self.observations {
                Arc::make_mut(&mut peer.member).metadata.quorum = state.clone();
            }
            self.observe_after(TICK_MS);
        }
    }

    /// The nodes that this one would wait for if it lost power now.
    fn last_known(&mut self) -> Vec<String> {
        let stored = self.observe_after(TICK_MS).members_to_save(&[]);
        stored.last_known.iter().map(ToString::to_string).collect()
    }
}

#[test]
fn a_restart_waits_for_a_member_that_has_just_failed_unless_it_was_replaced() {
    let mut fixture = fixture();
    fixture.run_with_votes(orbweb_members::quorum::DIALERS_WAIT_MS + 1_000);
    fixture.observations.pop();
    fixture.linked.pop();
    fixture.run_with_votes(1_000);
    assert_eq!(fixture.last_known(), ["a", "b", "c"]);

    let mut new = observation("d", 4);
    fixture.linked.push(new.member.id.clone());
    let links = Vec::from_iter(["a", "b", "d"].map(|name| NameHash::of(&name.parse().unwrap())));
    for peer in [&mut fixture.observations[0], &mut new] {
        let member = Arc::make_mut(&mut peer.member);
        member.metadata.links.clone_from(&links);
        member.metadata.links.sort();
    }
    fixture.observations.push(new);
    fixture.run_with_votes(1_000);
    assert_eq!(fixture.last_known(), ["a", "b", "d"]);
}

#[test]
fn a_restart_waits_for_a_member_that_has_just_left_only_if_this_node_was_leaving_too() {
    let mut fixture = fixture();
    fixture.run_for(1_000);
    Arc::make_mut(&mut fixture.observations[1].member).metadata.state = MemberState::Leaving;
    fixture.run_for(500);
    fixture.observations.pop();
    fixture.linked.pop();
    fixture.run_for(1_000);
    assert_eq!(fixture.last_known(), ["a", "b"]);

    fixture.state = MemberState::Leaving;
    assert_eq!(fixture.last_known(), ["a", "b", "c"]);
}

#[test]
fn a_node_that_is_alone_stores_no_address() {
    let mut fixture = fixture();
    fixture.observations.clear();
    fixture.linked.clear();
    assert_eq!(fixture.observe_after(TICK_MS).members_to_save(&[]).addresses, []);
}

#[test]
fn members_must_match_in_slot_count_but_not_in_replication_factor() {
    for (copies, slots, is_member) in [(1, 0, true), (0, 1, false)] {
        let mut fixture = fixture();
        let metadata = &mut Arc::make_mut(&mut fixture.observations[0].member).metadata;
        (metadata.copies, metadata.slots) = (metadata.copies + copies, metadata.slots + slots);
        let members = fixture.observe_after(TICK_MS).members.len();
        assert_eq!(members == 3, is_member, "{copies} more replicas, {slots} more slots");
    }
}

#[test]
fn a_member_that_left_gracefully_is_not_a_dial_target() {
    let mut fixture = fixture();
    Arc::make_mut(&mut fixture.observations[0].member).metadata.state = MemberState::Leaving;
    fixture.observe_after(TICK_MS);
    fixture.observations.remove(0);
    assert_eq!(fixture.run_for(300).dial_targets.len(), 1);
}

#[test]
fn lost_addresses_are_bounded() {
    let mut fixture = fixture();
    fixture.observations = (0..100).map(|n| observation(&format!("n{n}"), n)).collect();
    fixture.observe_after(TICK_MS);
    fixture.observations.clear();
    assert_eq!(fixture.run_for(300).dial_targets.len(), LOST_MEMBERS_MAX);
}

#[test]
fn snapshots_are_built_every_tick_after_a_change_or_stall_and_rarely_when_idle() {
    let mut fixture = fixture();
    let snapshots_in_one_second = |fixture: &mut Fixture| {
        let mut count = 0;
        for _ in 0..1_000 / TICK_MS {
            fixture.now = fixture.now + TICK_MS;
            if !fixture.member_tracker.is_throttled(fixture.now) {
                fixture.observe_after(0);
                count += 1;
            }
        }
        count
    };
    fixture.run_for(ACTIVE_PERIOD_MS);
    assert_eq!(snapshots_in_one_second(&mut fixture), 1_000 / IDLE_INTERVAL_MS);
    fixture.member_tracker.mark_changed(fixture.now);
    assert_eq!(snapshots_in_one_second(&mut fixture), 1_000 / TICK_MS);
    fixture.now = fixture.now + 10_000;
    assert_eq!(snapshots_in_one_second(&mut fixture), 1_000 / TICK_MS);
}

#[test]
fn in_a_large_cluster_a_change_is_delayed_by_half_a_round() {
    let mut fixture = fixture();
    fixture.observations =
        (2..100).map(|number| observation(&format!("n{number}"), number)).collect();
    fixture.observe_after(0);
    let changed_at = fixture.now;
    fixture.member_tracker.mark_changed(changed_at);
    assert!(
        fixture.member_tracker.is_throttled(changed_at + 49)
            && !fixture.member_tracker.is_throttled(changed_at + 50)
    );
}

/// Like [`fixture`], for a node that supports versions 5 and 6. `b` has version 5, and `c` has version 4 and no link.
fn fixture_with_a_member_that_is_too_old(state: MemberState) -> Fixture {
    let me = live_member("a", 1);
    let config = MembershipConfig {
        protocol: 6,
        protocol_min: 5,
        ..MembershipConfig::new(me.id, 1, me.address)
    };
    let mut fixture = Fixture { member_tracker: MemberTracker::new(&config), state, ..fixture() };
    for (observation, version) in fixture.observations.iter_mut().zip([5, 4]) {
        Arc::make_mut(&mut observation.member).metadata.protocol = version;
    }
    fixture.linked.pop();
    fixture
}

#[test]
fn a_node_does_not_serve_until_a_member_that_is_too_old_has_been_gone_for_a_while() {
    let mut fixture = fixture_with_a_member_that_is_too_old(MemberState::Up);
    let mut builder = ClusterStateBuilder::new(16);
    let mut state = Arc::default();
    let mut run = |fixture: &mut Fixture, ms: u64| {
        for _ in 0..ms / TICK_MS {
            let snapshot = fixture.observe_after(TICK_MS);
            assert!(snapshot.relays.is_empty() && snapshot.join_refusal().is_none());
            state = builder.observe(&snapshot, fixture.now).unwrap_or(Arc::clone(&state));
        }
        (state.protocol_version, state.serving)
    };
    assert_eq!(run(&mut fixture, 5_000), (4, Serving::No));
    fixture.observations.pop();
    assert_eq!(run(&mut fixture, 30_000), (4, Serving::No));
    assert_eq!(run(&mut fixture, 10_000), (5, Serving::Full));
}

#[test]
fn a_joining_node_is_refused_if_a_member_is_too_old_and_waits_if_that_has_just_stopped() {
    let mut live = fixture_with_a_member_that_is_too_old(MemberState::Joining);
    let refusal = live.observe_after(TICK_MS).join_refusal().expect("c is live");
    assert!(refusal.starts_with("c supports only protocol version 4"), "{refusal}");

    let mut stopped = fixture_with_a_member_that_is_too_old(MemberState::Joining);
    stopped.member_tracker.record_gossiped(stopped.observations.clone(), stopped.now);
    stopped.observations.pop();
    let mut builder = ClusterStateBuilder::new(16);
    let state = loop {
        let snapshot = stopped.observe_after(TICK_MS);
        assert_eq!(snapshot.join_refusal(), None);
        if let Some(state) = builder.observe(&snapshot, stopped.now) {
            break state;
        }
    };
    assert!(stopped.now.0 >= crate::versions::RETENTION_MS && state.protocol_version == 5);
}
