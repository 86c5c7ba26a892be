//! Turns a membership snapshot into the cluster state for the state machines: the view, its placements, and whether to
//! serve.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::metadata::MemberState;
use super::snapshot::{LiveMember, Snapshot};
use super::standby::Impairment;
use orbweb_members::placement::{Placement, Ring};
use orbweb_members::serving::Serving;
use orbweb_members::state::ClusterState;
use orbweb_members::view::{Member, View};
use orbweb_members::zones::Zones;
use orbweb_protocol::ids::{NodeId, NodeName};
use orbweb_protocol::time::Millis;
use orbweb_runtime::memory::Headroom;

/// How long a joining node waits to discover all members. This is longer than the 1.5 s for which a member still
/// reports its link to a dead peer.
pub const DISCOVERY_TIMEOUT_MS: u64 = 2_000;
/// The minimum of that wait in gossip rounds: a member counts as live only after two of its heartbeats have arrived.
const DISCOVERY_ROUNDS_MIN: u64 = 4;

/// Caches the most recent placements, because those of the view and of the planned view are needed repeatedly. A
/// placement assigns slots to nodes. The planned view is the view plus the joining members.
#[derive(Clone, Debug, Default)]
pub struct PlacementCache {
    recent: Vec<(u64, u16, Arc<Placement>)>,
    /// The last computed ring. It is reused as long as it covers the views.
    ring: Option<Ring>,
}

/// Number of cached placements: the view and the planned view, before and after the last change.
const PLACEMENTS_MAX: usize = 4;

impl PlacementCache {
    /// Returns the placement of a view, and computes it only on a cache miss. The view determines the zones of its
    /// members.
    pub fn placement(&mut self, view: &View, zones: &Zones, slots: u16) -> Arc<Placement> {
        let hash = view.hash();
        let cached = self.recent.iter().position(|&(h, s, _)| (h, s) == (hash, slots));
        let placement = match cached {
            Some(index) => self.recent.remove(index).2,
            None => Arc::new(self.compute(view, zones, slots)),
        };
        self.recent.insert(0, (hash, slots, placement.clone()));
        self.recent.truncate(PLACEMENTS_MAX);
        placement
    }

    fn compute(&mut self, view: &View, zones: &Zones, slots: u16) -> Placement {
        let cached = self.ring.as_ref().and_then(|ring| ring.try_placement(view, zones, slots));
        cached.unwrap_or_else(|| self.ring.insert(Ring::new(view, slots)).placement(view, zones))
    }
}

/// Builds the cluster state for a snapshot, without `names`.
fn build_cluster_state(
    snapshot: &Snapshot,
    slots: u16,
    cache: &mut PlacementCache,
) -> ClusterState {
    let view = &snapshot.view;
    // A node whose disk has failed gets no slot snapshots, so it doesn't join. It still reports which data it has.
    let writable =
        snapshot.joining().filter(|member| member.metadata.headroom != Headroom::DiskFailed);
    let mut joining: Vec<Member> = writable.map(|member| member.to_view_member()).collect();
    let planned = View::new(view.members().iter().chain(&joining).cloned());
    let copies = snapshot.replication_factor();
    let quorum = &snapshot.quorum;
    let serving = if snapshot.lowest_version.is_supported { quorum.serving } else { Serving::No };
    // A member on probation gets replicas of its slots in advance, as a joining one does.
    let on_standby =
        snapshot.members.iter().filter(|member| view.is_standby(member.id.incarnation));
    let (returning, impaired): (Vec<_>, Vec<_>) =
        on_standby.partition(|member| snapshot.impairment(member) == Some(Impairment::Probation));
    joining.extend(returning.into_iter().map(|member| member.to_view_member()));
    let planned = planned.with_standby(impaired.into_iter().map(|member| member.id.incarnation));
    let zones = snapshot.zones();
    ClusterState {
        protocol_version: snapshot.lowest_version.version,
        names: BTreeMap::new(),
        is_discovering: false,
        memberships: quorum.members.sets.clone(),
        has_quorum: quorum.has_quorum,
        with_disk: quorum.with_disk.clone(),
        is_minority: quorum.is_minority,
        absent: snapshot
            .missing_seeds
            .iter()
            .cloned()
            .chain(quorum.unseen.iter().map(NodeName::to_string))
            .collect(),
        has_unseen_member: !quorum.unseen.is_empty(),
        placement: cache.placement(view, &zones, slots),
        planned: cache.placement(&planned, &zones, slots),
        zones,
        view: view.clone(),
        joining,
        live: restored(snapshot).map(|id| id.incarnation).collect(),
        copies,
        serving,
    }
}

