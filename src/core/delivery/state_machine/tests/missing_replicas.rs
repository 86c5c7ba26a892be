//! Slots whose replicas are all missing: how long their values wait, and what ends the wait.
use super::locks::{is_granted, key, lock, lock_holder, read, unlock};
use super::replicas::{
    five_nodes_with_lock, five_nodes_without_values, heal, reply_within, restart, run_without,
};
use super::*;
use orbweb_protocol::peer::Operation;
use orbweb_protocol::status::MissingValues;
use orbweb_protocol::value::{
    CacheRule, Ttl, ValueEdit, ValueKey, ValueQuery, ValueRequest, ValueSettings, ValueStep,
};

/// Partitions some nodes away for longer than `values.replica_wait`.
fn resume_without(mesh: &mut Mesh, partitioned: &[Incarnation]) {
    run_without(mesh, partitioned, 6_000);
    mesh.now += ValueSettings::default().replica_wait_ms;
    mesh.run(1_000);
}

fn missing_values(mesh: &Mesh) -> MissingValues {
    let mut owners = mesh.machines.iter().filter(|(node, _)| !mesh.partitioned.contains(node));
    let owner = owners.find(|(_, machine)| machine.ownership().owns(key().slot(SLOTS)));
    owner.expect("an owner").1.status().missing_values
}

#[test]
fn a_slot_is_refused_for_as_long_as_all_its_replicas_are_missing() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner, follower], 20_000);
    assert_eq!(is_granted(mesh.request(third, lock("b"))), Err(ErrorCode::NoReplica));
    let MissingValues { waiting, nodes, .. } = missing_values(&mesh);
    let names = view(&[owner, follower])
        .members()
        .iter()
        .map(|it| it.id.name.to_string())
        .collect::<Vec<_>>();
    assert!(
        waiting > 0 && waiting < u32::from(SLOTS) / 2 && nodes == names,
        "{waiting} wait for {nodes:?}"
    );
    run_without(&mut mesh, &[owner], 4_000);
    assert_eq!(lock_holder(mesh.request(third, read())), Some("a".into()));
    assert_eq!(missing_values(&mesh), MissingValues::default());
}

#[test]
fn without_an_agreed_membership_a_late_response_to_a_claim_ends_the_wait_for_values() {
    let (mut mesh, [owner, follower, third, fourth, slow]) = five_nodes_with_lock();
    mesh.stable_membership = None;
    mesh.partitioned = [owner, slow].into();
    mesh.set_view(&[follower, third, fourth, slow]);
    mesh.run(1_500);
    assert!(mesh.machines[&follower].ownership().owns(key().slot(SLOTS)));
    assert!(missing_values(&mesh).waiting > 0);

    mesh.partitioned = [owner].into();
    mesh.run(2_000);
    assert_eq!(missing_values(&mesh).waiting, 0);
    assert_eq!(lock_holder(mesh.request(third, read())), Some("a".into()));
}

/// A slot that waits for its values looks at its parked requests again and again.
#[test]
fn an_owner_that_may_not_serve_acknowledges_no_duplicate_that_has_lost_its_replicas() {
    let (mut mesh, [first, second, mut rest @ ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[first, second], 6_000);
    rest.sort_by_key(|node| mesh.machines[node].ownership().owns(alice().slot(SLOTS)));
    let [requester, _, owner] = rest;

    let idempotent = || {
        let key = Some("k".into());
        RequestKind::Operation(OperationBody::Publish { message: Arc::default(), key })
    };
    let acknowledged = mesh.request(requester, idempotent());
    assert!(matches!(acknowledged, Reply::Published { copies: 2, .. }), "{acknowledged:?}");

    // The requester hasn't noticed yet that the owner is alone.
    let alone = ClusterState { serving: Serving::No, ..mesh.cluster_state(&[owner], &[]) };
    mesh.set_cluster_state(&[owner], &alone);
    let duplicate = mesh.start_request(requester, alice(), idempotent());
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&duplicate), None);

    run_without(&mut mesh, &[first, second], 2_000);
    assert_eq!(mesh.replies.get(&duplicate), Some(&acknowledged));
}

