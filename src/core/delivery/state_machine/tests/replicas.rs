//! Values with `partition = "majority"`, in a partitioned cluster of five. Nodes detect a partition only when a test
//! gives them another view.
use super::locks::{is_granted, key, lock, lock_holder, read, unlock};
use super::*;
use orbweb_protocol::peer::AckedOrphan;
use orbweb_protocol::value::{
    Transaction, ValueEdit, ValueKey, ValueQuery, ValueRequest, ValueStep,
};
use orbweb_users::record::RECORD_TTL_MIN_MS;

/// Five nodes that store a lock held by "a", in the preference order of its slot.
pub(super) fn five_nodes_with_lock() -> (Mesh, [Incarnation; 5]) {
    let (mut mesh, preference) = five_nodes_without_values();
    assert_eq!(is_granted(mesh.request(preference[0], lock("a"))), Ok(true));
    (mesh, preference)
}

pub(super) fn five_nodes_without_values() -> (Mesh, [Incarnation; 5]) {
    let mut mesh = Mesh::new();
    let all = [1, 2, 3, 4, 5].map(Incarnation);
    mesh.machines = all.map(|node| (node, StateMachine::new(node, SETTINGS, node.0 as u64))).into();
    mesh.stable_membership = Some(all.into());
    mesh.set_view(&all);
    mesh.run(2_000);
    let preference: Vec<_> =
        Placement::compute(&view(&all), SLOTS).preference_list(key().slot(SLOTS)).collect();
    let rest = all.into_iter().filter(|node| !preference.contains(node));
    (
        mesh,
        preference.iter().copied().chain(rest).collect::<Vec<_>>().try_into().expect("five nodes"),
    )
}

/// The reply to a request, if it arrives within `ms`.
pub(super) fn reply_within(
    mesh: &mut Mesh,
    node: Incarnation,
    kind: RequestKind,
    ms: u64,
) -> Option<Reply> {
    let number = mesh.start_request(node, alice(), kind);
    mesh.run(ms);
    mesh.replies.remove(&number)
}

/// Partitions some nodes away, and runs the rest without them for `ms`.
pub(super) fn run_without(mesh: &mut Mesh, partitioned: &[Incarnation], ms: u64) {
    mesh.partitioned = partitioned.into();
    let rest: Vec<_> =
        mesh.machines.keys().copied().filter(|node| !partitioned.contains(node)).collect();
    mesh.set_view(&rest);
    mesh.run(ms);
}

/// Replaces a node with a new process that has the same name and no state.
pub(super) fn restart(mesh: &mut Mesh, node: Incarnation) -> Incarnation {
    let restarted = Incarnation(node.0 + RESTART_OFFSET);
    mesh.machines.remove(&node);
    mesh.machines.insert(restarted, StateMachine::new(restarted, SETTINGS, 9));
    restarted
}

/// Ends the partition, and lets the cluster converge.
pub(super) fn heal(mesh: &mut Mesh) {
    mesh.partitioned.clear();
    mesh.set_view(&mesh.machines.keys().copied().collect::<Vec<_>>());
    mesh.run(4_000);
}

#[test]
fn an_owner_in_the_minority_commits_nothing_with_a_substitute_follower() {
    let (mut mesh, [owner, _, substitute, ..]) = five_nodes_with_lock();
    mesh.partitioned = vec![owner, substitute];
    assert_eq!(reply_within(&mut mesh, owner, unlock(), 4_000), None);
}

#[test]
fn a_node_that_has_restarted_gives_an_owner_in_the_minority_no_majority() {
    let (mut mesh, [owner, follower, substitute, fourth, fifth]) = five_nodes_with_lock();
    let minority = [owner, substitute, restart(&mut mesh, fifth)];
    mesh.partitioned = minority.into();
    let state = mesh.cluster_state(&[owner, follower, substitute, fourth], &minority[2..]);
    assert!(!state.is_majority(|node| minority.contains(&node)));

    mesh.set_cluster_state(&minority, &state);
    assert_eq!(reply_within(&mut mesh, owner, unlock(), 4_000), None);
}

#[test]
fn a_node_that_has_joined_again_gives_a_replaced_owner_no_majority() {
    let (mut mesh, [owner, follower, substitute, fourth, fifth]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner, substitute], 6_000);
    assert_eq!(is_granted(mesh.request(follower, unlock())), Ok(true));

    // The new owner restarts. The two nodes beside it are too few to claim its slots.
    let restarted = restart(&mut mesh, follower);
    let state =
        ClusterState { serving: Serving::No, ..mesh.cluster_state(&[fourth, fifth], &[restarted]) };
    mesh.set_cluster_state(&[restarted, fourth, fifth], &state);
    mesh.run(1_000);

    // The first owner sees all nodes again, but those that know of its successor don't respond.
    let side = [owner, substitute, restarted];
    mesh.partitioned = side.into();
    mesh.set_view_on(&side, &[owner, substitute, restarted, fourth, fifth], &[]);
    let reply = reply_within(&mut mesh, owner, unlock(), 4_000);
    assert_ne!(reply.map(is_granted), Some(Ok(true)), "the lock is released twice");
}