/// The live members that have restored their disks. The others would respond to a claim without their data.
fn restored(snapshot: &Snapshot) -> impl Iterator<Item = &NodeId> {
    let members = snapshot.members.iter();
    members
        .filter(|member| member.metadata.state != MemberState::Recovering)
        .map(|member| &member.id)
}

/// Turns membership snapshots into cluster states, and detects when the state changes.
#[derive(Debug)]
pub struct ClusterStateBuilder {
    slots: u16,
    cache: PlacementCache,
    last: Option<Arc<ClusterState>>,
    /// Since when this joining node has known that there are members that it has not discovered.
    incomplete_since: Option<Millis>,
    /// The time of the first snapshot.
    started_at: Option<Millis>,
}

impl ClusterStateBuilder {
    /// Creates a builder that hasn't observed a snapshot yet.
    pub fn new(slots: u16) -> Self {
        Self {
            slots,
            cache: PlacementCache::default(),
            last: None,
            incomplete_since: None,
            started_at: None,
        }
    }

    /// Returns the cluster state if it differs from the last one. Call this with each new snapshot. While this node
    /// joins, also call it about every 100 ms, because it waits only so long for members and seeds.
    pub fn observe(&mut self, snapshot: &Snapshot, now: Millis) -> Option<Arc<ClusterState>> {
        let uptime_ms = now.since(*self.started_at.get_or_insert(now));
        if self.must_wait_for_members(snapshot, now) {
            return self.suspend_bootstrap();
        }

        let mut state = build_cluster_state(snapshot, self.slots, &mut self.cache);
        state.is_discovering = uptime_ms < discovery_timeout_ms(snapshot) && awaits_seed(snapshot);
        if self.last.as_ref().is_some_and(|last| is_same(last, &state)) {
            return None;
        }
        // Most calls return above, so they don't clone the names of hundreds of nodes.
        let names = restored(snapshot).map(|id| (id.incarnation, id.name.clone()));
        let state = Arc::new(ClusterState { names: names.collect(), ..state });
        self.last = Some(state.clone());
        Some(state)
    }
}

impl ClusterStateBuilder {
    /// Returns a new state if the last one had no member. With that, this node would start a cluster while it waits.
    fn suspend_bootstrap(&mut self) -> Option<Arc<ClusterState>> {
        let last =
            self.last.as_mut().filter(|last| last.view.is_empty() && !last.is_discovering)?;
        Arc::make_mut(last).is_discovering = true;
        Some(last.clone())
    }

    /// Whether this node is joining and must wait, because a member is recovering, too old or undiscovered.
    /// Otherwise the node would catch up with only the known members, turn `up`, and take the slots of the rest.
    fn must_wait_for_members(&mut self, snapshot: &Snapshot, now: Millis) -> bool {
        let is_joining = snapshot.me().is_some_and(is_new);
        if is_joining && (snapshot.has_recovering() || !snapshot.lowest_version.is_supported) {
            return true;
        }
        if !snapshot.is_incomplete() {
            self.incomplete_since = None;
            return false;
        }
        now.since(*self.incomplete_since.get_or_insert(now)) < discovery_timeout_ms(snapshot)
    }
}

fn discovery_timeout_ms(snapshot: &Snapshot) -> u64 {
    DISCOVERY_TIMEOUT_MS.max(DISCOVERY_ROUNDS_MIN * snapshot.gossip_interval_ms)
}

/// Whether this node knows no member, and one may be at a seed that hasn't answered. It may be far away, or stalled.
fn awaits_seed(snapshot: &Snapshot) -> bool {
    let is_silent = |seed: &SocketAddr| snapshot.members.iter().all(|it| it.address != *seed);
    snapshot.view.is_empty() && snapshot.seeds.iter().any(is_silent)
}

/// Whether a node hasn't been `up` yet.
fn is_new(member: &LiveMember) -> bool {
    member.metadata.state <= MemberState::Joining
}

