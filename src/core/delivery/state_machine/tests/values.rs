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