#[test]
fn a_restarted_node_confirms_no_set_that_it_has_got_from_a_replaced_owner() {
    let (mut mesh, [owner, follower, substitute, fourth, fifth]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner, substitute], 6_000);
    assert_eq!(is_granted(mesh.request(follower, unlock())), Ok(true));

    // The new owner restarts. It gets the first owner's set before it knows any member, and then recalls the promises.
    let restarted = restart(&mut mesh, follower);
    let (side, all) =
        ([owner, substitute, restarted], [owner, substitute, restarted, fourth, fifth]);
    mesh.partitioned = side.into();
    let joining = mesh.cluster_state(&[owner, substitute], &[restarted]);
    mesh.set_cluster_state(&[owner], &ClusterState { serving: Serving::No, ..joining });
    mesh.run(500);
    mesh.partitioned.clear();
    mesh.drop_if = |frame| !matches!(frame, PeerFrame::Recall | PeerFrame::Recalled { .. });
    mesh.set_view_on(&[restarted], &all, &[]);
    mesh.run(100);

    // The first owner's side claims the slot, but those that know of its successor don't respond.
    mesh.drop_if = |_| false;
    mesh.partitioned = side.into();
    mesh.set_view_on(&side, &all, &[]);
    mesh.run(3_000);
    let reply = reply_within(&mut mesh, owner, unlock(), 4_000);
    assert_ne!(reply.map(is_granted), Some(Ok(true)), "the lock is released twice");
}

#[test]
fn an_owner_in_the_majority_replaces_an_unresponsive_follower_before_the_view_changes() {
    let (mut mesh, [owner, follower, ..]) = five_nodes_with_lock();
    mesh.partitioned = vec![follower];
    assert_eq!(reply_within(&mut mesh, owner, unlock(), 500).map(is_granted), Some(Ok(true)));
    assert_eq!(lock_holder(mesh.request(owner, read())), None);
}

impl Mesh {
    /// Sends a node an `OrphanAck` for each replica. Owners of 0.4 do so even if it lacks their latest replica set.
    pub(super) fn release_replicas(&mut self, node: Incarnation) {
        for slot in (0..SLOTS).map(Slot) {
            let ownership = self.machines[&node].ownership();
            let Some(data) = ownership.slot_data(slot) else { continue };
            let from = ownership.promised(slot).owner;
            let slots = vec![AckedOrphan { slot, digest: data.digest(), is_full_replica: false }];
            self.inject(node, Event::Frames { from, frames: vec![PeerFrame::OrphanAck { slots }] });
        }
    }
}

/// A substitute stores a lock. The follower returns, but the owner can register no later set. Minutes later, both fail.
fn lock_survives_on_substitute(misses_set: bool) {
    let (mut mesh, [owner, follower, substitute, ..]) = five_nodes_with_lock();
    mesh.lose_if = Box::new(move |sent| {
        let is_register = matches!(sent.frame, PeerFrame::Register { .. });
        misses_set && is_register && (sent.from, sent.to) == (owner, substitute)
    });
    mesh.partitioned = vec![follower];
    assert_eq!(reply_within(&mut mesh, owner, unlock(), 500).map(is_granted), Some(Ok(true)));
    assert_eq!(is_granted(mesh.request(owner, lock("b"))), Ok(true));
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Register { .. });
    mesh.partitioned.clear();
    mesh.run(10_000);
    if !misses_set {
        mesh.release_replicas(substitute);
    }
    mesh.idle(2 * RECORD_TTL_MIN_MS);
    mesh.drop_if = |_| false;
    run_without(&mut mesh, &[owner, follower], 6_000);
    assert_eq!(lock_holder(mesh.request(substitute, read())), Some("b".into()));
}

#[test]
fn a_substitute_keeps_its_replica_until_a_later_set_is_registered() {
    lock_survives_on_substitute(false);
}

#[test]
fn a_substitute_keeps_its_replica_although_it_has_missed_the_set_that_names_it() {
    lock_survives_on_substitute(true);
}

#[test]
fn an_owner_in_the_minority_gets_no_lease_from_a_non_replica() {
    let (mut mesh, [owner, _, grantor, ..]) = five_nodes_with_lock();
    mesh.partitioned = vec![owner, grantor];
    assert_eq!(reply_within(&mut mesh, owner, read(), 1_000), None);
}

