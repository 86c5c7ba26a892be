//! A lock acquired with `SET NX` while the slot's owner can't commit. Uncommitted writes are never visible, and they
//! contradict no reply when that owner returns.
use super::*;
use orbweb_protocol::value::{
    Condition, KeySpace, Ttl, ValueEdit, ValueQuery, ValueReply, ValueRequest, ValueResponse,
    ValueStep,
};

/// A key in alice's slot, so that [`Mesh::roles`] applies to it.
pub(super) fn key() -> ValueKey {
    let mut keys = (0_u32..).flat_map(|n| ValueKey::new(KeySpace::Database(0), &n.to_le_bytes()));
    keys.find(|key| key.slot(SLOTS) == alice().slot(SLOTS)).expect("sixteen slots")
}

fn operation(step: ValueStep) -> RequestKind {
    RequestKind::Operation(OperationBody::Values(ValueRequest::Run(step.into()).into()))
}

pub(super) fn lock(holder: &'static str) -> RequestKind {
    let set = ValueStep::new(key(), ValueEdit::Set(holder.into(), Ttl::Infinite));
    operation(set.only_if(Condition::Absent))
}

pub(super) fn set_with_ttl(ttl_ms: u64) -> RequestKind {
    operation(ValueStep::new(key(), ValueEdit::Set("a".into(), Ttl::Ms(ttl_ms))))
}

pub(super) fn unlock() -> RequestKind {
    operation(ValueStep::new(key(), ValueEdit::Delete))
}

pub(super) fn read() -> RequestKind {
    RequestKind::Read(Query::Values(ValueQuery::Read(key())))
}

/// Whether a reply grants the lock, or its error.
pub(super) fn is_granted(reply: Reply) -> Result<bool, ErrorCode> {
    match reply {
        Reply::Values(ValueReply::Executed(outcomes)) => Ok(outcomes[0].is_done()),
        Reply::Failed(code) => Err(code),
        other => panic!("not the reply to a step: {other:?}"),
    }
}

/// The holder of the lock, according to the reply to a read.
pub(super) fn lock_holder(reply: Reply) -> Option<Bytes> {
    match reply {
        Reply::Value(ValueResponse::State(state)) => state.value.map(|value| value.bytes),
        other => panic!("no value: {other:?}"),
    }
}

/// Makes the slot's first write. Later writes run without first waiting for a follower.
fn make_first_write(mesh: &mut Mesh, node: Incarnation) {
    assert_eq!(is_granted(mesh.request(node, unlock())), Ok(false));
}

fn is_replication(frame: &PeerFrame) -> bool {
    matches!(frame, PeerFrame::Replicate { .. })
}

/// Adds a node that has clients and owns nothing.
fn add_requester(mesh: &mut Mesh) -> Incarnation {
    let (members, requester) = (mesh.roles(), Incarnation(9));
    mesh.machines.insert(requester, StateMachine::new(requester, SETTINGS, 9));
    mesh.set_view_on(&[requester], &members, &[]);
    requester
}

/// Disconnects the owner until `meanwhile` has run. The other two nodes take over its slots.
fn without_owner(mesh: &mut Mesh, meanwhile: impl FnOnce(&mut Mesh)) {
    let all @ [owner, successor, third] = mesh.roles();
    let offline = mesh.machines.remove(&owner).expect("an owner");
    mesh.drop_if = |_| false;
    mesh.set_view(&[successor, third]);
    mesh.run(500);
    meanwhile(mesh);
    mesh.machines.insert(owner, offline);
    mesh.set_view(&all);
    mesh.run(2_000);
}

#[test]
fn a_read_does_not_return_a_lock_that_is_lost_with_its_owner() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    make_first_write(&mut mesh, owner);
    mesh.drop_if = is_replication;
    mesh.start_request(owner, alice(), lock("a"));
    let read_request = mesh.start_request(requester, alice(), read());
    mesh.run(100);
    mesh.drop_if = |_| false;
    mesh.kill(owner);
    mesh.run(500);
    assert_eq!(lock_holder(mesh.replies.remove(&read_request).expect("a reply")), None);
}

