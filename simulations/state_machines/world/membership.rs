//! Simulated membership: what each node believes about the others. Each node learns of changes at its own time, and may
//! get wrong information.
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use orbweb_members::placement::{Placement, Ring};
use orbweb_members::serving::Serving;
use orbweb_members::state::ClusterState;
use orbweb_members::view::{Member, View};
use orbweb_members::zones::Zones;
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::link::PROTOCOL_MAX;

/// The lifecycle state of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum State {
    /// Resumed after a pause, but not yet back in the view.
    Resuming,
    Joining,
    Up,
    Leaving,
    Dead,
}

/// A node as another node sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MemberInfo {
    pub(crate) id: NodeId,
    pub(crate) state: State,
    /// Its configured replication factor.
    pub(crate) copies: u8,
    pub(crate) zone: Option<Arc<str>>,
}

/// The effective replication factor for a node that sees these members: the minimum over the live ones. Joining nodes
/// count only if there are no others.
pub(crate) fn replication_factor(members: &[MemberInfo]) -> u8 {
    let min_copies = |is_joining: bool| {
        let alive = members.iter().filter(|members| members.state != State::Dead);
        let alive = alive.filter(|members| (members.state == State::Joining) == is_joining);
        alive.map(|members| members.copies).min()
    };
    min_copies(false).or_else(|| min_copies(true)).unwrap_or(1)
}

/// The view of a node that sees these members.
pub(crate) fn view(members: &[MemberInfo]) -> View {
    let up = members.iter().filter(|s| s.state == State::Up);
    View::new(up.map(|members| Member { id: members.id.clone(), weight: 1 }))
}

/// The cluster state of a node that sees these members.
pub(crate) fn cluster_state(
    members: &[MemberInfo],
    slots: u16,
    serving: Serving,
) -> Arc<ClusterState> {
    let member = |members: &MemberInfo| Member { id: members.id.clone(), weight: 1 };
    let in_state = |state: State| members.iter().filter(move |s| s.state == state);
    let view = view(members);
    let joining: Vec<Member> = in_state(State::Joining).map(member).collect();
    let planned = View::new(view.members().iter().cloned().chain(joining.iter().cloned()));
    let alive = members.iter().filter(|s| s.state != State::Dead);
    let zones: Zones =
        alive.clone().filter_map(|it| Some((it.id.incarnation, it.zone.clone()?))).collect();
    Arc::new(ClusterState {
        names: alive.map(|members| (members.id.incarnation, members.id.name.clone())).collect(),
        memberships: Default::default(),
        has_quorum: true,
        with_disk: Default::default(),
        is_minority: false,
        protocol_version: PROTOCOL_MAX,
        absent: Vec::new(),
        has_unseen_member: false,
        is_discovering: false,
        placement: placement(&view, &zones, slots),
        planned: placement(&planned, &zones, slots),
        zones,
        joining,
        live: members.iter().filter(|s| s.state != State::Dead).map(|s| s.id.incarnation).collect(),
        copies: replication_factor(members),
        serving,
        view,
    })
}

/// The number of cached placements. Nodes go through the same views, one node after the other.
const PLACEMENT_CACHE_LEN: usize = 16;

/// Returns the placement of a view, from the cache if possible.
fn placement(view: &View, zones: &Zones, slots: u16) -> Arc<Placement> {
    thread_local! {
        static CACHE: RefCell<VecDeque<(u64, u16, Arc<Placement>)>> = RefCell::default();
    }
    let hash = view.hash();
    CACHE.with_borrow_mut(|cache| {
        if let Some((.., cached)) = cache.iter().find(|(h, s, _)| (*h, *s) == (hash, slots)) {
            return cached.clone();
        }
        let computed = Arc::new(Ring::new(view, slots).placement(view, zones));
        cache.push_front((hash, slots, computed.clone()));
        cache.truncate(PLACEMENT_CACHE_LEN);
        computed
    })
}

/// Builds a node id. The name depends only on `number`, so it survives restarts.
pub(crate) fn node_id(number: usize, incarnation: u128) -> NodeId {
    let name = format!("n{number}").parse().expect("a valid node name");
    NodeId { name, incarnation: Incarnation(incarnation) }
}