/// Equal views have equal placements, and equal live nodes have equal names and zones, so those needn't be compared.
fn is_same(left: &ClusterState, right: &ClusterState) -> bool {
    left.view == right.view
        && left.joining == right.joining
        && left.live == right.live
        && left.copies == right.copies
        && left.serving == right.serving
        && left.protocol_version == right.protocol_version
        && left.memberships == right.memberships
        && left.is_minority == right.is_minority
        && left.absent == right.absent
        && left.has_unseen_member == right.has_unseen_member
        && left.is_discovering == right.is_discovering
        && left.has_quorum == right.has_quorum
        && left.with_disk == right.with_disk
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{live_member, snapshot_of};
    use orbweb_members::view::NameHash;
    use orbweb_protocol::ids::{Incarnation, Slot};

    fn new_builder() -> ClusterStateBuilder {
        ClusterStateBuilder::new(1024)
    }

    fn snapshot_with_states(states: &[(&str, MemberState)]) -> Snapshot {
        let member = |(name, state): &(&str, MemberState)| {
            let mut member = live_member(name, u128::from(name.as_bytes()[0]));
            member.metadata.state = *state;
            Arc::new(member)
        };
        snapshot_of(states.iter().map(member).collect())
    }

    #[test]
    fn joining_nodes_get_planned_slots_and_leaving_nodes_get_none() {
        let snapshot = snapshot_with_states(&[
            ("a", MemberState::Up),
            ("b", MemberState::Up),
            ("c", MemberState::Joining),
            ("d", MemberState::Leaving),
        ]);
        let cluster_state = new_builder().observe(&snapshot, Millis(0)).unwrap();
        assert_eq!(cluster_state.serving, Serving::Full);
        let (c, d) = (Incarnation(u128::from(b'c')), Incarnation(u128::from(b'd')));
        assert_eq!(cluster_state.joining.iter().map(|m| m.id.incarnation).collect::<Vec<_>>(), [c]);
        assert!(cluster_state.is_live(d) && !cluster_state.view.contains(d));
        assert_eq!(
            (cluster_state.placement.slot_count_of(c), cluster_state.placement.slot_count_of(d)),
            (0, 0)
        );
        assert!(cluster_state.planned.slot_count_of(c) > 100, "a third of 1024 slots is planned");
        let moved_slots = (0..1024).map(Slot).filter(|&s| {
            cluster_state.placement.preferred_owner(s) != cluster_state.planned.preferred_owner(s)
        });
        assert!(
            moved_slots
                .map(|slot| cluster_state.planned.preferred_owner(slot))
                .all(|owner| owner == Some(c))
        );
    }

    #[test]
    fn a_joining_node_with_a_failed_disk_gets_no_slots() {
        let mut snapshot = snapshot_with_states(&[
            ("a", MemberState::Up),
            ("b", MemberState::Up),
            ("c", MemberState::Joining),
        ]);
        Arc::make_mut(&mut snapshot.members[2]).metadata.headroom = Headroom::DiskFailed;
        let cluster_state = new_builder().observe(&snapshot, Millis(0)).unwrap();
        let c = Incarnation(u128::from(b'c'));
        assert!(
            cluster_state.is_live(c)
                && cluster_state.joining.is_empty()
                && cluster_state.planned.slot_count_of(c) == 0
        );
    }

    #[test]
    fn joining_nodes_suspend_their_bootstrap_while_one_is_linked_with_an_unknown_node() {
        let mut builder = new_builder();
        let pair =
            snapshot_with_states(&[("a", MemberState::Joining), ("b", MemberState::Joining)]);
        let mut linked = pair.clone();
        Arc::make_mut(&mut linked.members[1]).metadata.links = vec![NameHash(1)];

        let mut is_discovering =
            |snapshot, ms| builder.observe(snapshot, Millis(ms)).map(|state| state.is_discovering);
        assert_eq!(is_discovering(&pair, 0), Some(false));
        assert_eq!(is_discovering(&linked, 100), Some(true));
        assert_eq!(is_discovering(&linked, 200), None);
        assert_eq!(is_discovering(&linked, 100 + DISCOVERY_TIMEOUT_MS), Some(false));
    }

    #[test]
    fn a_starting_node_suspends_its_bootstrap_for_a_while_if_a_seed_is_silent() {
        let mut pair =
            snapshot_with_states(&[("a", MemberState::Joining), ("b", MemberState::Joining)]);
        pair.seeds = vec![pair.members[1].address];
        assert!(!new_builder().observe(&pair, Millis(0)).unwrap().is_discovering);

        pair.seeds.push(([192, 0, 2, 1], 1).into());
        let mut builder = new_builder();
        assert!(builder.observe(&pair, Millis(0)).unwrap().is_discovering);
        assert!(builder.observe(&pair, Millis(DISCOVERY_TIMEOUT_MS - 1)).is_none());
        assert!(!builder.observe(&pair, Millis(DISCOVERY_TIMEOUT_MS)).unwrap().is_discovering);
    }

    #[test]
    fn a_state_is_returned_only_when_it_changes() {
        let mut builder = new_builder();
        let two = snapshot_with_states(&[("a", MemberState::Up), ("b", MemberState::Up)]);
        let first = builder.observe(&two, Millis(0)).unwrap();
        assert!(Arc::ptr_eq(&first.placement, &first.planned), "no node is joining");
        assert!(builder.observe(&two, Millis(20_000)).is_none());
        let one = snapshot_with_states(&[("a", MemberState::Up)]);
        assert_eq!(builder.observe(&one, Millis(20_100)).unwrap().view.len(), 1);
        assert!(builder.observe(&one, Millis(20_200)).is_none());
        let again = builder.observe(&two, Millis(23_200)).unwrap();
        assert!(Arc::ptr_eq(&again.placement, &first.placement), "the placement is cached");
    }

    #[test]
    fn the_state_includes_names_and_member_sets() {
        let mut builder = new_builder();
        let mut snapshot =
            snapshot_with_states(&[("a", MemberState::Up), ("b", MemberState::Joining)]);
        let first = builder.observe(&snapshot, Millis(0)).unwrap();
        assert_eq!(first.names.values().map(NodeName::as_str).collect::<Vec<_>>(), ["a", "b"]);
        assert!(first.memberships.is_empty());
        snapshot.quorum.members.sets.insert(vec![NameHash(1)]);
        let last = builder.observe(&snapshot, Millis(2)).unwrap();
        assert_eq!(last.memberships, snapshot.quorum.members.sets);
    }

    #[test]
    fn the_smallest_replication_factor_of_the_live_nodes_applies() {
        let mut builder = new_builder();
        let mut now_ms = 0;
        let mut factor = |members: &[(&str, MemberState, u8)]| {
            let states: Vec<_> = members.iter().map(|(name, state, _)| (*name, *state)).collect();
            let mut snapshot = snapshot_with_states(&states);
            for (member, (.., factor)) in snapshot.members.iter_mut().zip(members) {
                Arc::make_mut(member).metadata.copies = *factor;
            }
            now_ms += 1;
            builder.observe(&snapshot, Millis(now_ms)).map(|cluster_state| cluster_state.copies)
        };
        use MemberState::{Joining, Leaving, Up};
        assert_eq!(factor(&[("a", Up, 3), ("b", Up, 2), ("c", Up, 2)]), Some(2));
        assert_eq!(factor(&[("a", Up, 3), ("b", Up, 3), ("c", Leaving, 2)]), Some(2));
        assert_eq!(factor(&[("a", Up, 3), ("b", Up, 3)]), Some(3));
        assert_eq!(factor(&[("a", Up, 3), ("b", Up, 3), ("c", Joining, 3)]), Some(3));
        assert_eq!(factor(&[("a", Up, 3), ("b", Up, 3), ("c", Up, 3)]), Some(3));
        assert_eq!(
            factor(&[("a", Up, 3), ("b", Up, 2), ("c", Up, 3)]),
            Some(2),
            "the state has changed"
        );
        assert_eq!(factor(&[("a", Up, 3), ("b", Up, 2), ("c", Up, 4)]), None);
        assert_eq!(factor(&[("a", Up, 3), ("b", Joining, 2), ("c", Up, 4)]), Some(3));
        assert_eq!(
            factor(&[("a", Joining, 3), ("b", Joining, 2)]),
            Some(2),
            "all members are joining"
        );
    }

    #[test]
    fn a_joining_node_waits_until_it_knows_all_members() {
        let with_links = |mut snapshot: Snapshot| {
            let peer = Arc::make_mut(&mut snapshot.members[1]);
            peer.metadata.links =
                ["c", "j"].map(|name| NameHash::of(&name.parse().unwrap())).into();
            peer.metadata.links.sort_unstable();
            snapshot
        };
        let incomplete = with_links(snapshot_with_states(&[
            ("j", MemberState::Joining),
            ("b", MemberState::Up),
        ]));
        let all = with_links(snapshot_with_states(&[
            ("j", MemberState::Joining),
            ("b", MemberState::Up),
            ("c", MemberState::Up),
        ]));
        let mut builder = new_builder();
        assert!(builder.observe(&incomplete, Millis(0)).is_none(), "b is linked with c");
        assert!(builder.observe(&incomplete, Millis(DISCOVERY_TIMEOUT_MS - 1)).is_none());
        let cluster_state = builder.observe(&all, Millis(DISCOVERY_TIMEOUT_MS)).unwrap();
        assert_eq!(cluster_state.view.len(), 2);

        assert!(builder.observe(&incomplete, Millis(10_000)).is_none());
        let late = builder.observe(&incomplete, Millis(10_000 + DISCOVERY_TIMEOUT_MS)).unwrap();
        assert_eq!(late.view.len(), 1, "c seems to be dead");

        let slow_gossip = Snapshot { gossip_interval_ms: 5_000, ..incomplete.clone() };
        assert!(builder.observe(&all, Millis(14_000)).is_some());
        assert!(builder.observe(&slow_gossip, Millis(14_000)).is_none());
        assert!(builder.observe(&slow_gossip, Millis(14_000 + 4 * 5_000 - 1)).is_none());

        let up =
            with_links(snapshot_with_states(&[("j", MemberState::Up), ("b", MemberState::Up)]));
        assert_eq!(builder.observe(&up, Millis(40_000)).unwrap().view.len(), 2);
    }
}
