//! A lock, as `SET NX` takes it, while its owner can't commit. Uncommitted changes are never shown, and they
//! contradict no reply when that owner comes back.
use super::*;
use crate::protocol::value::{
    Condition, KeySpace, Lifespan, ValueAnswer, ValueEdit, ValueQuery, ValueReply, ValueRequest,
    ValueStep,
};

/// A key in alice's slot, so that [`Mesh::roles`] applies to it.
pub(super) fn key() -> ValueKey {
    let mut keys = (0_u32..).flat_map(|n| ValueKey::new(KeySpace::Database(0), &n.to_le_bytes()));
    keys.find(|key| key.slot(SLOTS) == alice().slot(SLOTS)).expect("sixteen slots")
}

fn operation(step: ValueStep) -> Ask {
    Ask::Operation(Body::Values(ValueRequest::Run(step.into()).into()))
}

pub(super) fn lock(holder: &'static str) -> Ask {
    let set = ValueStep::new(key(), ValueEdit::Set(holder.into(), Lifespan::Endless));
    operation(set.only_if(Condition::Absent))
}

pub(super) fn unlock() -> Ask {
    operation(ValueStep::new(key(), ValueEdit::Delete))
}

pub(super) fn read() -> Ask {
    Ask::Read(Query::Values(ValueQuery::Read(key())))
}

/// Whether a reply grants the lock, or its error.
pub(super) fn is_granted(reply: Reply) -> Result<bool, ErrorCode> {
    match reply {
        Reply::Values(ValueReply::Ran(outcomes)) => Ok(outcomes[0].is_done()),
        Reply::Failed(code) => Err(code),
        other => panic!("not the reply to a step: {other:?}"),
    }
}

/// The holder of the lock, by the reply to a read.
pub(super) fn holder(reply: Reply) -> Option<Bytes> {
    match reply {
        Reply::Value(ValueAnswer::State(state)) => state.value.map(|value| value.bytes),
        other => panic!("no value: {other:?}"),
    }
}

/// Makes the first change of the slot. Later ones no longer wait for a follower before they run.
fn begin_history(mesh: &mut Mesh, node: Incarnation) {
    assert_eq!(is_granted(mesh.ask(node, unlock())), Ok(false));
}

fn is_replication(frame: &PeerFrame) -> bool {
    matches!(frame, PeerFrame::Replicate { .. })
}

/// Adds a node that has clients and owns nothing.
fn add_gateway(mesh: &mut Mesh) -> Incarnation {
    let (members, gateway) = (mesh.roles(), Incarnation(9));
    mesh.cores.insert(gateway, Core::new(gateway, SETTINGS, 9));
    mesh.show(&[gateway], &members, &[]);
    gateway
}

/// Cuts the owner off until `meanwhile` has run. The other two nodes take its slots over.
fn without_owner(mesh: &mut Mesh, meanwhile: impl FnOnce(&mut Mesh)) {
    let all @ [owner, heir, third] = mesh.roles();
    let absent = mesh.cores.remove(&owner).expect("an owner");
    mesh.lost = |_| false;
    mesh.see(&[heir, third]);
    mesh.run(500);
    meanwhile(mesh);
    mesh.cores.insert(owner, absent);
    mesh.see(&all);
    mesh.run(2_000);
}

#[test]
fn a_read_does_not_show_a_lock_that_is_lost_with_its_owner() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    begin_history(&mut mesh, owner);
    mesh.lost = is_replication;
    mesh.begin(owner, alice(), lock("a"));
    let reading = mesh.begin(gateway, alice(), read());
    mesh.run(100);
    mesh.lost = |_| false;
    mesh.kill(owner);
    mesh.run(500);
    assert_eq!(holder(mesh.replies.remove(&reading).expect("a reply")), None);
}

#[test]
fn an_owner_that_comes_back_does_not_grant_a_lock_that_its_successor_gave_away() {
    let mut mesh = Mesh::new();
    let ([.., gateway], paused) = (mesh.roles(), add_gateway(&mut mesh));
    begin_history(&mut mesh, gateway);
    mesh.lost = is_replication;
    let first = mesh.begin(paused, alice(), lock("a"));
    let core = mesh.cores.remove(&paused).expect("a gateway");
    without_owner(&mut mesh, |mesh| assert_eq!(is_granted(mesh.ask(gateway, lock("b"))), Ok(true)));
    // The retry reaches the first owner, which still has the reply that it never sent.
    mesh.cores.insert(paused, core);
    mesh.run(500);
    assert_eq!(mesh.replies.remove(&first).map(is_granted), Some(Err(ErrorCode::Internal)));
    assert_eq!(holder(mesh.ask(gateway, read())), Some("b".into()));
}

