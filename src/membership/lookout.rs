//! Turns a snapshot into the outlook that the cores get: the view with its placements, and whether to serve.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::facts::MemberState;
use super::older::OlderNodes;
use super::snapshot::Snapshot;
use crate::memory::Headroom;
use crate::ownership::outlook::Outlook;
use crate::ownership::placement::{Placement, Ring};
use crate::ownership::serving::{ServingGate, Sight};
use crate::ownership::view::{Member, View};
use crate::protocol::ids::NodeName;
use crate::protocol::time::Millis;

/// How long a joining node waits until it knows all members. This is longer than the 1.5 s for
/// which a member still lists its link to a dead peer.
pub const PARTIAL_FOR_MS: u64 = 2_000;
/// How many rounds of gossip it waits at least: it takes a member as live once it has heard of it twice.
const PARTIAL_ROUNDS: u64 = 4;

/// Keeps the last placements: those of the view and of the planned view are needed again and again.
#[derive(Clone, Debug, Default)]
pub struct PlacementCache {
    computed: Vec<(u64, u16, Arc<Placement>)>,
    /// The last ring that was made. It is kept as long as it fits the views.
    ring: Option<Ring>,
}

/// Placements kept: view and planned view, now and before the last change.
const PLACEMENTS_MAX: usize = 4;

impl PlacementCache {
    /// The placement of a view; computed only if it isn't among the last ones.
    pub fn placement(&mut self, view: &View, slots: u16) -> Arc<Placement> {
        let hash = view.hash();
        let known = self.computed.iter().position(|&(h, s, _)| (h, s) == (hash, slots));
        let placement = match known {
            Some(at) => self.computed.remove(at).2,
            None => Arc::new(self.compute(view, slots)),
        };
        self.computed.insert(0, (hash, slots, placement.clone()));
        self.computed.truncate(PLACEMENTS_MAX);
        placement
    }

    fn compute(&mut self, view: &View, slots: u16) -> Placement {
        let known = self.ring.as_ref().and_then(|ring| ring.place(view, slots));
        known.unwrap_or_else(|| self.ring.insert(Ring::of(view, slots)).place_all(view))
    }
}

/// The outlook of a snapshot, without `names` and `has_older_nodes`. `repaired` says whether everything that this node
/// owns has its copies.
fn outlook(
    snapshot: &Snapshot,
    slots: u16,
    repaired: bool,
    now: Millis,
    gate: &mut ServingGate,
    cache: &mut PlacementCache,
) -> Outlook {
    let view = &snapshot.view;
    // A node that can't write what it must gets no copies, and so doesn't join. It still tells what it has.
    let able = snapshot.joining().filter(|member| member.facts.room != Headroom::NoDisk);
    let joining: Vec<Member> = able.map(|member| member.member()).collect();
    let planned = View::new(view.members().iter().chain(&joining).cloned());
    let copies = snapshot.copies();
    let serving = gate.observe(
        now,
        Sight {
            copies,
            view,
            joining: &joining,
            seeded: snapshot.seeded,
            linked: snapshot.linked,
            stalled: snapshot.stalled || !snapshot.healthy,
            repaired,
            majority: snapshot.majority,
            leaving: &snapshot.leaving_names(),
        },
    );
    Outlook {
        has_older_nodes: false,
        names: BTreeMap::new(),
        dead: snapshot.dead.iter().map(|node| node.incarnation).collect(),
        memberships: snapshot.memberships.clone(),
        absent: snapshot.missing_seeds.clone(),
        placement: cache.placement(view, slots),
        planned: cache.placement(&planned, slots),
        view: view.clone(),
        joining,
        live: snapshot.members.iter().map(|member| member.id.incarnation).collect(),
        copies,
        serving,
    }
}

