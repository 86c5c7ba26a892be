//! Writes to a large slot wait for no copy of it: not in a join, not in a drain, not after a kill, and not for the disk.
use super::journal::Disks;
use super::moves::four_nodes;
use super::replicas::heal;
use super::slow_links::SlowLinks;
use super::*;
use orbweb_protocol::peer::{SlotPositions, TailAck};
use orbweb_protocol::value::{
    KeySpace, StepStatus, Transaction, Ttl, VALUE_BYTES_MAX, ValueEdit, ValueReply, ValueRequest,
    ValueStep,
};

const VALUE_BYTES: usize = 10_000;
/// The sizes of the slot, in values. A copy takes 4 s and 16 s.
const SIZES: [usize; 2] = [400, 1_600];
const LINK_BYTES_PER_MS: usize = 1_000;
/// The longest wait of a write.
const WAIT_MS_MAX: u64 = 1_000;

/// A key in the slot of alice.
fn key(name: impl std::fmt::Display) -> ValueKey {
    ValueKey::new(KeySpace::Database(0), format!("{{alice}}{name}").as_bytes())
        .expect("a short key")
}

fn run(steps: impl IntoIterator<Item = ValueStep>) -> RequestKind {
    let transaction = Transaction { guards: Vec::new(), steps: steps.into_iter().collect() };
    RequestKind::Operation(OperationBody::Values(ValueRequest::Run(transaction).into()))
}

fn set(name: usize) -> ValueStep {
    ValueStep::new(key(name), ValueEdit::Set(vec![b'v'; VALUE_BYTES].into(), Ttl::Infinite))
}

impl Mesh {
    /// Stores values in alice's slot, and waits for its spare replica.
    fn fill_slot(&mut self, node: Incarnation, values: usize) {
        for first in (0..values).step_by(100) {
            let reply = self.request(node, run((first..first + 100).map(set)));
            assert!(matches!(reply, Reply::Values(_)), "{reply:?}");
        }
        self.run(3_000);
    }

    fn owns_alice(&self, node: Incarnation) -> bool {
        self.machines[&node].ownership().owns(alice().slot(SLOTS))
    }

    pub(super) fn values_on(&self, node: Incarnation) -> usize {
        let data = self.machines[&node].ownership().slot_data(alice().slot(SLOTS));
        let count = data.and_then(|data| data.values.counts().get(&KeySpace::Database(0)));
        count.map_or(0, |count| count.keys as usize)
    }
}

/// A client that overwrites values at a quarter of a link's bandwidth, and counts its writes.
struct Writer {
    links: SlowLinks,
    node: Incarnation,
    count: i64,
}

impl Writer {
    fn new(mesh: Mesh, node: Incarnation) -> Self {
        Self { links: SlowLinks::new(mesh, LINK_BYTES_PER_MS, 10), node, count: 0 }
    }

    fn set_cluster_state(&mut self, members: &[Incarnation], leaving: &[Incarnation]) {
        let mut state = self.links.mesh.cluster_state(members, &[]);
        state.live.extend(leaving);
        for node in members.iter().chain(leaving) {
            self.links.inject(*node, Event::ClusterState(state.clone().into()));
        }
    }

    /// Writes until the cluster is in a state, and for two more seconds. No write may be lost or wait long.
    /// Returns the whole time in milliseconds.
    fn write_until(&mut self, is_done: impl Fn(&Mesh) -> bool) -> u64 {
        let (start, mut end) = (self.links.mesh.now, None);
        while end.is_none_or(|end| self.links.mesh.now < end) {
            let started = self.links.mesh.now;
            assert!(started - start < 120_000, "the change of the cluster never ends");
            let steps =
                [set(self.count as usize % 100), ValueStep::new(key("count"), ValueEdit::Add(1))];
            let reply = self.links.request(self.node, alice(), run(steps));
            self.count += 1;
            let Reply::Values(ValueReply::Executed(outcomes)) = reply else {
                panic!("write {}: {reply:?}", self.count)
            };
            assert_eq!(outcomes[1].status, StepStatus::Done(self.count));
            let waited = self.links.mesh.now - started;
            assert!(waited <= WAIT_MS_MAX, "write {} has waited for {waited} ms", self.count);
            self.links.run(40_u64.saturating_sub(waited));
            end = end.or(is_done(&self.links.mesh).then_some(self.links.mesh.now + 2_000));
        }
        self.links.mesh.now - start
    }
}

