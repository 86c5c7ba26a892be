//! Values with `partition = "majority"`, in a cluster of five that is cut apart. Nodes notice a cut only when a test
//! shows them another view.
use super::locks::{holder, is_granted, key, lock, read, unlock};
use super::*;
use crate::ownership::MissingValues;
use crate::protocol::peer::Operation;

/// Five nodes that hold a lock for "a", in the order in which they are to hold its slot.
fn five() -> (Mesh, [Incarnation; 5]) {
    let (mut mesh, order) = five_without_values();
    assert_eq!(is_granted(mesh.ask(order[0], lock("a"))), Ok(true));
    (mesh, order)
}

pub(super) fn five_without_values() -> (Mesh, [Incarnation; 5]) {
    let mut mesh = Mesh::new();
    let all = [1, 2, 3, 4, 5].map(Incarnation);
    mesh.cores = all.map(|node| (node, Core::new(node, SETTINGS, node.0 as u64))).into();
    mesh.stable = Some(all.into());
    mesh.see(&all);
    mesh.run(2_000);
    let order: Vec<_> =
        Placement::compute(&view(&all), SLOTS).preference(key().slot(SLOTS)).collect();
    let rest = all.into_iter().filter(|node| !order.contains(node));
    (mesh, order.iter().copied().chain(rest).collect::<Vec<_>>().try_into().expect("five nodes"))
}

/// The reply to a request, if it comes within this time.
fn reply_within(mesh: &mut Mesh, node: Incarnation, ask: Ask, ms: u64) -> Option<Reply> {
    let number = mesh.begin(node, alice(), ask);
    mesh.run(ms);
    mesh.replies.remove(&number)
}

/// Cuts some nodes off, and lets the rest go on without them for this long.
pub(super) fn go_on_without(mesh: &mut Mesh, away: &[Incarnation], ms: u64) {
    mesh.cut = away.into();
    let rest: Vec<_> = mesh.cores.keys().copied().filter(|node| !away.contains(node)).collect();
    mesh.see(&rest);
    mesh.run(ms);
}

/// Replaces a node by a new process of the same name, which remembers nothing.
fn restart(mesh: &mut Mesh, node: Incarnation) -> Incarnation {
    let restarted = Incarnation(node.0 + RESTARTED);
    mesh.cores.remove(&node);
    mesh.cores.insert(restarted, Core::new(restarted, SETTINGS, 9));
    restarted
}

pub(super) fn heal(mesh: &mut Mesh) {
    mesh.cut.clear();
    mesh.see(&mesh.cores.keys().copied().collect::<Vec<_>>());
    mesh.run(4_000);
}

fn missing(mesh: &Mesh) -> MissingValues {
    let mut owners = mesh.cores.iter().filter(|(node, _)| !mesh.cut.contains(node));
    let owner = owners.find(|(_, core)| core.ownership().owns(key().slot(SLOTS)));
    owner.expect("an owner").1.status().missing_values
}

#[test]
fn a_slot_is_refused_for_as_long_as_all_its_replicas_are_missing() {
    let (mut mesh, [owner, follower, third, ..]) = five();
    go_on_without(&mut mesh, &[owner, follower], 20_000);
    assert_eq!(is_granted(mesh.ask(third, lock("b"))), Err(ErrorCode::NoReplica));
    let MissingValues { waiting, nodes, .. } = missing(&mesh);
    let names = view(&[owner, follower])
        .members()
        .iter()
        .map(|it| it.id.name.to_string())
        .collect::<Vec<_>>();
    assert!(
        waiting > 0 && waiting < u32::from(SLOTS) / 2 && nodes == names,
        "{waiting} wait for {nodes:?}"
    );
    go_on_without(&mut mesh, &[owner], 4_000);
    assert_eq!(holder(mesh.ask(third, read())), Some("a".into()));
    assert_eq!(missing(&mesh), MissingValues::default());
}

#[test]
fn a_majority_that_has_restarted_waits_for_its_absent_seeds() {
    let (mut mesh, [owner, follower, rest @ ..]) = five();
    let rest = rest.map(|node| restart(&mut mesh, node));
    (mesh.stable, mesh.seeds) = (Some(rest.into()), vec![owner, follower]);
    go_on_without(&mut mesh, &[owner, follower], 20_000);
    assert_eq!(is_granted(mesh.ask(rest[0], lock("b"))), Err(ErrorCode::NoReplica));
    assert_eq!(missing(&mesh).nodes.len(), 2);
    heal(&mut mesh);
    assert_eq!(holder(mesh.ask(rest[0], read())), Some("a".into()));
}