/// A seed is absent if it is not in the view.
#[test]
fn a_majority_that_has_restarted_waits_for_its_absent_seeds() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes_with_lock();
    let rest = rest.map(|node| restart(&mut mesh, node));
    (mesh.stable_membership, mesh.seeds) = (Some(rest.into()), vec![owner, follower]);
    run_without(&mut mesh, &[owner, follower], 20_000);
    assert_eq!(is_granted(mesh.request(rest[0], lock("b"))), Err(ErrorCode::NoReplica));
    assert_eq!(missing_values(&mesh).nodes.len(), 2);
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(rest[0], read())), Some("a".into()));
}

/// With `partition = "serve"`. The restarted nodes reach only one owner, which sends only its own slots' replica sets.
#[test]
fn restarted_nodes_that_got_only_some_replica_sets_take_no_other_slot_for_new() {
    let (mut mesh, [owner, follower, third, rest @ ..]) = five_nodes_without_values();
    mesh.stable_membership = None;
    heal(&mut mesh);
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));
    mesh.run(1_000);

    let rest = rest.map(|node| restart(&mut mesh, node));
    mesh.partitioned = vec![owner, follower];
    mesh.set_view(&mesh.machines.keys().copied().collect::<Vec<_>>());
    mesh.run(1_000);

    run_without(&mut mesh, &[owner, follower, third], 20_000);
    assert_eq!(is_granted(mesh.request(rest[0], lock("b"))), Err(ErrorCode::NoReplica));
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(rest[0], read())), Some("a".into()));
}

/// Gives joining nodes a state with this view, and the members that they have found so far.
fn set_joining(
    mesh: &mut Mesh,
    learners: &[Incarnation],
    members: &[Incarnation],
    found: &[Incarnation],
) {
    mesh.earlier_members.extend(learners.iter().map(|node| (*node, found.to_vec())));
    mesh.set_view_on(learners, members, learners);
}

/// With `partition = "serve"`: two nodes restart. They see the others as members, but get no frame from them.
/// Returns the members, and the joining nodes.
fn cut_off_while_joining() -> (Mesh, [Incarnation; 3], [Incarnation; 2]) {
    let (mut mesh, [owner, follower, third, rest @ ..]) = five_nodes_without_values();
    mesh.stable_membership = None;
    heal(&mut mesh);
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));
    mesh.run(1_000);

    let (members, learners) = ([owner, follower, third], rest.map(|node| restart(&mut mesh, node)));
    mesh.partitioned = members.into();
    mesh.set_view(&members);
    set_joining(&mut mesh, &learners, &members, &members);
    (mesh, members, learners)
}

#[test]
fn nodes_that_are_cut_off_while_they_join_take_no_slot_for_new() {
    let (mut mesh, members, learners @ [first, second]) = cut_off_while_joining();

    // The first one bootstraps before the second one has lost the members.
    mesh.set_view_on(&[first], &[], &learners);
    mesh.run(1_000);
    assert!(mesh.caught_up.contains(&first));
    mesh.set_view_on(&[second], &[members[0], first], &[second]);
    mesh.set_view_on(&learners, &[first], &[second]);
    mesh.run(1_000);

    run_without(&mut mesh, &members, 20_000);
    let waiting = learners.map(|node| {
        assert_eq!(is_granted(mesh.request(node, lock("b"))), Err(ErrorCode::NoReplica));
        mesh.machines[&node].status().missing_values
    });
    let owner = waiting.iter().find(|it| it.waiting > 0).expect("a node that reports its wait");
    assert_eq!(owner.nodes.len(), members.len());

    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(first, read())), Some("a".into()));
    for node in learners {
        assert_eq!(mesh.machines[&node].status().missing_values, MissingValues::default());
    }
}

