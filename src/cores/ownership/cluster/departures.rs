//! Nodes that are gone, as this node and others saw it. A node that vanished a moment ago may come back, with
//! data that nobody here has.
use std::collections::{BTreeMap, BTreeSet};

use crate::ownership::cluster::state::ClusterState;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::FailedMember;
use crate::protocol::time::Millis;

/// How long a node that vanished counts as one that may come back with data that isn't known here.
pub(crate) const REJOIN_WINDOW_MS: u64 = 5_000;
/// How long a departure is remembered.
const DEPARTURE_TTL_MS: u64 = 2 * REJOIN_WINDOW_MS;
/// For so long after the number of copies has grown, some slots may still have as few as before. Most copies
/// are made in less time.
const REPLICATION_GRACE_MS: u64 = 60_000;
/// How often an owner looks for dead gateways in its audiences.
const SWEEP_INTERVAL_MS: u64 = 5_000;
/// Nodes remembered that were here at any time. Above it, only those that are here now are remembered.
const KNOWN_MAX: usize = 1_024;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    observed: BTreeMap<Incarnation, Departure>,
    /// When members vanished, as other nodes saw it.
    reported: BTreeMap<Incarnation, Millis>,
    /// Nodes that were here at any time.
    known: BTreeSet<Incarnation>,
    /// Until then a node that has come back may show what nobody here has.
    rejoined_until: Millis,
    /// The number of copies before it grew, and until when it counts.
    previous_factor: Option<(u8, Millis)>,
    /// When to look for dead gateways again.
    next_sweep: Millis,
    /// Since when gateways are known to be gone whose operations slots still remember.
    absent_since: BTreeMap<Incarnation, Millis>,
    /// Gateways that weren't alive at the last look.
    suspected: BTreeSet<Incarnation>,
}

/// Until when missing nodes may come back with something that the winner of a slot doesn't know.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct MissingDataWindow {
    /// Until then, any missing node may come back with something that isn't known here.
    pub(crate) incomplete_until: Millis,
    /// Until then, as many members are missing as a slot may have copies. All copies of something that was
    /// acknowledged may be with them.
    pub(crate) committed_missing_until: Millis,
}

/// A node that isn't alive any more.
#[derive(Clone, Copy, Debug)]
struct Departure {
    at: Millis,
    /// It was in the view until then, so it left without a word.
    was_member: bool,
    /// When it first told of a position that isn't known here, if it has since.
    first_reported_at: Option<Millis>,
}

impl Departures {
    /// Notes that a node is gone.
    pub(crate) fn record_departure(
        &mut self,
        node: Incarnation,
        cluster: &ClusterState,
        now: Millis,
    ) {
        let was_member = cluster.view.contains(node);
        self.observed.insert(node, Departure { at: now, was_member, first_reported_at: None });
    }

    /// Notes that these nodes have appeared, for the first time or again. Forgets the departures of nodes that are
    /// back, and those that are long ago.
    pub(crate) fn record_arrivals(
        &mut self,
        arrived: &[Incarnation],
        cluster: &ClusterState,
        now: Millis,
    ) {
        // A node that is here for the first time has no data. A further return doesn't put the time off,
        // because over a bad link some node returns all the time.
        let has_rejoined = arrived.iter().any(|node| self.known.contains(node));
        if has_rejoined && now >= self.rejoined_until {
            self.rejoined_until = now + REJOIN_WINDOW_MS;
        }
        self.known.extend(cluster.live.iter());
        if self.known.len() > KNOWN_MAX {
            self.known.clone_from(&cluster.live);
        }
        let is_retained = |node: &Incarnation, at: Millis| {
            !cluster.is_live(*node) && now.since(at) < DEPARTURE_TTL_MS
        };
        self.observed.retain(|node, departure| is_retained(node, departure.at));
        self.reported.retain(|node, at| is_retained(node, *at));
        self.absent_since.retain(|node, _| !cluster.is_live(*node));
    }

    /// Whether this node saw another one go and hasn't seen it since. Old departures are forgotten only when
    /// the outlook changes.
    pub(crate) fn has(&self, node: Incarnation) -> bool {
        self.observed.contains_key(&node)
    }

    /// The same for a node that was in the view until it went.
    pub(crate) fn has_member(&self, node: Incarnation) -> bool {
        self.observed.get(&node).is_some_and(|departure| departure.was_member)
    }

    /// For how long a gateway that isn't alive has been gone, counted from the first call about it.
    pub(crate) fn absent_ms(&mut self, gateway: Incarnation, now: Millis) -> u64 {
        if self.absent_since.len() > KNOWN_MAX {
            self.absent_since.clear();
        }
        now.since(*self.absent_since.entry(gateway).or_insert(now))
    }

    /// Returns those of the gateways that are dead, if it is time for a look.
    pub(crate) fn sweep(
        &mut self,
        gateways: impl Iterator<Item = Incarnation>,
        cluster: &ClusterState,
        now: Millis,
    ) -> Vec<Incarnation> {
        if now < self.next_sweep {
            return vec![];
        }
        self.next_sweep = now + SWEEP_INTERVAL_MS;
        let suspected = gateways.filter(|gateway| !cluster.is_live(*gateway)).collect();
        let before = std::mem::replace(&mut self.suspected, suspected);
        // A gateway that isn't among the live nodes may be new. It counts as dead the second time in a row.
        before.intersection(&self.suspected).copied().collect()
    }

    /// Whether the sender of a request has vanished after it asked. `since`: when it asked. The request is dropped
    /// then: if the sender lives, it asks again.
    pub(crate) fn departed_since(&self, from: Incarnation, since: Millis) -> bool {
        self.observed.get(&from).is_some_and(|departure| since <= departure.at)
    }