#[test]
fn a_refused_lock_is_not_taken_when_an_earlier_owner_comes_back() {
    let mut mesh = Mesh::new();
    let ([.., gateway], dying) = (mesh.roles(), add_gateway(&mut mesh));
    assert_eq!(is_granted(mesh.ask(dying, lock("a"))), Ok(true));
    // The owner releases the lock and grants it again, but commits neither. Only the second request is retried.
    mesh.lost = is_replication;
    mesh.begin(dying, alice(), unlock());
    mesh.cores.remove(&dying);
    let second = mesh.begin(gateway, alice(), lock("b"));
    without_owner(&mut mesh, |mesh| {
        assert_eq!(mesh.replies.remove(&second).map(is_granted), Some(Ok(false)));
    });
    assert_eq!(holder(mesh.ask(gateway, read())), Some("a".into()));
}

#[test]
fn a_cluster_with_older_nodes_keeps_a_lock_and_sends_nothing_that_they_cannot_read() {
    let mut mesh = Mesh::new();
    let all @ [owner, heir, third] = mesh.roles();
    assert_eq!(is_granted(mesh.ask(third, lock("a"))), Ok(true));
    mesh.has_older_nodes = true;
    mesh.see(&all);
    mesh.lost = |frame| {
        let mut older = frame.clone();
        older.downgrade();
        assert!(older == *frame && !matches!(frame, PeerFrame::Register { .. }), "{frame:?}");
        false
    };
    assert_eq!(is_granted(mesh.ask(third, unlock())), Ok(true));
    assert_eq!(is_granted(mesh.ask(third, lock("b"))), Ok(true));
    mesh.kill(owner);
    assert_eq!(is_granted(mesh.ask(third, lock("c"))), Ok(false));
    mesh.has_older_nodes = false;
    mesh.lost = |_| false;
    mesh.see(&[heir, third]);
    assert_eq!(holder(mesh.ask(third, read())), Some("b".into()));
    let table =
        |node| &mesh.cores[&node].ownership().holding(key().slot(SLOTS)).expect("a lock").values;
    assert!(table(heir).has_history() && table(heir) == table(third));
}

#[test]
fn a_key_that_was_seen_expired_does_not_come_back_with_the_next_owner() {
    for reads in [true, false] {
        let mut mesh = Mesh::new();
        let [owner, follower, _] = mesh.roles();
        begin_history(&mut mesh, owner);
        // The follower gets the value late, and counts its TTL from then on.
        mesh.lost = |frame| is_replication(frame) || matches!(frame, PeerFrame::Follow { .. });
        let set = ValueStep::new(key(), ValueEdit::Set("a".into(), Lifespan::Ms(5_000)));
        mesh.begin(owner, alice(), operation(set));
        mesh.run(3_000);
        mesh.lost = |frame| matches!(frame, PeerFrame::Follow { .. });
        mesh.run(2_100);
        mesh.lost = |_| false;
        match reads {
            true => assert_eq!(holder(mesh.ask(owner, read())), None),
            false => assert_eq!(is_granted(mesh.ask(owner, unlock())), Ok(false)),
        }
        mesh.kill(owner);
        mesh.run(1_000);
        assert_eq!(holder(mesh.ask(follower, read())), None);
    }
}

#[test]
fn a_read_of_an_expired_key_waits_while_the_log_is_full() {
    let mut mesh = Mesh::new();
    let [owner, _, third] = mesh.roles();
    let set = ValueStep::new(key(), ValueEdit::Set("a".into(), Lifespan::Ms(1_000)));
    assert_eq!(is_granted(mesh.ask(owner, operation(set))), Ok(true));
    mesh.run(800);
    mesh.lost = is_replication;
    for _ in 0..crate::ownership::UNCOMMITTED_MAX {
        mesh.begin(owner, alice(), publication("1"));
    }
    mesh.run(150);
    let number = mesh.begin(third, alice(), read());
    mesh.run(50);
    assert_eq!(mesh.replies.get(&number), None, "no replica knows of the expiry");
    mesh.lost = |_| false;
    mesh.run(2_000);
    assert_eq!(mesh.replies.remove(&number).map(holder), Some(None));
}
