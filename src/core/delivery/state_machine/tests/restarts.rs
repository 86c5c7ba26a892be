//! Values survive restarts of nodes with disks, in any order. Disks are written only when a test says so.
use super::branches::resume;
use super::journal::Disks;
use super::locks::{is_granted, key, lock, lock_holder, read, unlock};
use super::*;
use orbweb_members::departures::DEPARTURE_TTL_MS;
use orbweb_slots::disk::SyncPolicy;
use orbweb_slots::restore::StoredSlot;

/// Three nodes with disks.
struct Cluster {
    mesh: Mesh,
    disks: Disks,
}

impl Cluster {
    /// Also returns the nodes, in the preference order of the lock's slot. "a" holds the lock. Unless the
    /// cluster `has_fixed_members`, each view is a quorum, as after `orbweb recover`.
    fn with_lock(has_fixed_members: bool) -> (Self, [Incarnation; 3]) {
        Self::with_lock_and(has_fixed_members, |_| {})
    }

    fn with_lock_and(
        has_fixed_members: bool,
        configure: fn(&mut StateMachine),
    ) -> (Self, [Incarnation; 3]) {
        let nodes = [1, 2, 3].map(Incarnation);
        let mut mesh =
            Mesh::start(&nodes, MeshConfig { settings: SETTINGS, options: OPTIONS, tick_ms: 20 });
        if has_fixed_members {
            mesh.stable_membership = Some(nodes.into());
            mesh.machines.values_mut().for_each(|machine| machine.disk().require_synced_votes());
        }
        mesh.machines.values_mut().for_each(configure);
        let disks = Disks::attach(&mut mesh);
        let mut cluster = Self { mesh, disks };
        cluster.show_all();
        assert_eq!(cluster.request(nodes[0], lock("a")).map(is_granted), Some(Ok(true)));
        let preference: Vec<_> =
            Placement::compute(&view(&nodes), SLOTS).preference_list(key().slot(SLOTS)).collect();
        (cluster, preference.try_into().expect("three nodes"))
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 20 {
            self.mesh.run(20);
            self.disks.sync(&mut self.mesh);
        }
    }

    /// Gives all running nodes the same view, and lets their timers expire.
    fn show_all(&mut self) {
        let nodes: Vec<_> = self.mesh.machines.keys().copied().collect();
        let serving = if nodes.len() > 1 { Serving::Full } else { Serving::Degraded };
        let state = ClusterState { serving, ..self.mesh.cluster_state(&nodes, &[]) };
        self.mesh.set_cluster_state(&nodes, &state);
        self.run(8_000);
    }

    /// Like [`Self::show_all`], and gives up the values that no running node has.
    fn recover(&mut self) {
        self.show_all();
        for node in Vec::from_iter(self.mesh.machines.keys().copied()) {
            self.mesh.inject(node, Event::AbandonValues);
        }
        self.run(1_000);
    }

    fn request(&mut self, node: Incarnation, kind: RequestKind) -> Option<Reply> {
        let number = self.mesh.start_request(node, alice(), kind);
        self.run(500);
        self.mesh.replies.remove(&number)
    }

    fn stop(&mut self, node: Incarnation) {
        self.mesh.machines.get_mut(&node).expect("a node").disk().close();
        self.disks.sync(&mut self.mesh);
        self.mesh.machines.remove(&node);
    }

    /// Starts the next run of a node from its disk.
    fn start(&mut self, node: Incarnation) -> Incarnation {
        let (restarted, now) = (Incarnation(node.0 + RESTART_OFFSET), Millis(self.mesh.now));
        let (mut machine, on_disk) =
            (StateMachine::new(restarted, SETTINGS, 9), self.disks.read(node));
        machine.disk().restore_votes(
            on_disk.votes.as_ref().expect("votes"),
            on_disk.stopped_cleanly,
            now,
        );
        on_disk
            .into_slots()
            .for_each(|(slot, data)| machine.disk().restore(slot, data, now, now.0));
        self.mesh.machines.insert(restarted, machine);
        restarted
    }

    /// Starts two nodes from their disks, which also list a third.
    fn start_without_member(&mut self, nodes: [Incarnation; 2]) -> [Incarnation; 2] {
        let started = nodes.map(|node| self.start(node));
        let state =
            ClusterState { has_unseen_member: true, ..self.mesh.cluster_state(&started, &[]) };
        self.mesh.set_cluster_state(&started, &state);
        self.run(8_000);
        started
    }

    /// The lock's slot, as a node's disk has it.
    fn stored_slot(&self, node: Incarnation) -> StoredSlot {
        let mut slots = self.disks.read(node).into_slots();
        slots.find(|(slot, _)| *slot == key().slot(SLOTS)).expect("the lock").1
    }