    /// Whether members vanished a moment ago without having left.
    pub(crate) fn has_recent_failures(&self, now: Millis) -> bool {
        self.observed.values().any(|d| d.was_member && now.since(d.at) < DEPARTURE_TTL_MS)
    }

    /// Whether a node came back a moment ago that may have gone on by itself.
    pub(crate) fn has_recent_rejoin(&self, now: Millis) -> bool {
        now < self.rejoined_until
    }

    /// Call this when a node tells a position that isn't known here. Returns whether the node may come from
    /// another part of the cluster that has gone on by itself: this node saw it vanish and hears it again,
    /// but doesn't see it yet.
    pub(crate) fn may_have_diverged(&mut self, node: Incarnation, now: Millis) -> bool {
        let departure = self.observed.get_mut(&node);
        let first_reported_at =
            departure.map(|departure| *departure.first_reported_at.get_or_insert(now));
        first_reported_at
            .is_some_and(|first_reported_at| now.since(first_reported_at) < REJOIN_WINDOW_MS)
    }

    /// The members that vanished so short a time ago that a claimant must allow for them. A node that
    /// said that it leaves had nothing that others lack.
    pub(crate) fn recent_failures(&self, now: Millis) -> Vec<FailedMember> {
        let members = self.observed.iter().filter(|(_, departure)| departure.was_member);
        let seen = members.map(|(node, departure)| FailedMember {
            node: *node,
            ago_ms: u32::try_from(now.since(departure.at)).unwrap_or(u32::MAX),
        });
        seen.filter(|failed| u64::from(failed.ago_ms) < REJOIN_WINDOW_MS).collect()
    }

    /// Takes over which members another node saw vanish. This node may have been elsewhere then, or not
    /// started yet.
    pub(crate) fn merge_reported(
        &mut self,
        failed: &[FailedMember],
        (me, cluster): (Incarnation, &ClusterState),
        now: Millis,
    ) {
        for FailedMember { node, ago_ms } in failed.iter().copied() {
            if self.reported.len() >= KNOWN_MAX || node == me || cluster.is_live(node) {
                continue;
            }
            let at = Millis(now.0.saturating_sub(ago_ms.into()));
            let reported = self.reported.entry(node).or_insert(at);
            *reported = at.max(*reported);
            self.known.insert(node);
        }
    }

    /// Notes the number of copies before a new outlook, and with it.
    pub(crate) fn record_replication_factor(&mut self, (before, after): (u8, u8), now: Millis) {
        if before > 0 && after > before {
            let min_replicas = self.min_replicas(before.into(), now) as u8;
            self.previous_factor = Some((min_replicas, now + REPLICATION_GRACE_MS));
        }
    }

    /// The least number of copies that a slot may have, if there are to be `copies`.
    fn min_replicas(&self, copies: usize, now: Millis) -> usize {
        let previous_factor = self.previous_factor.filter(|(_, until)| now < *until);
        previous_factor.map_or(copies, |(previous_factor, _)| copies.min(previous_factor.into()))
    }

    /// Until when a slot that is won now may lack something. If as many members vanished as there are copies,
    /// it may lack what was acknowledged. Members that the claim has `skipped` count as if they had vanished now:
    /// others see them, so it may be this node that was away, while they went on.
    pub(crate) fn missing_data_window(
        &self,
        copies: usize,
        skipped: &BTreeSet<Incarnation>,
        now: Millis,
    ) -> MissingDataWindow {
        // As this node saw it or others did, whichever was later.
        let mut members = self.reported.clone();
        for (node, departure) in self.observed.iter().filter(|(_, departure)| departure.was_member)
        {
            let at = members.entry(*node).or_insert(departure.at);
            *at = departure.at.max(*at);
        }
        let all = self.observed.values().map(|departure| &departure.at).chain(members.values());
        let last = all.max().copied();
        members.extend(skipped.iter().map(|node| (*node, now)));
        let mut at: Vec<Millis> = members.into_values().collect();
        at.sort_unstable_by(|one, other| other.cmp(one));
        let until = |at: Option<Millis>| at.map(|at| at + REJOIN_WINDOW_MS).unwrap_or_default();
        let committed_missing_until = until(at.get(self.min_replicas(copies, now) - 1).copied());
        MissingDataWindow {
            incomplete_until: until(last).max(committed_missing_until),
            committed_missing_until,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ownership::cluster::view::{Member, View};
    use crate::protocol::ids::NodeId;

    #[test]
    fn a_slot_may_still_have_the_old_replica_count_after_the_factor_is_raised() {
        let member = |node: u128| {
            let name = format!("n{node}").parse().unwrap();
            Member { id: NodeId { name, incarnation: Incarnation(node) }, weight: 1 }
        };
        let cluster =
            ClusterState { view: View::new([1, 2].map(member)), ..ClusterState::default() };
        let mut departures = Departures::default();
        let (raised_at, grace_end) = (Millis(1_000), Millis(1_000) + REPLICATION_GRACE_MS);
        for (before, after) in [(0, 2), (2, 1), (1, 2), (2, 3)] {
            departures.record_replication_factor((before, after), raised_at);
        }
        departures.record_departure(Incarnation(1), &cluster, grace_end);
        let committed_missing_until =
            |now| departures.missing_data_window(3, &BTreeSet::new(), now).committed_missing_until;
        assert_eq!(
            committed_missing_until(raised_at),
            grace_end + REJOIN_WINDOW_MS,
            "one copy was enough a moment ago"
        );
        assert_eq!(committed_missing_until(grace_end), Millis(0));
        assert_eq!(
            departures.missing_data_window(1, &BTreeSet::new(), grace_end).committed_missing_until,
            grace_end + REJOIN_WINDOW_MS
        );
    }
}