#[test]
fn the_wait_for_the_earlier_members_is_reported_before_any_request() {
    let (mut mesh, members, learners) = cut_off_while_joining();
    run_without(&mut mesh, &members, 2_000);

    let reports = learners.map(|node| mesh.machines[&node].status().missing_values);
    assert_eq!(reports.iter().map(|it| it.waiting).sum::<u32>(), u32::from(SLOTS));
}

#[test]
fn joining_nodes_start_no_cluster_while_they_discover_one() {
    let (mut mesh, _, learners) = cut_off_while_joining();
    let without_members = mesh.cluster_state(&[], &learners);
    let discovering = ClusterState { is_discovering: true, ..without_members.clone() };
    mesh.set_cluster_state(&learners, &discovering);
    mesh.run(2_000);
    assert!(mesh.caught_up.is_empty());

    mesh.set_cluster_state(&learners, &without_members);
    mesh.run(1_000);
    assert_eq!(mesh.caught_up, learners.into());
}

#[test]
fn a_member_that_has_restarted_empty_ends_no_wait_for_the_others() {
    let (mut mesh, [first, second, third], learners) = cut_off_while_joining();
    let third = restart(&mut mesh, third);
    mesh.earlier_members.insert(third, mesh.earlier_members[&learners[0]].clone());

    run_without(&mut mesh, &[first, second], 20_000);
    assert_eq!(is_granted(mesh.request(third, lock("b"))), Err(ErrorCode::NoReplica));
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(third, read())), Some("a".into()));
}

#[test]
fn the_wait_for_members_that_vanished_during_a_join_ends_and_is_reported() {
    let (mut mesh, members, learners @ [first, second]) = cut_off_while_joining();

    // They lose the members one by one, and so make several claims.
    mesh.set_view_on(&learners, &[members[0], first, second], &[]);
    mesh.run(2_000);
    resume_without(&mut mesh, &members);
    assert_eq!(is_granted(mesh.request(first, lock("b"))), Ok(true));

    let reports = learners.map(|node| mesh.machines[&node].status().missing_values);
    assert_eq!(reports.iter().map(|it| it.abandoned).sum::<u32>(), u32::from(SLOTS));
    assert!(reports.iter().all(|it| it.waiting == 0 && it.nodes.len() == 3), "{reports:?}");
}

/// With `partition = "serve"`: a cluster of one node, and two nodes that have begun to join it.
fn one_member_and_two_learners(has_values: bool) -> (Mesh, Incarnation, [Incarnation; 2]) {
    let mut mesh = Mesh::with_copies(1);
    let [member, learners @ ..] = [1, 2, 3].map(Incarnation);
    mesh.machines = [1, 2, 3]
        .map(|it| (Incarnation(it), StateMachine::new(Incarnation(it), SETTINGS, 9)))
        .into();
    mesh.set_view(&[member]);
    mesh.run(1_000);
    if has_values {
        assert_eq!(is_granted(mesh.request(member, lock("a"))), Ok(true));
    }

    mesh.drop_if = |frame| matches!(frame, PeerFrame::Register { .. });
    mesh.copies = 2;
    set_joining(&mut mesh, &learners, &[member], &[member]);
    mesh.set_view_on(&[member], &[member], &learners);
    mesh.run(2_000);
    (mesh, member, learners)
}

#[test]
fn nodes_that_have_caught_up_with_a_cluster_without_values_do_not_wait_for_it() {
    let (mut mesh, member, learners) = one_member_and_two_learners(false);
    assert!(learners.iter().all(|it| mesh.caught_up.contains(it)));

    mesh.drop_if = |_| false;
    mesh.machines.remove(&member);
    run_without(&mut mesh, &[member], 6_000);
    assert_eq!(is_granted(mesh.request(learners[0], lock("a"))), Ok(true));
}