#[test]
fn no_slot_waits_in_a_cluster_that_never_had_values() {
    let (mut mesh, [owner, follower, third, ..]) = five_without_values();
    mesh.seeds = vec![owner, follower];
    go_on_without(&mut mesh, &[owner, follower], 2_000);
    assert_eq!(missing(&mesh), MissingValues::default());
    assert_eq!(is_granted(mesh.ask(third, lock("b"))), Ok(true));
}

#[test]
fn an_operator_can_give_up_the_values_of_missing_replicas() {
    let (mut mesh, [owner, follower, rest @ ..]) = five();
    go_on_without(&mut mesh, &[owner, follower], 2_000);
    rest.into_iter().for_each(|node| mesh.tell(node, Event::GiveUpValues));
    assert_eq!(is_granted(mesh.ask(rest[0], lock("b"))), Ok(true));
    assert_eq!(missing(&mesh), MissingValues::default());
    heal(&mut mesh);
    assert_eq!(holder(mesh.ask(owner, read())), Some("b".into()));
}

#[test]
fn a_late_copy_of_a_refused_operation_does_not_run() {
    let (mut mesh, [owner, follower, rest @ ..]) = five();
    go_on_without(&mut mesh, &[owner, follower], 2_000);
    let slot = key().slot(SLOTS);
    let owns = |node: &Incarnation| mesh.cores[node].ownership().owns(slot);
    let heir = rest.into_iter().find(owns).expect("an owner");
    let gateway = rest.into_iter().find(|node| !owns(node)).expect("another node");
    let epoch = mesh.cores[&heir].ownership().promised(slot);
    let operation = |number| {
        let Ask::Operation(body) = lock("b") else { unreachable!("a lock is an operation") };
        let (channel, options, lowest) = (alice(), OPTIONS, number);
        PeerFrame::Operation(Operation { slot, epoch, lowest, number, channel, options, body })
    };
    let send = |mesh: &mut Mesh, number| {
        mesh.tell(heir, Event::Frames { from: gateway, frames: vec![operation(number)] });
        mesh.run(200);
    };
    send(&mut mesh, 1);
    send(&mut mesh, 2);
    mesh.tell(heir, Event::GiveUpValues);
    send(&mut mesh, 1);
    assert_eq!(holder(mesh.ask(heir, read())), None);
}

#[test]
fn by_default_a_slot_goes_on_without_its_replicas_and_says_so() {
    let (mut mesh, [owner, follower, third, ..]) = five();
    mesh.stable = None;
    go_on_without(&mut mesh, &[owner, follower], 6_000);
    assert_eq!(holder(mesh.ask(third, read())), None);
    assert!(matches!(missing(&mesh), MissingValues { waiting: 0, abandoned: 1.., .. }));
    heal(&mut mesh);
    assert_eq!(holder(mesh.ask(third, read())), Some("a".into()));
    assert!(
        mesh.cores.values().all(|core| core.status().missing_values == MissingValues::default())
    );
}

#[test]
fn a_key_that_is_deleted_while_all_replicas_are_missing_stays_deleted() {
    let (mut mesh, [owner, follower, third, fourth, _]) = five();
    mesh.stable = None;
    go_on_without(&mut mesh, &[owner, follower], 6_000);
    assert_eq!(is_granted(mesh.ask(third, unlock())), Ok(false));
    mesh.kill(third);
    go_on_without(&mut mesh, &[owner, follower], 6_000);
    assert!(missing(&mesh).abandoned > 0, "the next owner knows of the missing replicas");
    mesh.now += 3_600_000;
    mesh.run(4_000);
    heal(&mut mesh);
    assert_eq!(holder(mesh.ask(fourth, read())), None);
}

#[test]
fn by_default_nodes_that_have_all_restarted_report_their_slots_and_remember_deletions() {
    let (mut mesh, [owner, follower, rest @ ..]) = five();
    let rest = rest.map(|node| restart(&mut mesh, node));
    (mesh.stable, mesh.seeds) = (None, vec![owner, follower]);
    go_on_without(&mut mesh, &[owner, follower], 6_000);
    assert_eq!(is_granted(mesh.ask(rest[0], unlock())), Ok(false));
    assert_eq!(missing(&mesh).nodes.len(), 2);
    heal(&mut mesh);
    // The owner has just seen the earlier processes vanish.
    mesh.run(2_000);
    assert_eq!(holder(mesh.ask(owner, read())), None);
    assert_eq!(missing(&mesh), MissingValues::default());
}