/// Turns snapshots into outlooks, and says when there is a new one.
#[derive(Debug)]
pub struct Lookout {
    slots: u16,
    gate: ServingGate,
    cache: PlacementCache,
    last: Option<Arc<Outlook>>,
    partial_since: Option<Millis>,
    older: OlderNodes,
    /// Members from before all nodes were down that this node hasn't seen since.
    unseen: BTreeSet<NodeName>,
}

impl Lookout {
    /// A lookout that has seen nothing yet.
    pub fn new(slots: u16, gate: ServingGate) -> Self {
        let (cache, older, unseen) = Default::default();
        Self { slots, gate, cache, last: None, partial_since: None, older, unseen }
    }

    /// The node begins with the stable membership that it had before all nodes were down.
    pub fn remember(&mut self, stable: BTreeSet<NodeName>) {
        self.unseen.clone_from(&stable);
        self.gate.remember(stable);
    }

    /// The stable membership, in order.
    pub fn stable(&self) -> impl Iterator<Item = &NodeName> + Clone {
        self.gate.stable()
    }

    /// Returns the outlook if it differs from the last one. Call this with each new snapshot and
    /// about every 100 ms, because whether to serve also depends on time.
    pub fn observe(
        &mut self,
        snapshot: &Snapshot,
        repaired: bool,
        now: Millis,
    ) -> Option<Arc<Outlook>> {
        let has_older_nodes = self.older.observe(snapshot, now);
        if self.waits_for_all(snapshot, now) {
            return None;
        }
        let seen = outlook(snapshot, self.slots, repaired, now, &mut self.gate, &mut self.cache);
        let mut seen = Outlook { has_older_nodes, ..seen };
        self.unseen.retain(|name| snapshot.members.iter().all(|member| member.id.name != *name));
        seen.absent.extend(self.unseen.iter().map(NodeName::to_string));
        if self.last.as_ref().is_some_and(|last| is_same(last, &seen)) {
            return None;
        }
        // Most calls end above, so they don't copy the names of hundreds of nodes.
        let names = snapshot.members.iter().map(|it| (it.id.incarnation, it.id.name.clone()));
        let seen = Arc::new(Outlook { names: names.collect(), ..seen });
        self.last = Some(seen.clone());
        Some(seen)
    }
}

impl Lookout {
    /// Whether this node must wait because it joins, and some member still looks for newer data than its own, or
    /// isn't known here. Otherwise it would catch up with the others alone, turn `up`, and take the slots of the
    /// rest.
    fn waits_for_all(&mut self, snapshot: &Snapshot, now: Millis) -> bool {
        let joins = snapshot.me().is_some_and(|me| me.facts.state <= MemberState::Joining);
        if joins && snapshot.has_recovering() {
            return true;
        }
        if !snapshot.is_partial() {
            self.partial_since = None;
            return false;
        }
        let patience_ms = PARTIAL_FOR_MS.max(PARTIAL_ROUNDS * snapshot.round_ms);
        now.since(*self.partial_since.get_or_insert(now)) < patience_ms
    }
}

