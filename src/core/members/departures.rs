//! Tracks departed nodes, as observed by this node and reported by others. A node that failed recently may come back
//! with data that no node here has.
mod outage;

use std::collections::{BTreeMap, BTreeSet};

use crate::state::ClusterState;
use orbweb_primitives::frames::FailedMember;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;
pub use outage::Outages;

/// How long a failed node counts as one that may come back with unknown data.
pub const REJOIN_WINDOW_MS: u64 = 5_000;
/// How long a departure is remembered.
pub const DEPARTURE_TTL_MS: u64 = 2 * REJOIN_WINDOW_MS;
/// For this long after the replication factor is raised, some slots may still have the old number of replicas. Most new
/// replicas are created sooner.
const REPLICATION_GRACE_MS: u64 = 60_000;
/// How often an owner scans its subscribers for dead requesters.
const SWEEP_INTERVAL_MS: u64 = 5_000;
/// Maximum number of nodes remembered as ever seen. Above it, only the currently live nodes are remembered.
const KNOWN_MAX: usize = 1_024;

/// Recent departures and returns of nodes.
#[derive(Debug, Default)]
pub struct Departures {
    observed: BTreeMap<Incarnation, Departure>,
    /// When members failed, as reported by other nodes.
    reported: BTreeMap<Incarnation, Millis>,
    /// Nodes that were ever seen.
    known: BTreeSet<Incarnation>,
    /// Until this time, a node that has rejoined may present data that no node here has.
    rejoined_until: Millis,
    /// The replication factor before it was raised, and until when it still applies.
    previous_factor: Option<(u8, Millis)>,
    /// When the next scan for dead requesters is due.
    next_sweep: Millis,
    /// For each dead requester whose operation numbers are still tracked in a slot, since when it is known to be gone.
    absent_since: BTreeMap<Incarnation, Millis>,
    /// Requesters that weren't alive at the last scan.
    suspected: BTreeSet<Incarnation>,
    /// The members that may have all replicas of some slots.
    pub outages: Outages,
}

/// Until when unreachable nodes may come back with data that a slot's new owner doesn't have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MissingDataWindow {
    /// Until this time, any unreachable node may come back with data that is unknown here.
    pub incomplete_until: Millis,
    /// Until this time, as many members are unreachable as a slot may have replicas. They may have all replicas of an
    /// acknowledged write.
    pub committed_missing_until: Millis,
}

/// The departure of one node.
#[derive(Clone, Copy, Debug)]
struct Departure {
    at: Millis,
    /// Whether it was still in the view, which means that it left without announcing it.
    was_member: bool,
    /// When its last frame arrived, if one has since its departure.
    heard_at: Option<Millis>,
    /// When a position that is unknown here first came from it after that.
    first_reported_at: Option<Millis>,
}

impl Departures {
    /// Records that a node has departed.
    pub fn record_departure(&mut self, node: Incarnation, cluster: &ClusterState, now: Millis) {
        let was_member = cluster.view.contains(node);
        let departure = Departure { at: now, was_member, heard_at: None, first_reported_at: None };
        self.observed.insert(node, departure);

        let member = cluster.view.members().iter().find(|it| it.id.incarnation == node);
        if let Some(member) = member.filter(|it| it.weight > 0) {
            self.outages.record_failure(&member.id, cluster, now);
        }
    }

    /// Records that frames of a node have arrived. After a partition, they may arrive before its gossip.
    #[inline]
    pub fn record_frames(&mut self, from: Incarnation, now: Millis) {
        if let Some(departure) = self.observed.get_mut(&from) {
            departure.heard_at = Some(now);
        }
    }

    /// Records that these nodes have appeared, for the first time or again. Discards old departures, and those of nodes
    /// that are back.
    pub fn record_arrivals(
        &mut self,
        arrived: &[Incarnation],
        cluster: &ClusterState,
        now: Millis,
    ) {
        // A node that appears for the first time has no data. Another rejoin doesn't extend the deadline, because on a
        // flaky link some node is always rejoining.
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

        let replicas = self.min_replicas(cluster.replication_factor(), now);
        self.outages.update(&cluster.view, replicas, now);
    }

    /// Whether this node saw another one depart and hasn't seen it since. Old departures are discarded only when the
    /// cluster state changes.
    pub fn has(&self, node: Incarnation) -> bool {
        self.observed.contains_key(&node)
    }

    /// The nodes whose departure this node has seen or heard of.
    pub fn nodes(&self) -> impl Iterator<Item = Incarnation> {
        self.observed.keys().chain(self.reported.keys()).copied()
    }

    /// Whether such a node was still in the view when it departed.
    pub fn has_member(&self, node: Incarnation) -> bool {
        self.observed.get(&node).is_some_and(|departure| departure.was_member)
    }

    /// Whether any node that was ever seen is gone, however long ago.
    pub fn has_lost_any(&self, cluster: &ClusterState) -> bool {
        !self.known.is_subset(&cluster.live)
    }