#[test]
fn writes_go_on_after_the_failure_of_any_replica() {
    for (values, failed) in SIZES.into_iter().flat_map(|values| [(values, 0), (values, 1)]) {
        let mut mesh = Mesh::new();
        let mut nodes = mesh.roles().to_vec();
        mesh.fill_slot(nodes[0], values);
        mesh.machines.remove(&nodes.remove(failed));
        let mut writer = Writer::new(mesh, nodes[1]);
        writer.set_cluster_state(&nodes, &[]);
        writer.write_until(|mesh| mesh.owns_alice(nodes[0]));
        assert!(nodes.iter().all(|node| writer.links.mesh.values_on(*node) == values + 1));
    }
}

#[test]
fn writes_go_on_while_the_owner_drains_and_it_waits_for_no_new_spare() {
    for values in SIZES {
        let mut mesh = Mesh::new();
        let [owner, follower, spare, other] = four_nodes(&mut mesh);
        mesh.fill_slot(owner, values);
        let mut writer = Writer::new(mesh, other);
        writer.links.inject(owner, Event::Leave);
        writer.set_cluster_state(&[follower, spare, other], &[owner]);
        let took_ms = writer.write_until(|mesh| mesh.drained == [owner]);
        assert!(took_ms < 4_000, "the drain has taken {took_ms} ms");
        writer.write_until(|mesh| mesh.values_on(other) == values + 1);
        assert_eq!([follower, spare].map(|it| writer.links.mesh.values_on(it)), [values + 1; 2]);
    }
}

/// Restarts the slot's owner without data, after a write of its own. Returns it, the owner and the follower.
fn start_join(values: usize) -> (Writer, [Incarnation; 3]) {
    let mut mesh = Mesh::new();
    let [joiner, owner, follower] = mesh.roles();
    mesh.request(joiner, run([set(0)]));
    mesh.kill(joiner);
    mesh.fill_slot(owner, values);
    let joiner = Incarnation(joiner.0 + RESTART_OFFSET);
    mesh.machines.insert(joiner, StateMachine::new(joiner, SETTINGS, 4));
    let joining = mesh.cluster_state(&[owner, follower], &[joiner]);
    let (mut writer, nodes) = (Writer::new(mesh, follower), [joiner, owner, follower]);
    for node in nodes {
        writer.links.inject(node, Event::ClusterState(joining.clone().into()));
    }
    (writer, nodes)
}

#[test]
fn a_replica_catches_up_in_small_steps_that_need_neither_ticks_nor_writes() {
    const KEYS_PER_WRITE: usize = 50;
    let (Writer { mut links, .. }, [joiner, owner, _]) = start_join(SIZES[0]);
    let mut names = SIZES[0]..;
    while !links.mesh.machines[&joiner].has_background_work() {
        assert!(names.start < 50_000, "the replica has applied its whole buffer at once");
        let add = |name| ValueStep::new(key(name), ValueEdit::Add(1));
        let reply =
            links.request(owner, alice(), run(names.by_ref().take(KEYS_PER_WRITE).map(add)));
        assert!(matches!(reply, Reply::Values(ValueReply::Executed(_))), "{reply:?}");
    }
    let mut steps = Vec::new();
    while links.mesh.machines[&joiner].has_background_work() {
        let before = links.mesh.values_on(joiner);
        links.inject(joiner, Event::Continue);
        steps.push(links.mesh.values_on(joiner) - before);
    }
    assert!(steps.len() > 20 && steps.iter().all(|keys| *keys <= KEYS_PER_WRITE), "{steps:?}");
    links.run(1_000);
    assert_eq!(links.mesh.values_on(joiner), names.start);
    assert!(!links.mesh.machines[&joiner].status().is_catching_up);
}