#[test]
fn a_new_owner_writes_nothing_while_the_previous_one_has_a_lease() {
    let (mut mesh, [owner, successor, ..]) = five_nodes_with_lock();
    assert_eq!(lock_holder(mesh.request(owner, read())), Some("a".into()));
    run_without(&mut mesh, &[owner], 20);
    let unlock_request = mesh.start_request(successor, alice(), unlock());
    for _ in 0..50 {
        mesh.run(20);
        let returns_lock = mesh.machines[&owner].try_read_value(&key(), Millis(mesh.now)).is_some();
        assert!(!(returns_lock && mesh.replies.contains_key(&unlock_request)), "a stale read");
    }
    assert_eq!(mesh.replies.remove(&unlock_request).map(is_granted), Some(Ok(true)));
}

#[test]
fn a_new_owner_serves_no_value_before_its_replicas_have_it() {
    let (mut mesh, [owner, successor, ..]) = five_nodes_with_lock();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Pulled { .. });
    run_without(&mut mesh, &[owner], 1_000);
    assert_eq!(reply_within(&mut mesh, successor, read(), 1_000), None);
}

#[test]
fn a_restarted_node_does_not_confirm_an_old_replica_set() {
    let (mut mesh, [owner, follower, substitute, fourth, fifth]) = five_nodes_with_lock();
    // The owner, the substitute follower and one more node register a replica set without the follower.
    mesh.partitioned = vec![follower, fifth];
    assert_eq!(reply_within(&mut mesh, owner, unlock(), 1_000).map(is_granted), Some(Ok(true)));
    restart(&mut mesh, fourth);
    run_without(&mut mesh, &[owner, substitute], 8_000);
    assert_eq!(mesh.request(follower, read()), Reply::Failed(ErrorCode::NoReplica));
}

#[test]
fn a_deleted_value_stays_deleted_however_long_a_replica_was_offline() {
    let (mut mesh, [owner, successor, ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner], 1_000);
    assert_eq!(is_granted(mesh.request(successor, unlock())), Ok(true));
    mesh.now += 3_600_000;
    mesh.run(2_000);
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(owner, read())), None);
}

#[test]
fn nodes_forget_the_operations_of_a_requester_that_is_gone() {
    let (mut mesh, [owner, follower, .., requester]) = five_nodes_with_lock();
    assert_eq!(is_granted(mesh.request(requester, unlock())), Ok(true));
    let remembered = |mesh: &Mesh| {
        let slot_data = [owner, follower]
            .map(|node| mesh.machines[&node].ownership().slot_data(key().slot(SLOTS)));
        slot_data.map(|slot_data| slot_data.expect("values").applied().last(requester) > 0)
    };
    mesh.kill(requester);
    mesh.idle(70_000);
    assert_eq!(remembered(&mesh), [true; 2], "it may be cut off, and retry its requests");
    mesh.run(10_000);
    assert_eq!(remembered(&mesh), [false; 2]);
}

#[test]
fn a_known_replica_set_does_not_wait_for_a_seed_that_is_no_member() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes_with_lock();
    mesh.seeds = vec![Incarnation(6)];
    for node in [owner, rest[0], rest[1]] {
        restart(&mut mesh, node);
    }
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(follower, read())), Some("a".into()));
}

#[test]
fn a_merge_keeps_changes_that_build_on_a_transaction_from_before_the_split() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes_with_lock();
    mesh.stable_membership = None;
    let tagged =
        |suffix: &[u8]| ValueKey::new(key().space(), &[b"{", key().name(), b"}", suffix].concat());
    let [both, one] =
        [b"both".as_slice(), b"one"].map(|suffix| tagged(suffix).expect("a short name"));
    let append = |keys: &[&ValueKey]| {
        let steps = keys
            .iter()
            .map(|&key| ValueStep::new(key.clone(), ValueEdit::Append("x".into())))
            .collect();
        let request = ValueRequest::Run(Transaction { guards: Vec::new(), steps });
        RequestKind::Operation(OperationBody::Values(request.into()))
    };
    assert!(matches!(mesh.request(owner, append(&[&both, &one])), Reply::Values(_)));

    run_without(&mut mesh, &[owner, third], 0);
    mesh.set_view(&[owner, third]);
    mesh.run(8_000);
    for (node, key) in [(owner, &both), (owner, &one), (follower, &both)] {
        assert_eq!(is_granted(mesh.request(node, append(&[key]))), Ok(true));
    }

    heal(&mut mesh);
    mesh.run(8_000);
    let get = RequestKind::Read(Query::Values(ValueQuery::Read(one)));
    assert_eq!(lock_holder(mesh.request(owner, get)), Some("xx".into()));
}
