//! Virtual membership: what each node believes of the others. Each learns news at its own time, and may be
//! told something wrong.
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use orbweb::ownership::outlook::Outlook;
use orbweb::ownership::placement::Placement;
use orbweb::ownership::serving::{Serving, ServingGate, Sight};
use orbweb::ownership::view::{Member, View};
use orbweb::protocol::ids::{Incarnation, NodeId, NodeName};
use orbweb::protocol::time::Millis;

/// The state of a node in its life.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum State {
    /// Back after a pause, and not in the view again yet.
    Away,
    Joining,
    Up,
    Leaving,
    Dead,
}

/// A node as others may see it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Seen {
    pub(crate) id: NodeId,
    pub(crate) state: State,
    /// The number of copies that it is set to.
    pub(crate) copies: u8,
}

/// How many nodes are to hold each slot, for a node that sees these nodes: the least number that a living one is
/// set to. Joining nodes count only if there are no others.
pub(crate) fn copies(seen: &[Seen]) -> u8 {
    let least = |joins: bool| {
        let living = seen.iter().filter(|seen| seen.state != State::Dead);
        let living = living.filter(|seen| (seen.state == State::Joining) == joins);
        living.map(|seen| seen.copies).min()
    };
    least(false).or_else(|| least(true)).unwrap_or(1)
}

/// The view of a node that sees these nodes.
pub(crate) fn view(seen: &[Seen]) -> View {
    let up = seen.iter().filter(|s| s.state == State::Up);
    View::new(up.map(|seen| Member { id: seen.id.clone(), weight: 1 }))
}

/// The names of those among these nodes that leave.
pub(crate) fn leaving(seen: &[Seen]) -> Vec<NodeName> {
    seen.iter().filter(|s| s.state == State::Leaving).map(|s| s.id.name.clone()).collect()
}

/// Whether a node that sees these nodes may serve, by the gate that nodes ship with.
pub(crate) fn serving(
    gate: &mut ServingGate,
    seen: &[Seen],
    (me, seeded): (&NodeId, bool),
    (repaired, stalled, majority): (bool, bool, bool),
    now: Millis,
) -> Serving {
    let leaving = leaving(seen);
    let linked = seen.iter().any(|s| s.id != *me && s.state != State::Dead);
    let view = view(seen);
    let (copies, view, leaving) = (copies(seen), &view, &leaving[..]);
    let joining = seen.iter().filter(|s| s.state == State::Joining);
    let joining: Vec<Member> = joining.map(|s| Member { id: s.id.clone(), weight: 1 }).collect();
    gate.observe(
        now,
        Sight {
            copies,
            view,
            joining: &joining,
            seeded,
            linked,
            stalled,
            repaired,
            majority,
            leaving,
        },
    )
}

/// The outlook of a node that sees these nodes.
pub(crate) fn outlook(seen: &[Seen], slots: u16, serving: Serving) -> Arc<Outlook> {
    let member = |seen: &Seen| Member { id: seen.id.clone(), weight: 1 };
    let of = |state: State| seen.iter().filter(move |s| s.state == state);
    let view = view(seen);
    let joining: Vec<Member> = of(State::Joining).map(member).collect();
    let planned = View::new(view.members().iter().cloned().chain(joining.iter().cloned()));
    let living = seen.iter().filter(|s| s.state != State::Dead);
    Arc::new(Outlook {
        has_older_nodes: false,
        names: living.map(|seen| (seen.id.incarnation, seen.id.name.clone())).collect(),
        dead: of(State::Dead).map(|seen| seen.id.incarnation).collect(),
        memberships: None,
        absent: Vec::new(),
        placement: placement(&view, slots),
        planned: placement(&planned, slots),
        joining,
        live: seen.iter().filter(|s| s.state != State::Dead).map(|s| s.id.incarnation).collect(),
        copies: copies(seen),
        serving,
        view,
    })
}

/// How many placements are kept: nodes see the same views, one after the other.
const KEPT: usize = 16;

/// The placement of a view. Computes it only if it isn't kept from an earlier call.
fn placement(view: &View, slots: u16) -> Arc<Placement> {
    thread_local! {
        static LAST: RefCell<VecDeque<(u64, u16, Arc<Placement>)>> = RefCell::default();
    }
    let hash = view.hash();
    LAST.with_borrow_mut(|last| {
        if let Some((.., known)) = last.iter().find(|(h, s, _)| (*h, *s) == (hash, slots)) {
            return known.clone();
        }
        let computed = Arc::new(Placement::compute(view, slots));
        last.push_front((hash, slots, computed.clone()));
        last.truncate(KEPT);
        computed
    })
}

/// A name that a node keeps over its restarts.
pub(crate) fn node_id(number: usize, incarnation: u128) -> NodeId {
    let name = format!("n{number}").parse().expect("a short plain name is allowed");
    NodeId { name, incarnation: Incarnation(incarnation) }
}