#[test]
fn an_owner_in_the_minority_commits_nothing_with_a_follower_that_stands_in() {
    let (mut mesh, [owner, _, spare, ..]) = five();
    mesh.cut = vec![owner, spare];
    assert_eq!(reply_within(&mut mesh, owner, unlock(), 4_000), None);
}

#[test]
fn a_node_that_has_restarted_gives_an_owner_in_the_minority_no_majority() {
    let (mut mesh, [owner, follower, spare, fourth, fifth]) = five();
    let minority = [owner, spare, restart(&mut mesh, fifth)];
    mesh.cut = minority.into();
    mesh.show(&minority, &[owner, follower, spare, fourth], &minority[2..]);
    assert_eq!(reply_within(&mut mesh, owner, unlock(), 4_000), None);
}

#[test]
fn an_owner_in_the_majority_replaces_a_silent_follower_before_the_view_changes() {
    let (mut mesh, [owner, follower, ..]) = five();
    mesh.cut = vec![follower];
    assert_eq!(reply_within(&mut mesh, owner, unlock(), 500).map(is_granted), Some(Ok(true)));
    assert_eq!(holder(mesh.ask(owner, read())), None);
}

#[test]
fn an_owner_in_the_minority_gets_no_lease_from_a_node_that_is_no_replica() {
    let (mut mesh, [owner, _, witness, ..]) = five();
    mesh.cut = vec![owner, witness];
    assert_eq!(reply_within(&mut mesh, owner, read(), 1_000), None);
}

#[test]
fn a_new_owner_changes_nothing_while_the_last_one_has_a_lease() {
    let (mut mesh, [owner, heir, ..]) = five();
    assert_eq!(holder(mesh.ask(owner, read())), Some("a".into()));
    go_on_without(&mut mesh, &[owner], 20);
    let unlocking = mesh.begin(heir, alice(), unlock());
    for _ in 0..50 {
        mesh.run(20);
        let shows_lock = mesh.cores[&owner].value(&key(), Millis(mesh.now)).is_some();
        assert!(!(shows_lock && mesh.replies.contains_key(&unlocking)), "a stale read");
    }
    assert_eq!(mesh.replies.remove(&unlocking).map(is_granted), Some(Ok(true)));
}

#[test]
fn a_new_owner_shows_nothing_before_its_replicas_have_it() {
    let (mut mesh, [owner, heir, ..]) = five();
    mesh.lost = |frame| matches!(frame, PeerFrame::Pulled { .. });
    go_on_without(&mut mesh, &[owner], 1_000);
    assert_eq!(reply_within(&mut mesh, heir, read(), 1_000), None);
}

#[test]
fn a_node_that_has_restarted_does_not_vouch_for_an_old_replica_set() {
    let (mut mesh, [owner, follower, spare, fourth, fifth]) = five();
    // The owner, the spare and one more node register a set without the follower.
    mesh.cut = vec![follower, fifth];
    assert_eq!(reply_within(&mut mesh, owner, unlock(), 1_000).map(is_granted), Some(Ok(true)));
    restart(&mut mesh, fourth);
    go_on_without(&mut mesh, &[owner, spare], 8_000);
    assert_eq!(mesh.ask(follower, read()), Reply::Failed(ErrorCode::NoReplica));
}

#[test]
fn a_deleted_value_stays_deleted_however_long_a_replica_was_away() {
    let (mut mesh, [owner, heir, ..]) = five();
    go_on_without(&mut mesh, &[owner], 1_000);
    assert_eq!(is_granted(mesh.ask(heir, unlock())), Ok(true));
    mesh.now += 3_600_000;
    mesh.run(2_000);
    heal(&mut mesh);
    assert_eq!(holder(mesh.ask(owner, read())), None);
}

#[test]
fn nodes_forget_the_operations_of_a_gateway_that_is_gone() {
    let (mut mesh, [owner, follower, .., gateway]) = five();
    assert_eq!(is_granted(mesh.ask(gateway, unlock())), Ok(true));
    let remembered = |mesh: &Mesh| {
        let holdings =
            [owner, follower].map(|node| mesh.cores[&node].ownership().holding(key().slot(SLOTS)));
        holdings.map(|holding| holding.expect("values").applied().last(gateway) > 0)
    };
    mesh.kill(gateway);
    mesh.run(10_000);
    assert_eq!(remembered(&mesh), [true; 2], "its requests may still be on their way");
    mesh.run(10_000);
    assert_eq!(remembered(&mesh), [false; 2]);
}