#[test]
fn a_returning_owner_does_not_grant_a_lock_that_its_successor_granted() {
    let mut mesh = Mesh::new();
    let ([.., requester], paused) = (mesh.roles(), add_requester(&mut mesh));
    make_first_write(&mut mesh, requester);
    mesh.drop_if = is_replication;
    let first = mesh.start_request(paused, alice(), lock("a"));
    let machine = mesh.machines.remove(&paused).expect("a requester");
    without_owner(&mut mesh, |mesh| {
        assert_eq!(is_granted(mesh.request(requester, lock("b"))), Ok(true))
    });
    // The retry reaches the first owner, which still has the reply that it never sent.
    mesh.machines.insert(paused, machine);
    mesh.run(500);
    assert_eq!(mesh.replies.remove(&first).map(is_granted), Some(Err(ErrorCode::Internal)));
    assert_eq!(lock_holder(mesh.request(requester, read())), Some("b".into()));
}

#[test]
fn a_refused_lock_is_not_acquired_when_a_previous_owner_returns() {
    let mut mesh = Mesh::new();
    let ([.., requester], dying) = (mesh.roles(), add_requester(&mut mesh));
    assert_eq!(is_granted(mesh.request(dying, lock("a"))), Ok(true));
    // The owner releases the lock and grants it again, but commits neither. Only the second request is retried.
    mesh.drop_if = is_replication;
    mesh.start_request(dying, alice(), unlock());
    mesh.machines.remove(&dying);
    let second = mesh.start_request(requester, alice(), lock("b"));
    without_owner(&mut mesh, |mesh| {
        assert_eq!(mesh.replies.remove(&second).map(is_granted), Some(Ok(false)));
    });
    assert_eq!(lock_holder(mesh.request(requester, read())), Some("a".into()));
}

#[test]
fn a_key_observed_as_expired_does_not_reappear_on_the_next_owner() {
    for reads in [true, false] {
        let mut mesh = Mesh::new();
        let [owner, follower, _] = mesh.roles();
        make_first_write(&mut mesh, owner);
        // The follower gets the value late, and counts its TTL from then on.
        mesh.drop_if = |frame| is_replication(frame) || matches!(frame, PeerFrame::Follow { .. });
        mesh.start_request(owner, alice(), set_with_ttl(5_000));
        mesh.run(3_000);
        mesh.drop_if = |frame| matches!(frame, PeerFrame::Follow { .. });
        mesh.run(1_900);
        // No tick follows the expiry, because that would log it, too.
        mesh.now += 200;
        mesh.drop_if = |_| false;
        let number = mesh.start_request(owner, alice(), if reads { read() } else { unlock() });
        let reply = mesh.replies.remove(&number).expect("a reply");
        match reads {
            true => assert_eq!(lock_holder(reply), None),
            false => assert_eq!(is_granted(reply), Ok(false)),
        }
        mesh.kill(owner);
        mesh.run(1_000);
        assert_eq!(lock_holder(mesh.request(follower, read())), None);
    }
}

#[test]
fn a_read_of_an_expired_key_waits_while_the_log_is_full() {
    let mut mesh = Mesh::new();
    let [owner, _, third] = mesh.roles();
    assert_eq!(is_granted(mesh.request(owner, set_with_ttl(1_000))), Ok(true));
    mesh.run(800);
    mesh.drop_if = is_replication;
    for _ in 0..orbweb_replication::UNCOMMITTED_MAX {
        mesh.start_request(owner, alice(), publication("1"));
    }
    mesh.run(150);
    let number = mesh.start_request(third, alice(), read());
    mesh.run(50);
    assert_eq!(mesh.replies.get(&number), None, "no replica knows of the expiry");
    mesh.drop_if = |_| false;
    mesh.run(2_000);
    assert_eq!(mesh.replies.remove(&number).map(lock_holder), Some(None));
}