/// Equal views have equal placements, and equal live nodes have equal names, so those needn't be compared.
fn is_same(one: &Outlook, other: &Outlook) -> bool {
    one.view == other.view
        && one.joining == other.joining
        && one.live == other.live
        && one.copies == other.copies
        && one.serving == other.serving
        && one.has_older_nodes == other.has_older_nodes
        && one.dead == other.dead
        && one.memberships == other.memberships
        && one.absent == other.absent
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::tests::{live_member, snapshot_of};
    use crate::ownership::serving::{Degraded, Serving};
    use crate::ownership::view::NameHash;
    use crate::protocol::ids::{Incarnation, Slot};

    fn lookout() -> Lookout {
        Lookout::new(1024, ServingGate::new(Degraded::Half))
    }

    fn seen(states: &[(&str, MemberState)]) -> Snapshot {
        let member = |(name, state): &(&str, MemberState)| {
            let mut member = live_member(name, u128::from(name.as_bytes()[0]));
            member.facts.state = *state;
            Arc::new(member)
        };
        snapshot_of(states.iter().map(member).collect())
    }

    #[test]
    fn joiners_are_planned_and_leavers_stand_outside() {
        let snapshot = seen(&[
            ("a", MemberState::Up),
            ("b", MemberState::Up),
            ("c", MemberState::Joining),
            ("d", MemberState::Leaving),
        ]);
        let outlook = lookout().observe(&snapshot, true, Millis(0)).unwrap();
        assert_eq!(outlook.serving, Serving::Full);
        let (c, d) = (Incarnation(u128::from(b'c')), Incarnation(u128::from(b'd')));
        assert_eq!(outlook.joining.iter().map(|m| m.id.incarnation).collect::<Vec<_>>(), [c]);
        assert!(outlook.lives(d) && !outlook.view.contains(d));
        assert_eq!((outlook.placement.len_of(c), outlook.placement.len_of(d)), (0, 0));
        assert!(outlook.planned.len_of(c) > 100, "a third of 1024 slots is planned");
        let moves =
            (0..1024).map(Slot).filter(|&s| outlook.placement.home(s) != outlook.planned.home(s));
        assert!(moves.map(|slot| outlook.planned.home(slot)).all(|owner| owner == Some(c)));
    }

    #[test]
    fn a_joiner_that_can_not_write_gets_no_slots() {
        let mut snapshot =
            seen(&[("a", MemberState::Up), ("b", MemberState::Up), ("c", MemberState::Joining)]);
        Arc::make_mut(&mut snapshot.members[2]).facts.room = Headroom::NoDisk;
        let outlook = lookout().observe(&snapshot, true, Millis(0)).unwrap();
        let c = Incarnation(u128::from(b'c'));
        assert!(outlook.lives(c) && outlook.joining.is_empty() && outlook.planned.len_of(c) == 0);
    }

    #[test]
    fn only_news_is_told() {
        let mut lookout = lookout();
        let two = seen(&[("a", MemberState::Up), ("b", MemberState::Up)]);
        let first = lookout.observe(&two, true, Millis(0)).unwrap();
        assert!(Arc::ptr_eq(&first.placement, &first.planned), "nobody joins");
        assert!(lookout.observe(&two, true, Millis(20_000)).is_none());
        let one = seen(&[("a", MemberState::Up)]);
        assert_eq!(lookout.observe(&one, false, Millis(20_100)).unwrap().serving, Serving::No);
        assert!(lookout.observe(&one, false, Millis(20_200)).is_none());
        let late = lookout.observe(&one, false, Millis(23_100)).unwrap();
        assert_eq!(late.serving, Serving::Degraded, "time alone is news");
        let again = lookout.observe(&two, false, Millis(23_200)).unwrap();
        assert!(Arc::ptr_eq(&again.placement, &first.placement), "it was computed before");
    }

    #[test]
    fn the_cores_learn_of_names_deaths_and_stable_memberships() {
        let mut lookout = lookout();
        let mut snapshot = seen(&[("a", MemberState::Up), ("b", MemberState::Joining)]);
        let first = lookout.observe(&snapshot, true, Millis(0)).unwrap();
        assert_eq!(first.names.values().map(NodeName::as_str).collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(first.memberships, None);
        snapshot.dead = vec![live_member("c", 3).id];
        assert_eq!(lookout.observe(&snapshot, true, Millis(1)).unwrap().dead, [Incarnation(3)]);
        snapshot.memberships = Some([vec![NameHash(1)]].into());
        let last = lookout.observe(&snapshot, true, Millis(2)).unwrap();
        assert_eq!(last.memberships, snapshot.memberships);
    }

    #[test]
    fn the_least_number_of_copies_holds_until_no_live_node_has_it() {
        let mut lookout = lookout();
        let mut at = 0;
        let mut copies = |members: &[(&str, MemberState, u8)]| {
            let states: Vec<_> = members.iter().map(|(name, state, _)| (*name, *state)).collect();
            let mut snapshot = seen(&states);
            for (member, (.., copies)) in snapshot.members.iter_mut().zip(members) {
                Arc::make_mut(member).facts.copies = *copies;
            }
            at += 1;
            lookout.observe(&snapshot, true, Millis(at)).map(|outlook| outlook.copies)
        };
        use MemberState::{Joining, Leaving, Up};
        assert_eq!(copies(&[("a", Up, 3), ("b", Up, 2), ("c", Up, 2)]), Some(2));
        assert_eq!(copies(&[("a", Up, 3), ("b", Up, 3), ("c", Leaving, 2)]), Some(2));
        assert_eq!(copies(&[("a", Up, 3), ("b", Up, 3)]), Some(3));
        assert_eq!(copies(&[("a", Up, 3), ("b", Up, 3), ("c", Joining, 3)]), Some(3));
        assert_eq!(copies(&[("a", Up, 3), ("b", Up, 3), ("c", Up, 3)]), Some(3));
        assert_eq!(copies(&[("a", Up, 3), ("b", Up, 2), ("c", Up, 3)]), Some(2), "that is news");
        assert_eq!(copies(&[("a", Up, 3), ("b", Up, 2), ("c", Up, 4)]), None);
        assert_eq!(copies(&[("a", Up, 3), ("b", Joining, 2), ("c", Up, 4)]), Some(3));
        assert_eq!(copies(&[("a", Joining, 3), ("b", Joining, 2)]), Some(2), "there is no other");
    }

    #[test]
    fn a_joining_node_waits_until_it_knows_everybody() {
        let links = |mut snapshot: Snapshot| {
            let one = Arc::make_mut(&mut snapshot.members[1]);
            one.facts.links = ["c", "j"].map(|name| NameHash::of(&name.parse().unwrap())).into();
            one.facts.links.sort_unstable();
            snapshot
        };
        let part = links(seen(&[("j", MemberState::Joining), ("b", MemberState::Up)]));
        let all = links(seen(&[
            ("j", MemberState::Joining),
            ("b", MemberState::Up),
            ("c", MemberState::Up),
        ]));
        let mut lookout = lookout();
        assert!(lookout.observe(&part, true, Millis(0)).is_none(), "b is linked with c");
        assert!(lookout.observe(&part, true, Millis(PARTIAL_FOR_MS - 1)).is_none());
        let outlook = lookout.observe(&all, true, Millis(PARTIAL_FOR_MS)).unwrap();
        assert_eq!(outlook.view.len(), 2);

        assert!(lookout.observe(&part, true, Millis(10_000)).is_none());
        let late = lookout.observe(&part, true, Millis(10_000 + PARTIAL_FOR_MS)).unwrap();
        assert_eq!(late.view.len(), 1, "c seems to be dead");

        let rare = Snapshot { round_ms: 5_000, ..part.clone() };
        assert!(lookout.observe(&all, true, Millis(14_000)).is_some());
        assert!(lookout.observe(&rare, true, Millis(14_000)).is_none());
        assert!(lookout.observe(&rare, true, Millis(14_000 + 4 * 5_000 - 1)).is_none());

        let up = links(seen(&[("j", MemberState::Up), ("b", MemberState::Up)]));
        assert_eq!(lookout.observe(&up, true, Millis(40_000)).unwrap().view.len(), 2);
    }

    #[test]
    fn a_stalled_or_unhealthy_node_holds() {
        for (stalled, healthy) in [(true, true), (false, false)] {
            let mut snapshot = seen(&[("a", MemberState::Up), ("b", MemberState::Up)]);
            (snapshot.stalled, snapshot.healthy) = (stalled, healthy);
            let outlook = lookout().observe(&snapshot, true, Millis(0)).unwrap();
            assert_eq!(outlook.serving, Serving::No);
        }
    }
}