    /// How long a dead requester has been gone, counted from the first call for it.
    pub fn absent_ms(&mut self, requester: Incarnation, now: Millis) -> u64 {
        if self.absent_since.len() > KNOWN_MAX {
            self.absent_since.clear();
        }
        now.since(*self.absent_since.entry(requester).or_insert(now))
    }

    /// Returns the dead ones among these requesters, if a scan is due.
    pub fn sweep(
        &mut self,
        requesters: impl Iterator<Item = Incarnation>,
        cluster: &ClusterState,
        now: Millis,
    ) -> Vec<Incarnation> {
        if now < self.next_sweep {
            return vec![];
        }
        self.next_sweep = now + SWEEP_INTERVAL_MS;
        let suspected = requesters.filter(|requester| !cluster.is_live(*requester)).collect();
        let before = std::mem::replace(&mut self.suspected, suspected);
        // A requester that isn't among the live nodes may be new. It counts as dead on the second consecutive scan.
        before.intersection(&self.suspected).copied().collect()
    }

    /// Whether the sender of a request has departed after sending it at `since`. The request is then dropped: if the
    /// sender is alive, it retries.
    pub fn departed_since(&self, from: Incarnation, since: Millis) -> bool {
        self.observed.get(&from).is_some_and(|departure| since <= departure.at)
    }

    /// Whether members became unreachable recently without a graceful leave.
    pub fn has_recent_failures(&self, now: Millis) -> bool {
        self.observed.values().any(|d| d.was_member && now.since(d.at) < DEPARTURE_TTL_MS)
    }

    /// Whether a node rejoined recently that may have continued independently.
    pub fn has_recent_rejoin(&self, now: Millis) -> bool {
        now < self.rejoined_until
    }

    /// Call this when a node has reported or assigned a position that is unknown here. Returns whether the node may come
    /// from another side of a partition that continued independently: this node saw it become unreachable, and receives
    /// messages from it again, but doesn't list it as live yet.
    pub fn may_have_diverged(&mut self, node: Incarnation, now: Millis) -> bool {
        let Some(departure) = self.observed.get_mut(&node) else { return false };
        let is_recent = |at: Millis| now.since(at) < REJOIN_WINDOW_MS;

        if departure.heard_at.is_some_and(is_recent) {
            departure.first_reported_at.get_or_insert(now);
        }
        departure.first_reported_at.is_some_and(is_recent)
    }

    /// The members that failed so recently that a claimant must take them into account. A node that left gracefully had
    /// no data that others are missing.
    pub fn recent_failures(&self, now: Millis) -> Vec<FailedMember> {
        let members = self.observed.iter().filter(|(_, departure)| departure.was_member);
        let seen = members.map(|(node, departure)| FailedMember {
            node: *node,
            ago_ms: u32::try_from(now.since(departure.at)).unwrap_or(u32::MAX),
        });
        seen.filter(|failed| u64::from(failed.ago_ms) < DEPARTURE_TTL_MS).collect()
    }

    /// Merges the member failures that another node observed. This node may have been partitioned off at the time, or
    /// not started yet.
    pub fn merge_reported(
        &mut self,
        failed: &[FailedMember],
        me: Incarnation,
        cluster: &ClusterState,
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

    /// Records the replication factor before and after a change of the cluster state.
    pub fn record_replication_factor(&mut self, before: u8, after: u8, now: Millis) {
        if before > 0 && after > before {
            let min_replicas = self.min_replicas(before.into(), now) as u8;
            self.previous_factor = Some((min_replicas, now + REPLICATION_GRACE_MS));
        }
    }

    /// The smallest number of replicas that a slot may have if the replication factor is `copies`.
    fn min_replicas(&self, copies: usize, now: Millis) -> usize {
        let previous_factor = self.previous_factor.filter(|(_, until)| now < *until);
        previous_factor.map_or(copies, |(previous_factor, _)| copies.min(previous_factor.into()))
    }

    /// Until when a slot whose claim succeeds now may be missing data. If as many members failed as there are replicas,
    /// it may be missing acknowledged writes. Members that the claim has stopped waiting for (`skipped`) count as if
    /// they had failed just now: other nodes see them, so this node may be the one that was partitioned off while they
    /// continued.
    pub fn missing_data_window(
        &self,
        copies: usize,
        skipped: &BTreeSet<Incarnation>,
        now: Millis,
    ) -> MissingDataWindow {
        // Use the later of this node's observation and the reports of others.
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
    use crate::view::{Member, View};
    use orbweb_primitives::ids::NodeId;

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
            departures.record_replication_factor(before, after, raised_at);
        }
        departures.record_departure(Incarnation(1), &cluster, grace_end);
        let committed_missing_until =
            |now| departures.missing_data_window(3, &BTreeSet::new(), now).committed_missing_until;
        assert_eq!(
            committed_missing_until(raised_at),
            grace_end + REJOIN_WINDOW_MS,
            "one replica was enough until recently"
        );
        assert_eq!(committed_missing_until(grace_end), Millis(0));
        assert_eq!(
            departures.missing_data_window(1, &BTreeSet::new(), grace_end).committed_missing_until,
            grace_end + REJOIN_WINDOW_MS
        );
    }
}