#[test]
fn writes_go_on_while_the_next_owner_joins() {
    for values in SIZES {
        let (mut writer, [joiner, owner, follower]) = start_join(values);
        writer.write_until(|mesh| !mesh.machines[&joiner].status().is_catching_up);
        writer.set_cluster_state(&[joiner, owner, follower], &[]);
        writer.write_until(|mesh| mesh.owns_alice(joiner));
        assert_eq!(writer.links.mesh.values_on(joiner), values + 1);
        let copies = writer.links.sent_bytes / VALUE_BYTES - 3 * writer.count as usize;
        assert!(copies < values * 3 / 2, "{copies} values were copied instead of {values}");
    }
}

/// The copy outlasts the owner's recent changes, so only the replica's own buffer can continue it.
#[test]
fn a_snapshot_that_is_requested_again_during_the_copy_needs_no_second_copy() {
    const OVERWRITTEN: usize = SIZES[1] / 4;
    let (mut writer, [joiner, owner, follower]) = start_join(SIZES[1]);
    writer.write_until(|_| true);
    let slot = alice().slot(SLOTS);
    let revocation = TailAck {
        slot,
        term: writer.links.mesh.machines[&owner].ownership().promised(slot).term,
        from: 0,
        index: 0,
        has_gap: false,
        delivered_after: 0,
        revoked_snapshot: Some(u64::MAX),
    };
    let frames = vec![PeerFrame::Replicated { slots: vec![revocation] }];
    writer.links.inject(owner, Event::Frames { from: joiner, frames });
    for first in (0..OVERWRITTEN).step_by(10) {
        writer.links.request(follower, alice(), run((first..first + 10).map(set)));
    }
    writer.write_until(|mesh| !mesh.machines[&joiner].status().is_catching_up);
    assert_eq!(writer.links.mesh.values_on(joiner), SIZES[1] + 1);
    let copies = writer.links.sent_bytes / VALUE_BYTES - 3 * (writer.count as usize + OVERWRITTEN);
    assert!(copies < SIZES[1] * 3 / 2, "{copies} values were copied instead of {}", SIZES[1]);
}

/// The joiner's previous run expires as a requester during the copy, and the snapshot still has it.
#[test]
fn a_long_copy_leaves_the_other_replicas_valid() {
    let (mut writer, [joiner, owner, follower]) = start_join(SIZES[1]);
    let pulled =
        |mesh: &Mesh| mesh.machines[&follower].status().counters.replication.snapshots_pulled;
    let before = pulled(&writer.links.mesh);
    writer.write_until(|mesh| !mesh.machines[&joiner].status().is_catching_up);
    let knows_previous_run = |mesh: &Mesh, node| {
        let data = mesh.machines[&node].ownership().slot_data(alice().slot(SLOTS));
        data.is_some_and(|data| data.applied().last(Incarnation(joiner.0 - RESTART_OFFSET)) > 0)
    };
    writer
        .write_until(|mesh| !knows_previous_run(mesh, owner) && !knows_previous_run(mesh, joiner));
    assert_eq!(pulled(&writer.links.mesh), before);
}

/// The owner is cut off with a write that it can't commit, or the follower misses too many. Both then need a copy.
#[test]
fn writes_go_on_while_a_replica_that_was_cut_off_catches_up() {
    for (values, cut) in SIZES.into_iter().flat_map(|values| [(values, 0), (values, 1)]) {
        let mut mesh = Mesh::new();
        let nodes @ [owner, follower, spare] = mesh.roles();
        mesh.fill_slot(owner, values);
        let mut rest = nodes.to_vec();
        mesh.partitioned = vec![rest.remove(cut)];
        mesh.start_request(owner, alice(), run([set(0)]));
        mesh.run(100);
        mesh.set_view_on(&rest, &rest, &[]);
        mesh.run(3_000);
        mesh.fill_slot(spare, cut * values);
        assert!(mesh.owns_alice(rest[0]));
        let mut writer = Writer::new(mesh, spare);
        writer.set_cluster_state(&nodes, &[]);
        let took_ms = writer.write_until(|mesh| {
            let has_all = |node: &Incarnation| mesh.values_on(*node) == values + 1;
            !mesh.owns_alice(follower) && mesh.owns_alice(owner) && nodes.iter().all(has_all)
        });
        assert!(
            took_ms as usize > 2_000 + values * VALUE_BYTES / LINK_BYTES_PER_MS,
            "there was no copy"
        );
    }
}

