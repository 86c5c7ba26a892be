//! Values: reads without a request, and requests that are handled together.
use super::*;
use crate::protocol::value::{KeySpace, Lifespan, ValueEdit, ValueQuery, ValueRequest, ValueStep};

/// Different keys that the owner of alice's slot owns.
fn keys(mesh: &Mesh) -> impl Iterator<Item = ValueKey> {
    let ([owner, ..], cores) = (mesh.roles(), &mesh.cores);
    let all = (0_u32..).map(|n| ValueKey::new(KeySpace::Database(0), &n.to_le_bytes()));
    all.flatten().filter(move |key| cores[&owner].ownership().owns(key.slot(SLOTS)))
}

fn set(key: ValueKey) -> Ask {
    let step = ValueStep::new(key, ValueEdit::Set("v".into(), Lifespan::Endless));
    Ask::Operation(Body::Values(ValueRequest::Run(step.into()).into()))
}

#[test]
fn a_value_is_read_at_once_only_by_a_confirmed_owner_and_only_when_it_is_committed() {
    let mut mesh = Mesh::new();
    let ([owner, follower, _], key) = (mesh.roles(), keys(&mesh).next().expect("a key"));
    let is_shown = |mesh: &Mesh, node, later: u64| {
        mesh.cores[&node].value(&key, Millis(mesh.now + later)).is_some()
    };
    mesh.ask(owner, set(key.clone()));
    assert!(!is_shown(&mesh, owner, 0), "nobody has confirmed it");
    mesh.ask(owner, Ask::Read(Query::Values(ValueQuery::Read(key.clone()))));
    assert!(is_shown(&mesh, owner, 0) && !is_shown(&mesh, follower, 0));
    assert!(!is_shown(&mesh, owner, 300), "it was held up");
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    mesh.begin(owner, alice(), set(key.clone()));
    assert!(!is_shown(&mesh, owner, 0), "no follower holds the change");
}

#[test]
fn changes_that_are_handled_together_reach_each_follower_in_one_frame() {
    let mut mesh = Mesh::new();
    let ([owner, ..], keys) = (mesh.roles(), keys(&mesh).take(50).collect::<Vec<_>>());
    // The first change of a slot waits for its replicas.
    keys.iter().for_each(|key| drop(mesh.ask(owner, set(key.clone()))));
    let (core, now) = (mesh.cores.get_mut(&owner).expect("a node"), Millis(mesh.now));
    let mut actions = Vec::new();
    for (number, key) in (0..).zip(keys) {
        let id = RequestId { shard: ShardId(0), number };
        let request = Request { id, channel: alice(), options: OPTIONS, ask: set(key) };
        match number {
            ..49 => core.handle_ahead(request, now, &mut actions),
            _ => core.handle(Event::Request(request), now, &mut actions),
        }
    }
    let changes = actions.iter().filter_map(|action| match action {
        Action::Send(Sending { frame: PeerFrame::Replicate { tails }, .. }) => {
            Some(tails.iter().map(|tail| tail.changes.len()).sum::<usize>())
        }
        _ => None,
    });
    let changes: Vec<usize> = changes.collect();
    assert!(changes.len() <= 2 && changes.iter().sum::<usize>() == 50, "{changes:?}");
}

#[test]
fn a_winner_vouches_for_no_value_if_others_still_see_the_members_that_it_has_lost() {
    for others_see_them in [false, true] {
        let mut mesh = Mesh::new();
        let all @ [first, second, heir, other] = [1, 2, 3, 4].map(Incarnation);
        mesh.cores.insert(other, Core::new(other, SETTINGS, 4));
        mesh.see(&all);
        mesh.run(1_000);
        mesh.cores.retain(|node, _| ![first, second].contains(node));
        mesh.lost = |frame| matches!(frame, PeerFrame::Promise(_));
        mesh.show(if others_see_them { &all[2..3] } else { &all[2..] }, &[heir, other], &[]);
        let ownership = mesh.cores[&heir].ownership();
        let is_claimed = |slot| ownership.promised(slot).owner == heir && !ownership.owns(slot);
        let keys = (0_u8..=255).map(|n| ValueKey::new(KeySpace::Database(0), &[n]));
        let key = keys.flatten().find(|key| is_claimed(key.slot(SLOTS))).expect("a claim");
        // Their departure is so long ago by then that it no longer counts by itself.
        mesh.run(5_500);
        mesh.lost = |_| false;
        mesh.run(2_000);
        assert!(mesh.cores[&heir].ownership().owns(key.slot(SLOTS)));
        let reply = mesh.ask(heir, set(key));
        assert_eq!(
            matches!(reply, Reply::Failed(ErrorCode::NoReplica)),
            others_see_them,
            "{reply:?}"
        );
    }
}
