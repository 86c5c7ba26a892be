//! Values: local reads without a request, and batched requests.
mod batches;

use super::*;
use orbweb_protocol::value::{KeySpace, Ttl, ValueEdit, ValueQuery, ValueRequest, ValueStep};

/// Different keys that the owner of alice's slot owns.
fn keys(mesh: &Mesh) -> impl Iterator<Item = ValueKey> {
    let ([owner, ..], machines) = (mesh.roles(), &mesh.machines);
    let all = (0_u32..).map(|n| ValueKey::new(KeySpace::Database(0), &n.to_le_bytes()));
    all.flatten().filter(move |key| machines[&owner].ownership().owns(key.slot(SLOTS)))
}

fn set(key: ValueKey) -> RequestKind {
    let step = ValueStep::new(key, ValueEdit::Set("v".into(), Ttl::Infinite));
    RequestKind::Operation(OperationBody::Values(ValueRequest::Run(step.into()).into()))
}

#[test]
fn a_local_read_needs_an_owner_with_a_lease_and_a_committed_value() {
    let mut mesh = Mesh::new();
    let ([owner, follower, _], key) = (mesh.roles(), keys(&mesh).next().expect("a key"));
    let is_readable = |mesh: &Mesh, node, delay_ms: u64| {
        mesh.machines[&node].try_read_value(&key, Millis(mesh.now + delay_ms)).is_some()
    };
    mesh.request(owner, set(key.clone()));
    assert!(!is_readable(&mesh, owner, 0), "the owner has no lease");
    mesh.request(owner, RequestKind::Read(Query::Values(ValueQuery::Read(key.clone()))));
    assert!(is_readable(&mesh, owner, 0) && !is_readable(&mesh, follower, 0));
    assert!(!is_readable(&mesh, owner, 300), "the owner was stalled");
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    mesh.start_request(owner, alice(), set(key.clone()));
    assert!(!is_readable(&mesh, owner, 0), "no follower stores the change");
}

#[test]
fn batched_writes_reach_each_follower_in_one_frame() {
    let mut mesh = Mesh::new();
    let ([owner, ..], keys) = (mesh.roles(), keys(&mesh).take(50).collect::<Vec<_>>());
    // The first write to a slot waits for its replicas.
    for key in keys.iter() {
        mesh.request(owner, set(key.clone()));
    }
    let (machine, now) = (mesh.machines.get_mut(&owner).expect("a node"), Millis(mesh.now));
    let mut actions = Vec::new();
    for (number, key) in (0..).zip(keys) {
        let id = RequestId { shard: ShardId(0), number };
        let request = Request { id, channel: alice(), options: OPTIONS, kind: set(key) };
        match number {
            ..49 => machine.handle_batched(request, now, &mut actions),
            _ => machine.handle(Event::Request(request), now, &mut actions),
        }
    }
    let changes = actions.iter().filter_map(|action| match action {
        Action::Send(OutgoingFrame { frame: PeerFrame::Replicate { tails }, .. }) => {
            Some(tails.iter().map(|tail| tail.changes.len()).sum::<usize>())
        }
        _ => None,
    });
    let changes: Vec<usize> = changes.collect();
    assert!(changes.len() <= 2 && changes.iter().sum::<usize>() == 50, "{changes:?}");
}

#[test]
fn a_new_owner_refuses_values_if_others_still_see_the_members_that_it_has_lost() {
    for others_see_them in [false, true] {
        let mut mesh = Mesh::new();
        let all @ [first, second, successor, other] = [1, 2, 3, 4].map(Incarnation);
        mesh.machines.insert(other, StateMachine::new(other, SETTINGS, 4));
        mesh.set_view(&all);
        mesh.run(1_000);
        mesh.machines.retain(|node, _| ![first, second].contains(node));
        mesh.drop_if = |frame| matches!(frame, PeerFrame::Promise(_));
        mesh.set_view_on(
            if others_see_them { &all[2..3] } else { &all[2..] },
            &[successor, other],
            &[],
        );
        let ownership = mesh.machines[&successor].ownership();
        let is_claimed =
            |slot| ownership.promised(slot).owner == successor && !ownership.owns(slot);
        let keys = (0_u8..=255).map(|n| ValueKey::new(KeySpace::Database(0), &[n]));
        let key = keys.flatten().find(|key| is_claimed(key.slot(SLOTS))).expect("a claim");
        // By then they have been gone for so long that their departure alone no longer counts.
        mesh.run(5_500);
        mesh.drop_if = |_| false;
        mesh.run(2_000);
        assert!(mesh.machines[&successor].ownership().owns(key.slot(SLOTS)));
        let reply = mesh.request(successor, set(key));
        assert_eq!(
            matches!(reply, Reply::Failed(ErrorCode::NoReplica)),
            others_see_them,
            "{reply:?}"
        );
    }
}