/// Replaces the slot's owner by a node without data, which must pull the slot in its claim.
fn restart_owner(mut mesh: Mesh, bytes_per_ms: usize) -> (Writer, Incarnation) {
    let [owner, follower, spare] = mesh.roles();
    mesh.machines.remove(&owner);
    let restarted = Incarnation(owner.0 + RESTART_OFFSET);
    mesh.machines.insert(restarted, StateMachine::new(restarted, SETTINGS, 4));
    let mut writer =
        Writer { links: SlowLinks::new(mesh, bytes_per_ms, 10), node: follower, count: 0 };
    writer.set_cluster_state(&[restarted, follower, spare], &[]);
    (writer, restarted)
}

/// The parts of a second snapshot would continue those of the first, without the keys that were written in between.
#[test]
fn a_duplicate_pull_starts_no_second_snapshot() {
    let mut mesh = Mesh::new();
    let [owner, follower, _] = mesh.roles();
    mesh.fill_slot(owner, SIZES[0]);
    let sends_parts = |mesh: &mut Mesh| {
        let slots = vec![SlotPositions { slot: alice().slot(SLOTS), streams: vec![], table: None }];
        let frames = vec![PeerFrame::Pull { claim: 0, pull: 1_000, slots }];
        let (machine, mut actions) = (mesh.machines.get_mut(&owner).expect("the owner"), vec![]);
        machine.handle(Event::Frames { from: follower, frames }, Millis(mesh.now), &mut actions);
        actions.iter().any(
            |it| matches!(it, Action::Send(it) if matches!(it.frame, PeerFrame::Pulled { .. })),
        )
    };
    assert!(sends_parts(&mut mesh));
    assert!(!sends_parts(&mut mesh), "while the pull is served");
    mesh.run(10_000);
    assert!(!sends_parts(&mut mesh), "after it has timed out");
}

/// Each value is a part of its own, and together they exceed the queue of a lane.
#[test]
fn a_claimant_without_a_replica_pulls_values_of_the_maximum_size() {
    const VALUES: usize = 6;
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    for name in 0..VALUES {
        let edit = ValueEdit::Set(vec![b'v'; VALUE_BYTES_MAX].into(), Ttl::Infinite);
        mesh.request(owner, run([ValueStep::new(key(name), edit)]));
    }
    mesh.run(3_000);
    let (mut writer, restarted) = restart_owner(mesh, 100_000);
    writer.links.run(3_000);
    assert_eq!(writer.links.mesh.values_on(restarted), VALUES);
    writer.write_until(|mesh| mesh.owns_alice(restarted));
}

/// The replicas time out once, so the claim is won without their values. The copy then outlasts the wait for missing
/// replicas, and may lose a part.
#[test]
fn a_replica_that_is_sending_its_values_causes_no_unclean_failover() {
    for (pause_ms, second_loss_ms) in [(3_000, 0), (3_000, 300), (20_000, 300)] {
        let mut mesh = Mesh::new();
        let [owner, follower, _] = mesh.roles();
        let increment = || run([ValueStep::new(key("count"), ValueEdit::Add(1))]);
        mesh.request(owner, increment());
        mesh.fill_slot(owner, SIZES[1]);
        let (Writer { mut links, .. }, restarted) = restart_owner(mesh, LINK_BYTES_PER_MS);
        for (loss_ms, pause_ms) in [(2_000, pause_ms), (second_loss_ms, 0)] {
            links.mesh.drop_if = |frame| matches!(frame, PeerFrame::Pulled { .. });
            links.run(loss_ms);
            links.mesh.drop_if = |_| false;
            links.run(pause_ms);
        }
        assert!(links.mesh.owns_alice(restarted) && links.mesh.values_on(restarted) == 0);
        let deadline = links.mesh.now + 90_000;
        loop {
            assert!(links.mesh.now < deadline, "the slot is never served");
            if let Reply::Values(ValueReply::Executed(outcomes)) =
                links.request(follower, alice(), increment())
            {
                assert_eq!(outcomes[0].status, StepStatus::Done(2));
                break;
            }
            links.run(200);
        }
        assert_eq!(links.mesh.machines[&restarted].status().counters.values_merged, 0);
    }
}

