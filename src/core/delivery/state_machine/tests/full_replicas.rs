//! A follower that has dropped data, or can't apply a change, doesn't count as a full replica until it has a new
//! snapshot.
use super::locks::{is_granted, key, lock, lock_holder, read, unlock};
use super::*;
use orbweb_protocol::peer::{AckedOrphan, Change, RangeTerm, Registration, ReplicaSet, SlotRange};

/// Runs a request, of which the follower acknowledges the changes without applying them.
fn lose_changes_on_the_follower(mesh: &mut Mesh, kind: RequestKind) {
    let [owner, ..] = mesh.roles();
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    let request = mesh.start_request(owner, alice(), kind);
    for (_, OutgoingFrame { frame, .. }) in &mut mesh.dropped {
        let PeerFrame::Replicate { tails } = frame else { panic!("not a tail: {frame:?}") };
        for change in tails.iter_mut().flat_map(|tail| &mut tail.changes) {
            *change = Arc::new(Change::ForgetRequesters { requesters: vec![] });
        }
    }
    mesh.deliver_dropped();
    assert!(mesh.replies.contains_key(&request), "the owner can't know yet");
}

fn revoked_snapshots(mesh: &Mesh, owner: Incarnation) -> u64 {
    mesh.machines[&owner].ownership().counters().replication.snapshots_revoked
}

#[test]
fn a_value_is_not_acknowledged_while_its_follower_only_buffers_it() {
    let mut mesh = Mesh::new();
    let [owner, _, third] = mesh.roles();
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));
    lose_changes_on_the_follower(&mut mesh, unlock());
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Pulled { .. });
    let request = mesh.start_request(owner, alice(), lock("b"));
    mesh.run(200);
    assert_eq!(mesh.replies.get(&request), None, "only the owner has the lock");
    mesh.deliver_dropped();
    assert_eq!(mesh.replies.remove(&request).map(is_granted), Some(Ok(true)));
    assert_eq!(revoked_snapshots(&mesh, owner), 1);
    mesh.kill(owner);
    mesh.run(1_000);
    assert_eq!(lock_holder(mesh.request(third, read())), Some("b".into()));
}

#[test]
fn a_follower_that_cannot_append_a_publication_gets_the_missing_ones() {
    let mut mesh = Mesh::new();
    let [owner, _, third] = mesh.roles();
    mesh.publish(owner, "1");
    lose_changes_on_the_follower(&mut mesh, publication("2"));
    mesh.publish(owner, "3");
    mesh.kill(owner);
    assert_eq!(mesh.history_len(third), Ok(3));
}

fn has_lock(mesh: &Mesh, node: Incarnation) -> bool {
    let data = mesh.machines[&node].ownership().slot_data(alice().slot(SLOTS));
    data.is_some_and(|it| it.values.value(&key(), Millis(0)).is_some())
}

fn counted_followers(mesh: &Mesh, owner: Incarnation) -> usize {
    mesh.machines[&owner].ownership().current_replicas(alice().slot(SLOTS)).count()
}

/// Makes the follower drop a lock, although the owner counts on it. Meanwhile, these frames are dropped.
fn drop_the_replica(mesh: &mut Mesh, drop_if: fn(&PeerFrame) -> bool) {
    let ([owner, follower, third], slot) = (mesh.roles(), alice().slot(SLOTS));
    assert_eq!(is_granted(mesh.request(owner, lock("a"))), Ok(true));

    // Only the follower has a view without itself, and an outdated response says that no node needs its replica.
    mesh.drop_if = drop_if;
    mesh.set_view_on(&[follower], &[owner, third], &[]);

    // It also knows a replica set that doesn't name it.
    let epoch = mesh.machines[&owner].ownership().promised(slot);
    let replicas = view(&[owner, third]).members().iter().map(|it| it.id.clone()).collect();
    let set = Arc::new(ReplicaSet { epoch, number: 50, replicas, missing: vec![] });
    let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term: epoch.term }];
    let sets = vec![Registration {
        set,
        slots,
        tracks_losses: false,
        loss_tracking: None,
        waited_ms: None,
    }];
    mesh.inject_frame(follower, owner, PeerFrame::Register { number: 50, sets });
    let digest = mesh.machines[&follower].ownership().slot_data(slot).expect("a replica").digest();
    let slots = vec![AckedOrphan { slot, digest, is_full_replica: false }];
    mesh.inject_frame(follower, owner, PeerFrame::OrphanAck { slots });

    let deadline = mesh.now + 2 * orbweb_values::table::STALE_VALUES_MS;
    while has_lock(mesh, follower) && mesh.now < deadline {
        mesh.idle(200);
    }
    assert!(!has_lock(mesh, follower));
}

#[test]
fn a_follower_that_drops_its_replica_reports_that_before_the_next_change() {
    let mut mesh = Mesh::new();
    let all @ [owner, follower, _] = mesh.roles();
    drop_the_replica(&mut mesh, |frame| {
        matches!(frame, PeerFrame::OrphanReport { .. } | PeerFrame::Pulled { .. })
    });
    assert_eq!(counted_followers(&mesh, owner), 0);

    mesh.set_view(&all);
    mesh.deliver_dropped();
    mesh.run(2_000);
    assert!(has_lock(&mesh, follower));
}

#[test]
fn an_idle_slot_is_replicated_again_although_the_report_of_a_drop_was_lost() {
    let mut mesh = Mesh::new();
    let all @ [owner, follower, _] = mesh.roles();
    drop_the_replica(&mut mesh, |frame| {
        matches!(frame, PeerFrame::OrphanReport { .. } | PeerFrame::Replicated { .. })
    });
    assert_eq!(counted_followers(&mesh, owner), 1, "the owner can't know yet");

    mesh.drop_if = |_| false;
    mesh.set_view(&all);
    mesh.run(2_000);
    assert!(has_lock(&mesh, follower));
}