#[test]
fn a_learner_has_not_caught_up_before_it_knows_the_replica_sets() {
    let (mut mesh, _, learners) = one_member_and_two_learners(true);
    assert!(mesh.caught_up.is_empty());

    mesh.drop_if = |_| false;
    mesh.run(3_000);
    assert!(learners.iter().all(|it| mesh.caught_up.contains(it)));
}

/// With `partition = "serve"`.
#[test]
fn a_new_node_does_not_wait_for_one_member_that_dies_while_it_joins() {
    let (mut mesh, [owner, dead, rest @ ..]) = five_nodes_without_values();
    mesh.stable_membership = None;
    let owner = restart(&mut mesh, owner);

    // It discovers the members one by one.
    set_joining(&mut mesh, &[owner], &[dead], &[dead]);
    mesh.machines.remove(&dead);
    set_joining(&mut mesh, &[owner], &rest, &[&rest[..], &[dead]].concat());

    run_without(&mut mesh, &[dead], 6_000);
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));
}

/// With `partition = "serve"`. Owners need some time to register their first sets.
#[test]
fn no_slot_waits_for_one_node_that_dies_just_after_the_first_write() {
    let mut mesh = Mesh::new();
    let all: Vec<_> = mesh.machines.keys().copied().collect();
    let owns = |node: &&Incarnation| mesh.machines[*node].ownership().owns(key().slot(SLOTS));
    let owner = *all.iter().find(owns).expect("an owner");
    let other = *all.iter().find(|node| **node != owner).expect("another node");
    mesh.lose_if =
        Box::new(move |it| it.from == other && matches!(it.frame, PeerFrame::Register { .. }));
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));
    mesh.run(1_000);

    mesh.machines.remove(&other);
    run_without(&mut mesh, &[other], 2_000);
    for machine in mesh.machines.values() {
        assert_eq!(machine.status().missing_values, MissingValues::default());
    }
}

/// With `partition = "serve"`. The follower's epoch is the highest, although only the owner's side has acknowledged writes.
#[test]
fn a_slot_that_was_won_just_before_an_outage_is_not_served_without_the_other_side() {
    let (mut mesh, [owner, follower, third, fourth, fifth]) = five_nodes_without_values();
    mesh.stable_membership = None;
    heal(&mut mesh);
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));

    mesh.partitioned = vec![follower, fifth];
    mesh.set_view(&[follower, fifth]);
    assert!(mesh.machines[&follower].ownership().owns(key().slot(SLOTS)));
    for node in [follower, fifth] {
        let alone = ClusterState { serving: Serving::No, ..mesh.cluster_state(&[node], &[]) };
        mesh.set_cluster_state(&[node], &alone);
    }

    mesh.set_view(&[owner, third, fourth]);
    mesh.run(6_000);
    mesh.request(owner, unlock());
    assert_eq!(is_granted(mesh.request(owner, lock("b"))), Ok(true));

    // The follower rediscovers a node of the other side before that rediscovers it.
    mesh.partitioned = vec![owner];
    mesh.set_view_on(&[fifth, follower], &[follower, fourth, fifth], &[]);
    let reply = reply_within(&mut mesh, follower, read(), 3_000);
    assert_eq!(reply, Some(Reply::Failed(ErrorCode::NoReplica)));
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(follower, read())), Some("b".into()));
}

#[test]
fn a_leaving_node_keeps_the_slots_that_it_has_just_won_for_their_handover() {
    let (mut mesh, [_, follower, _, _, fifth]) = five_nodes_without_values();
    mesh.stable_membership = None;
    heal(&mut mesh);

    mesh.partitioned = vec![follower, fifth];
    mesh.set_view(&[follower, fifth]);
    let left = ClusterState { serving: Serving::No, ..mesh.cluster_state(&[fifth], &[]) };
    mesh.set_cluster_state(&[follower], &left);

    assert!(mesh.machines[&follower].ownership().owns(key().slot(SLOTS)));
}