#[test]
fn the_writes_of_both_sides_of_a_split_brain_are_merged() {
    let mut mesh = Mesh::new();
    let [owner, follower, spare, fourth] = four_nodes(&mut mesh);
    mesh.fill_slot(owner, SIZES[0]);
    mesh.partitioned = vec![owner, spare];
    for side in [[owner, spare], [follower, fourth]] {
        mesh.set_view_on(&side, &side, &[]);
    }
    mesh.run(6_000);
    for (name, node) in (SIZES[0]..).zip([owner, follower]) {
        assert!(matches!(mesh.request(node, run([set(name)])), Reply::Values(_)));
    }
    heal(&mut mesh);
    assert!(mesh.owns_alice(owner));
    assert_eq!([owner, follower].map(|it| mesh.values_on(it)), [SIZES[0] + 2; 2]);
}

/// The other side's table is small, so its pulls don't show that it has diverged.
#[test]
fn a_drain_ends_although_a_next_replica_refuses_every_snapshot() {
    let mut mesh = Mesh::new();
    let [first, second, third, fourth] = four_nodes(&mut mesh);
    mesh.request(first, run([set(0)]));
    mesh.partitioned = vec![first, fourth];
    for side in [[first, fourth], [second, third]] {
        mesh.set_view_on(&side, &side, &[]);
    }
    mesh.run(6_000);
    assert!(matches!(mesh.request(first, run([set(SIZES[0])])), Reply::Values(_)));
    mesh.fill_slot(second, SIZES[0]);

    mesh.machines.remove(&first);
    let mut writer = Writer::new(mesh, third);
    writer.links.inject(second, Event::Leave);
    writer.set_cluster_state(&[third, fourth], &[second]);
    writer.links.run(60_000);

    let mesh = writer.links.mesh;
    assert_eq!(mesh.drained, [second]);
    assert!(mesh.owns_alice(third));
    assert_eq!([third, fourth].map(|it| mesh.values_on(it)), [SIZES[0] + 1; 2]);
}

#[test]
fn the_disk_has_the_writes_that_are_made_during_a_compaction() {
    let mut mesh = Mesh::new();
    let ([owner, ..], mut disks) = (mesh.roles(), Disks::attach(&mut mesh));
    mesh.fill_slot(owner, SIZES[1]);
    disks.sync(&mut mesh);
    for machine in mesh.machines.values_mut() {
        machine.disk().compact([alice().slot(SLOTS)]);
    }
    let mut batches = Vec::new();
    for name in SIZES[1].. {
        mesh.request(owner, run([set(name)]));
        batches.push(disks.sync(&mut mesh) / mesh.machines.len());
        disks.check(&mesh);
        if batches.last().is_some_and(|bytes| *bytes < 2 * VALUE_BYTES) {
            break;
        }
    }
    assert!(batches.len() > 4 && batches.iter().all(|bytes| *bytes < 1 << 20), "{batches:?}");
}

/// The follower gets only the changes that it has missed. They have the TTLs that their owner has set.
#[test]
fn a_change_that_a_replica_gets_late_expires_on_its_disk_in_time() {
    let mut mesh = Mesh::new();
    let (nodes @ [owner, follower, spare], mut disks) = (mesh.roles(), Disks::attach(&mut mesh));
    mesh.fill_slot(owner, SIZES[0]);
    disks.sync(&mut mesh);

    mesh.partitioned = vec![follower];
    mesh.set_view_on(&[owner, spare], &[owner, spare], &[]);
    let lock = ValueStep::new(key("lock"), ValueEdit::Set("a".into(), Ttl::Ms(60_000)));
    mesh.request(owner, run([lock]));
    let expires_at = mesh.now + 60_000;
    mesh.idle(10_000);

    mesh.partitioned.clear();
    mesh.set_view(&nodes);
    for _ in 0..20 {
        mesh.run(100);
        disks.sync(&mut mesh);
    }

    let on_disk = disks.read(follower);
    let entries = on_disk.slot_data().flat_map(|(_, it)| it.values.snapshot_entries(on_disk.now()));
    let ttl_ms = entries.filter_map(|entry| entry.value?.ttl_ms).max().expect("the lock");
    assert!((mesh.now + ttl_ms).abs_diff(expires_at) <= 100, "{ttl_ms} ms are left");
}