    fn restore_slot(&mut self, node: Incarnation, data: StoredSlot) {
        let now = Millis(self.mesh.now);
        let machine = self.mesh.machines.get_mut(&node).expect("a node");
        machine.disk().restore(key().slot(SLOTS), data, now, now.0);
    }
}

#[test]
fn a_majority_that_was_stopped_serves_without_the_other_replica() {
    let (mut cluster, [owner, follower, third]) = Cluster::with_lock(true);
    for node in [owner, follower, third] {
        cluster.stop(node);
    }
    let (_, third) = (cluster.start(follower), cluster.start(third));
    cluster.show_all();
    assert_eq!(cluster.request(third, read()).map(lock_holder), Some(Some("a".into())));
}

#[test]
fn after_all_nodes_have_left_together_any_majority_serves() {
    let (mut cluster, nodes @ [owner, follower, third]) = Cluster::with_lock(true);
    let mesh = &mut cluster.mesh;
    // The owner has yet to learn that the follower leaves, too. The follower has the only vote by now, so it could
    // register a smaller set.
    let members = mesh.stable_membership.replace(vec![follower]);
    let ClusterState { view, placement, planned, .. } = mesh.cluster_state(&[follower], &[]);
    let all = mesh.cluster_state(&nodes, &[]);
    mesh.inject(owner, Event::Leave);
    mesh.set_cluster_state(
        &[owner],
        &ClusterState { view, placement, planned, serving: Serving::Degraded, ..all },
    );
    cluster.run(200);

    for node in nodes {
        cluster.stop(node);
    }
    cluster.mesh.stable_membership = members;
    let (_, third) = (cluster.start(follower), cluster.start(third));
    cluster.show_all();
    assert_eq!(cluster.request(third, read()).map(lock_holder), Some(Some("a".into())));
}

#[test]
fn the_last_node_to_leave_does_not_make_itself_the_only_replica() {
    let (mut cluster, nodes @ [last, follower, third]) = Cluster::with_lock(true);
    let mesh = &mut cluster.mesh;
    let ClusterState { view, placement, planned, .. } = mesh.cluster_state(&[last], &[]);
    let all = mesh.cluster_state(&nodes, &[]);
    let state = ClusterState { view, placement, planned, serving: Serving::Degraded, ..all };
    mesh.set_cluster_state(&nodes, &state);
    cluster.run(2_000);

    for node in nodes {
        cluster.stop(node);
    }
    let (_, third) = (cluster.start(follower), cluster.start(third));
    cluster.show_all();
    assert_eq!(cluster.request(third, read()).map(lock_holder), Some(Some("a".into())));
}

#[test]
fn a_replica_that_crashed_before_its_sync_does_not_serve_alone() {
    let (mut cluster, [owner, follower, third]) = Cluster::with_lock(true);
    assert_eq!(is_granted(cluster.mesh.request(owner, unlock())), Ok(true));
    cluster.mesh.machines.retain(|node, _| *node == third);
    cluster.start(follower);
    cluster.show_all();
    assert_eq!(cluster.request(third, read()), Some(Reply::Failed(ErrorCode::NoReplica)));
}

#[test]
fn a_replica_set_is_registered_only_on_disk() {
    let (mut cluster, [owner, follower, third]) = Cluster::with_lock(true);
    cluster.mesh.partitioned = vec![follower];
    let number = cluster.mesh.start_request(owner, alice(), unlock());
    cluster.mesh.run(1_000);
    let is_unlocked = cluster.mesh.replies.contains_key(&number);

    cluster.mesh.machines.retain(|node, _| *node == follower);
    cluster.mesh.partitioned.clear();
    cluster.start(third);
    cluster.show_all();
    let holder = cluster.request(follower, read()).map(lock_holder);
    assert_eq!(holder, Some((!is_unlocked).then(|| "a".into())));
}

#[test]
fn a_leaving_node_stays_until_the_others_have_a_majority_without_it() {
    let (mut cluster, [leaving, staying, dead]) = Cluster::with_lock(true);
    cluster.mesh.machines.remove(&dead);
    cluster.show_all();
    let mesh = &mut cluster.mesh;
    let mut state = mesh.cluster_state(&[staying], &[]);
    (state.serving, state.has_quorum) = (Serving::Degraded, true);
    state.live.insert(leaving);
    mesh.inject(leaving, Event::Leave);
    // The others can take the slots already, but this node doesn't know yet that the new set is committed.
    mesh.set_cluster_state(&[leaving], &state);
    state.memberships = [vec![NameHash::of(&name(staying))]].into();
    mesh.set_cluster_state(&[staying], &state);
    cluster.run(8_000);
    assert_eq!(cluster.mesh.drained, []);
    cluster.mesh.set_cluster_state(&[leaving], &state);
    cluster.run(500);
    assert_eq!(cluster.mesh.drained, [leaving]);
}