#[test]
fn no_slot_waits_in_a_cluster_that_never_had_values() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes_without_values();
    mesh.seeds = vec![owner, follower];
    run_without(&mut mesh, &[owner, follower], 2_000);
    assert_eq!(missing_values(&mesh), MissingValues::default());
    assert_eq!(is_granted(mesh.request(third, lock("b"))), Ok(true));
}

/// To abandon values is to force an unclean failover.
#[test]
fn an_operator_can_abandon_the_values_of_missing_replicas() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner, follower], 2_000);
    for node in rest {
        mesh.inject(node, Event::AbandonValues);
    }
    assert_eq!(is_granted(mesh.request(rest[0], lock("b"))), Ok(true));
    assert_eq!(missing_values(&mesh), MissingValues::default());
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(owner, read())), Some("b".into()));
}

#[test]
fn a_late_duplicate_of_a_refused_operation_does_not_run() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner, follower], 3_000);
    let slot = key().slot(SLOTS);
    let owns = |node: &Incarnation| mesh.machines[node].ownership().owns(slot);
    let successor = rest.into_iter().find(owns).expect("an owner");
    let requester = rest.into_iter().find(|node| !owns(node)).expect("another node");
    let epoch = mesh.machines[&successor].ownership().promised(slot);
    let operation = |number| {
        let RequestKind::Operation(body) = lock("b") else {
            unreachable!("a lock is an operation")
        };
        let (channel, options, lowest) = (alice(), OPTIONS, number);
        PeerFrame::Operation(Operation {
            slot,
            epoch,
            lowest_pending: lowest,
            number,
            channel,
            options,
            body,
        })
    };
    let send = |mesh: &mut Mesh, number| {
        mesh.inject(successor, Event::Frames { from: requester, frames: vec![operation(number)] });
        mesh.run(200);
    };
    send(&mut mesh, 1);
    send(&mut mesh, 2);
    mesh.inject(successor, Event::AbandonValues);
    send(&mut mesh, 1);
    assert_eq!(lock_holder(mesh.request(successor, read())), None);
}

#[test]
fn by_default_a_slot_continues_without_its_replicas_after_five_minutes_and_reports_it() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes_with_lock();
    mesh.stable_membership = None;
    run_without(&mut mesh, &[owner, follower], 6_000);
    mesh.now += 290_000;
    mesh.run(1_000);
    assert_eq!(mesh.request(third, read()), Reply::Failed(ErrorCode::NoReplica));

    mesh.run(4_000);
    assert_eq!(lock_holder(mesh.request(third, read())), None);
    assert!(matches!(missing_values(&mesh), MissingValues { waiting: 0, abandoned: 1.., .. }));
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(third, read())), Some("a".into()));
    assert!(
        mesh.machines
            .values()
            .all(|machine| machine.status().missing_values == MissingValues::default())
    );
}

#[test]
fn the_wait_for_replicas_ends_although_all_other_nodes_are_replaced_meanwhile() {
    let (mut mesh, [owner, follower, mut rest @ ..]) = five_nodes_with_lock();
    mesh.stable_membership = None;
    run_without(&mut mesh, &[owner, follower], 6_000);

    for node in &mut rest {
        mesh.now += 85_000;
        *node = restart(&mut mesh, *node);
        run_without(&mut mesh, &[owner, follower], 6_000);
        assert_eq!(mesh.request(*node, read()), Reply::Failed(ErrorCode::NoReplica));
    }

    mesh.now += 22_000;
    mesh.run(1_000);
    assert_eq!(lock_holder(mesh.request(rest[0], read())), None);
}

#[test]
fn a_request_waits_for_replicas_that_are_back_soon() {
    let (mut mesh, [owner, follower, third, ..]) = five_nodes_with_lock();
    run_without(&mut mesh, &[owner, follower], 500);
    let number = mesh.start_request(third, alice(), read());
    mesh.run(1_000);
    heal(&mut mesh);
    assert_eq!(mesh.replies.remove(&number).and_then(lock_holder), Some("a".into()));
}