/// The members change only when all of them are in the view.
#[test]
fn nodes_that_all_have_new_names_join_the_first_of_them() {
    let nodes @ [first, second, third] = [1, 2, 3].map(Incarnation);
    let mut mesh =
        Mesh::start(&nodes, MeshConfig { settings: SETTINGS, options: OPTIONS, tick_ms: 20 });
    mesh.stable_membership = Some([7, 8, 9].map(Incarnation).into());

    let state =
        ClusterState { serving: Serving::No, ..mesh.cluster_state(&[first], &[second, third]) };
    mesh.set_cluster_state(&nodes, &state);
    mesh.run(1_000);
    assert_eq!(mesh.caught_up, [second, third].into());
}

/// The last node takes one write and crashes. The node that it had replicated to starts first.
#[test]
fn the_last_write_of_a_lone_node_survives_the_recovery_of_another() {
    let (mut cluster, [owner, follower, third]) = Cluster::with_lock(false);
    cluster.stop(follower);
    cluster.stop(third);
    cluster.show_all();
    assert_eq!(cluster.request(owner, unlock()).map(is_granted), Some(Ok(true)));
    cluster.mesh.machines.remove(&owner);

    let follower = cluster.start(follower);
    cluster.recover();
    assert_eq!(cluster.request(follower, read()).map(lock_holder), Some(Some("a".into())));
    cluster.start(owner);
    cluster.show_all();
    assert_eq!(cluster.request(follower, read()).map(lock_holder), Some(None));
}

/// Both replicas crash before their disks learn that the last write is committed. The third node has an older copy.
#[test]
fn a_write_that_seems_uncommitted_survives_an_unclean_failover() {
    let (mut cluster, [owner, follower, third]) = Cluster::with_lock(false);
    let old_copy = cluster.stored_slot(follower);
    assert_eq!(cluster.request(owner, unlock()).map(is_granted), Some(Ok(true)));
    cluster.mesh.machines.retain(|node, _| *node == third);
    cluster.stop(third);

    let third = cluster.start(third);
    cluster.restore_slot(third, old_copy);
    cluster.recover();
    assert_eq!(cluster.request(third, read()).map(lock_holder), Some(Some("a".into())));
    cluster.start(owner);
    cluster.show_all();
    assert_eq!(cluster.request(third, read()).map(lock_holder), Some(None));
}

/// The disks of both replicas lose the last write. A fourth node has it, and starts late.
#[test]
fn a_write_that_all_replicas_have_lost_returns_with_another_node() {
    let (mut cluster, [owner, follower, third]) = Cluster::with_lock(false);
    let old_disks = cluster.disks.0.clone();
    assert_eq!(cluster.request(owner, unlock()).map(is_granted), Some(Ok(true)));
    let new_copy = cluster.stored_slot(owner);

    cluster.disks.0 = old_disks;
    cluster.mesh.machines.retain(|node, _| *node == third);
    cluster.stop(third);
    // This node only remembers the replica set.
    let observer = cluster.start(third);
    cluster.start(owner);
    cluster.start(follower);
    let late = Incarnation(4);
    cluster.mesh.seeds = vec![late];
    cluster.show_all();
    assert_eq!(cluster.request(observer, read()).map(lock_holder), Some(Some("a".into())));

    cluster.mesh.machines.insert(late, StateMachine::new(late, SETTINGS, 9));
    cluster.restore_slot(late, new_copy);
    cluster.show_all();
    assert_eq!(cluster.request(observer, read()).map(lock_holder), Some(None));
}

/// No node remembers the replica set. The one with the last write is seen briefly, long before the first claim.
#[test]
fn a_write_returns_with_a_node_that_vanished_long_before_the_claim() {
    let (mut cluster, [owner, ..]) = Cluster::with_lock(false);
    let old_copy = cluster.stored_slot(owner);
    assert_eq!(cluster.request(owner, unlock()).map(is_granted), Some(Ok(true)));

    let first = Incarnation(4);
    cluster.mesh.machines = [(first, StateMachine::new(first, SETTINGS, 9))].into();
    cluster.restore_slot(first, old_copy);
    for live in [&[first, owner][..], &[first]] {
        let state = ClusterState { serving: Serving::No, ..cluster.mesh.cluster_state(live, &[]) };
        cluster.mesh.set_cluster_state(&[first], &state);
    }
    cluster.run(2 * DEPARTURE_TTL_MS);
    cluster.show_all();
    assert_eq!(cluster.request(first, read()).map(lock_holder), Some(Some("a".into())));

    cluster.start(owner);
    cluster.show_all();
    assert_eq!(cluster.request(first, read()).map(lock_holder), Some(None));
}