#[test]
fn a_cache_resumes_while_the_other_keys_of_its_slot_wait() {
    let (mut mesh, [owner, follower, third, fourth, _]) = five_nodes_with_lock();
    mesh.stable_membership = None;
    let caches = vec![CacheRule { database: 0, prefix: "page:".into() }];
    for machine in mesh.machines.values_mut() {
        machine.set_value_settings(ValueSettings {
            caches: caches.clone(),
            ..ValueSettings::default()
        });
    }
    let pages = (0..).flat_map(|n| ValueKey::new(key().space(), format!("page:{n}").as_bytes()));
    let pages: Vec<_> =
        pages.filter(|page| page.slot(SLOTS) == key().slot(SLOTS)).take(2).collect();
    let edit = |page: usize, edit| {
        RequestKind::Operation(OperationBody::Values(
            ValueRequest::Run(ValueStep::new(pages[page].clone(), edit).into()).into(),
        ))
    };
    let set = |page| edit(page, ValueEdit::Set("html".into(), Ttl::Infinite));
    let get = |page: usize| RequestKind::Read(Query::Values(ValueQuery::Read(pages[page].clone())));
    assert_eq!(is_granted(mesh.request(owner, set(0))), Ok(true));

    run_without(&mut mesh, &[owner, follower], 6_000);
    assert_eq!(lock_holder(mesh.request(third, get(0))), None);
    assert_eq!(is_granted(mesh.request(third, edit(0, ValueEdit::Delete))), Ok(false));
    assert_eq!(is_granted(mesh.request(third, set(1))), Ok(true));
    assert_eq!(is_granted(mesh.request(third, lock("b"))), Err(ErrorCode::NoReplica));

    mesh.kill(third);
    run_without(&mut mesh, &[owner, follower], 30_000);
    assert_eq!(lock_holder(mesh.request(fourth, get(1))), Some("html".into()));
    assert_eq!(
        mesh.request(fourth, read()),
        Reply::Failed(ErrorCode::NoReplica),
        "the next owner waits, too"
    );

    heal(&mut mesh);
    let values = [read(), get(0), get(1)].map(|request| lock_holder(mesh.request(fourth, request)));
    assert_eq!(values, [Some("a".into()), None, Some("html".into())]);
}

#[test]
fn a_key_that_is_deleted_while_all_replicas_are_missing_stays_deleted() {
    let (mut mesh, [owner, follower, third, fourth, _]) = five_nodes_with_lock();
    mesh.stable_membership = None;
    resume_without(&mut mesh, &[owner, follower]);
    assert_eq!(is_granted(mesh.request(third, unlock())), Ok(false));
    mesh.kill(third);
    run_without(&mut mesh, &[owner, follower], 6_000);
    assert!(missing_values(&mesh).abandoned > 0, "the next owner knows of the missing replicas");
    mesh.now += 3_600_000;
    mesh.run(4_000);
    heal(&mut mesh);
    assert_eq!(lock_holder(mesh.request(fourth, read())), None);
}

#[test]
fn by_default_nodes_that_have_all_restarted_report_their_slots_and_remember_deletions() {
    let (mut mesh, [owner, follower, rest @ ..]) = five_nodes_with_lock();
    let rest = rest.map(|node| restart(&mut mesh, node));
    (mesh.stable_membership, mesh.seeds) = (None, vec![owner, follower]);
    resume_without(&mut mesh, &[owner, follower]);
    assert_eq!(is_granted(mesh.request(rest[0], unlock())), Ok(false));
    assert_eq!(missing_values(&mesh).nodes.len(), 2);
    heal(&mut mesh);
    // The owner has just seen the earlier incarnations fail.
    mesh.run(2_000);
    assert_eq!(lock_holder(mesh.request(owner, read())), None);
    assert_eq!(missing_values(&mesh), MissingValues::default());
}