#[test]
fn a_write_that_was_in_flight_when_the_others_failed_survives_their_recovery() {
    let (mut cluster, [owner, follower, third]) = Cluster::with_lock(false);
    cluster.stop(follower);
    cluster.stop(third);
    let number = cluster.mesh.start_request(owner, alice(), unlock());
    cluster.run(100);
    cluster.show_all();
    assert_eq!(cluster.mesh.replies.remove(&number).map(is_granted), Some(Ok(true)));
    cluster.mesh.machines.remove(&owner);

    let follower = cluster.start(follower);
    cluster.recover();
    cluster.start(owner);
    cluster.show_all();
    assert_eq!(cluster.request(follower, read()).map(lock_holder), Some(None));
}

/// The lock is released, and then the power fails. One replica's disk is restored from a snapshot
/// from before that write, and the other replica starts last. The write is preceded and followed by pauses.
fn assert_write_survives_snapshot(pause_before_ms: u64, pause_after_ms: u64) {
    for restores_owner in [false, true] {
        let (mut cluster, [owner, follower, third]) = Cluster::with_lock_and(true, |machine| {
            machine.disk().set_sync_policy(SyncPolicy::BeforeAcknowledgement)
        });
        let (restored, late) = if restores_owner { (owner, follower) } else { (follower, owner) };
        cluster.run(pause_before_ms);
        let snapshot = cluster.disks.0[&restored].clone();

        let number = cluster.mesh.start_request(owner, alice(), unlock());
        let reply = (0..50).find_map(|_| {
            cluster.run(20);
            cluster.mesh.replies.remove(&number)
        });
        assert_eq!(reply.map(is_granted), Some(Ok(true)));
        cluster.run(pause_after_ms);

        cluster.mesh.machines.clear();
        cluster.disks.0.insert(restored, snapshot);
        let (_, third) = (cluster.start(restored), cluster.start(third));
        cluster.show_all();
        cluster.start(late);
        cluster.show_all();
        assert_eq!(cluster.request(third, read()).map(lock_holder), Some(None));
    }
}

#[test]
fn a_write_just_after_a_snapshot_survives_its_restore() {
    assert_write_survives_snapshot(0, 300);
}

#[test]
fn a_write_just_before_a_power_loss_survives_the_restore_of_a_snapshot() {
    assert_write_survives_snapshot(2_000, 0);
}

#[test]
fn a_slow_disk_delays_only_values_and_a_lost_vote_is_requested_again() {
    let (mut cluster, [owner, follower, third]) = Cluster::with_lock(true);
    cluster.mesh.kill(owner);
    cluster.mesh.publish(third, "needs no disk");
    assert!(cluster.mesh.machines[&follower].status().missing_values.waiting > 0);

    cluster.mesh.drop_if = |frame| matches!(frame, PeerFrame::Promise(_));
    cluster.run(100);
    assert!(!cluster.mesh.dropped.is_empty());
    cluster.mesh.drop_if = |_| false;
    cluster.run(3_000);
    assert_eq!(cluster.request(third, read()).map(lock_holder), Some(Some("a".into())));
}

#[test]
fn after_a_power_loss_a_history_is_removed_only_when_all_disks_are_back() {
    let (mut cluster, nodes) = Cluster::with_lock(true);
    cluster.mesh.machines.clear();
    let early = cluster.start_without_member([nodes[0], nodes[1]]);

    let removal = || RequestKind::Operation(OperationBody::RemoveHistory);
    assert_eq!(cluster.request(early[0], removal()), Some(Reply::Failed(ErrorCode::NoReplica)));

    cluster.start(nodes[2]);
    cluster.show_all();
    assert_eq!(cluster.request(early[0], removal()), Some(Reply::Changed { copies: 2 }));
}

#[test]
fn after_a_power_loss_a_client_gets_no_publication_of_a_late_disk_again() {
    let (mut cluster, _) = Cluster::with_lock(true);
    let [owner, follower, third] = cluster.mesh.roles();
    cluster.mesh.publish(owner, "on two disks");
    cluster.run(100);
    cluster.mesh.publish(owner, "on one disk");
    let seen = resume(&mut cluster.mesh, third, Recover::No).position.expect("a stream");
    cluster.mesh.machines.retain(|node, _| *node == owner);
    cluster.disks.sync(&mut cluster.mesh);
    cluster.mesh.machines.clear();

    let [_, early] = cluster.start_without_member([follower, third]);
    assert!(!resume(&mut cluster.mesh, early, Recover::From(seen)).recovered);
    cluster.mesh.take_publications();

    cluster.start(owner);
    cluster.show_all();
    assert_eq!(cluster.mesh.history_len(early), Ok(2));
    assert_eq!(cluster.mesh.take_publications(), []);
}
