//! Decides whether this node may claim slots and acknowledge writes with its current view. Membership passes its
//! observations to the [`ServingGate`]. The gate reads no clock and changes only its own state.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::view::{Member, View};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::NodeName;
pub use orbweb_protocol::status::Serving;
use orbweb_protocol::time::Millis;

#[cfg(test)]
mod tests;

/// How long a node must have seen enough of the stable membership before it acknowledges with fewer replicas. A paused
/// process or a restarted peer is back sooner.
pub const DEGRADED_AFTER_MS: u64 = 3_000;
/// How long a view must stay unchanged to become the stable membership.
pub const STABLE_AFTER_MS: u64 = 10_000;

/// How a node behaves if its view has fewer nodes than the replication factor.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DegradedPolicy {
    /// It serves if it sees at least half of the stable membership. In an even partition, both sides serve, and their
    /// data is merged when the partition heals.
    #[default]
    Half,
    /// It doesn't serve. Only a standalone node still acknowledges with fewer replicas than configured.
    Refuse,
    /// It serves with any view. This is always available, and leaves the most data to merge afterwards.
    Accept,
}

/// The cluster as membership sees it at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Observation<'a> {
    /// The current replication factor.
    pub copies: u8,
    /// The nodes that take part in the placement.
    pub view: &'a View,
    /// The live nodes that are waiting to enter the view.
    pub joining: &'a [Member],
    /// Whether there is a seed other than this node.
    pub has_seeds: bool,
    /// Whether there is a working link to a peer.
    pub has_link: bool,
    /// Whether this node's own ticks are delayed. Its observation may then be stale.
    pub stalled: bool,
    /// Whether all slots that this node owns are fully replicated.
    pub fully_replicated: bool,
    /// With `partition = "majority"`, whether this node is on the majority side of a partition.
    pub has_majority: Option<bool>,
    /// The names of the nodes that have announced their departure.
    pub leaving: &'a [NodeName],
}

impl<'a> Observation<'a> {
    /// The names of the nodes that are in the view or joining.
    fn present(self) -> impl Iterator<Item = &'a NodeName> {
        names_of(self.view).chain(self.joining.iter().map(|member| &member.id.name))
    }
}

/// Decides whether this node may serve, and tracks the stable membership for that purpose.
#[derive(Clone, Debug)]
pub struct ServingGate {
    degraded: DegradedPolicy,
    /// Whether a peer was ever linked or seen. If so, this node is no longer standalone.
    had_peer: bool,
    had_link: bool,
    had_view: bool,
    /// The hash of the last view, and since when the view has been unchanged.
    unchanged: Option<(u64, Millis)>,
    /// The stable membership. It stores names, so that a restarted node counts as the same node.
    stable: BTreeSet<NodeName>,
    /// Nodes outside the stable membership that were in the view or joining, and when they were last seen. They may
    /// serve with other members, so they count against a minority from the start.
    newcomers: BTreeMap<NodeName, Millis>,
    /// The members of the last view that had enough nodes, except those that have announced their departure.
    last_full: BTreeSet<NodeName>,
    /// Since when the view has had too few nodes, but enough of the stable membership.
    enough_since: Option<Millis>,
    /// Whether the last view had too few of the members.
    lacks_members: bool,
}

impl ServingGate {
    /// Creates the gate for a node that has observed nothing yet.
    pub fn new(degraded: DegradedPolicy) -> Self {
        Self {
            degraded,
            had_peer: false,
            had_link: false,
            had_view: false,
            unchanged: None,
            stable: BTreeSet::new(),
            newcomers: BTreeMap::new(),
            last_full: BTreeSet::new(),
            enough_since: None,
            lacks_members: false,
        }
    }

    /// Sets the stable membership: the one from before the whole cluster went down, or an operator's choice.
    pub fn restore(&mut self, stable: BTreeSet<NodeName>) {
        self.had_link = !stable.is_empty();
        self.had_peer = stable.len() > 1;
        self.stable = stable;
        self.newcomers.clear();
        self.last_full.clear();
    }

    /// Removes a member that won't return.
    pub fn forget(&mut self, name: &NodeName) {
        self.stable.remove(name);
        self.newcomers.remove(name);
        self.last_full.remove(name);
    }

    /// Processes an observation, and returns whether this node may serve. Call this whenever the observation changes,
    /// and about every 100 ms to drive the timers.
    pub fn observe(&mut self, now: Millis, observation: Observation<'_>) -> Serving {
        if self.stable.is_empty() && self.is_first_membership(observation) {
            self.stable = names_of(observation.view).cloned().collect();
        }
        self.had_view |= !observation.view.is_empty();
        self.had_link |= observation.has_link;
        self.had_peer |= observation.has_link || observation.view.len() > 1;
        for name in observation.leaving {
            self.forget(name);
        }
        self.track_newcomers(now, observation);
        if observation.stalled {
            // A stall restarts both timers.
            self.unchanged = None;
            self.enough_since = None;
            return Serving::No;
        }
        let serving = self.evaluate(now, observation);
        self.update_stable(now, observation, serving);
        serving
    }

    /// The names of the stable membership, in order.
    pub fn stable(&self) -> impl Iterator<Item = &NodeName> + Clone {
        self.stable.iter()
    }

    /// The nodes that count although they aren't in the stable membership yet, in order.
    pub fn newcomers(&self) -> impl Iterator<Item = &NodeName> + Clone {
        self.newcomers.keys()
    }

    /// Whether this node refuses to serve because it sees less than half of the members.
    pub fn lacks_members(&self) -> bool {
        self.lacks_members
    }

    /// Whether a node without a stable membership takes its view for the cluster: it has no seeds and so starts one, it
    /// sees enough nodes for all replicas, or a leaving node hands over to this view.
    fn is_first_membership(&self, observation: Observation<'_>) -> bool {
        let succeeds = !observation.leaving.is_empty() && !is_disabled(Rule::SucceedLeavingNode);
        !self.had_view && !observation.has_seeds
            || !observation.stalled
                && (observation.view.len() >= observation.copies.into() || succeeds)
    }

    fn track_newcomers(&mut self, now: Millis, observation: Observation<'_>) {
        // Without a stable membership, there is nothing to take half of.
        if self.stable.is_empty() || is_disabled(Rule::JoiningNodesCount) {
            return;
        }
        let is_new =
            |name: &&NodeName| !self.stable.contains(*name) && !observation.leaving.contains(name);
        self.newcomers.extend(observation.present().filter(is_new).map(|name| (name.clone(), now)));
    }

    fn evaluate(&mut self, now: Millis, observation: Observation<'_>) -> Serving {
        self.lacks_members = false;
        let waits_for_link = observation.has_seeds && !self.had_link;
        if waits_for_link || observation.view.is_empty() || observation.has_majority == Some(false)
        {
            self.enough_since = None;
            return Serving::No;
        }
        if observation.view.len() >= usize::from(observation.copies) {
            self.enough_since = None;
            return Serving::Full;
        }
        if !observation.has_seeds && !self.had_peer {
            return Serving::Standalone;
        }
        if !self.sees_enough(observation) {
            self.lacks_members = self.degraded == DegradedPolicy::Half;
            self.enough_since = None;
            return Serving::No;
        }
        let since = *self.enough_since.get_or_insert(now);
        if now.since(since) >= DEGRADED_AFTER_MS || self.sees_all(observation) {
            return Serving::Degraded;
        }
        Serving::No
    }

    /// Whether the view has enough of the stable membership for the [`DegradedPolicy`].
    fn sees_enough(&self, observation: Observation<'_>) -> bool {
        match self.degraded {
            DegradedPolicy::Refuse => false,
            DegradedPolicy::Accept => true,
            DegradedPolicy::Half => {
                let half =
                    !self.stable.is_empty() && self.contains_half_of_stable(observation.view);
                half && self.sees_half_with_newcomers(observation)
                    || self.sees_all(observation)
                    || observation.has_majority == Some(true)
            }
        }
    }

    /// Whether all missing nodes have announced their departure. If so, there is nothing to wait for.
    fn sees_all(&self, observation: Observation<'_>) -> bool {
        let known = self.stable.iter().chain(&self.last_full);
        let count = known.clone().count();
        count > 0
            && count_in(observation.view, known) == count
            && self.missing_newcomers(observation) == 0
    }

    fn sees_half_with_newcomers(&self, observation: Observation<'_>) -> bool {
        let all = self.stable.len() + self.newcomers.len();
        let missing = self.stable.len() - count_in(observation.view, self.stable.iter());
        2 * (missing + self.missing_newcomers(observation)) <= all
    }

    fn missing_newcomers(&self, observation: Observation<'_>) -> usize {
        self.newcomers
            .keys()
            .filter(|name| observation.present().all(|other| other != *name))
            .count()
    }

    fn contains_half_of_stable(&self, view: &View) -> bool {
        2 * count_in(view, self.stable.iter()) >= self.stable.len()
    }

    fn update_stable(&mut self, now: Millis, observation: Observation<'_>, serving: Serving) {
        let hash = observation.view.hash();
        let since = match self.unchanged {
            Some((same, since)) if same == hash => since,
            _ => now,
        };
        self.unchanged = Some((hash, since));
        let names = || {
            names_of(observation.view).filter(|name| !observation.leaving.contains(name)).cloned()
        };
        match serving {
            // The node is alone by configuration, so it is the whole cluster.
            Serving::Standalone => self.stable = names().collect(),
            Serving::Full => {
                self.last_full = names().collect();
                if observation.fully_replicated && now.since(since) >= STABLE_AFTER_MS {
                    if !self.contains_half_of_stable(observation.view) {
                        self.stable.extend(names());
                    } else {
                        self.stable = names().collect();
                    }
                    self.newcomers.retain(|name, last_seen| {
                        !self.stable.contains(name) && now.since(*last_seen) < STABLE_AFTER_MS
                    });
                }
            }
            // With fewer nodes than the replication factor, slots can't be fully replicated, so no view becomes stable.
            Serving::Degraded | Serving::No => {}
        }
    }
}

fn names_of(view: &View) -> impl Iterator<Item = &NodeName> {
    view.members().iter().map(|m| &m.id.name)
}

fn count_in<'a>(view: &View, names: impl Iterator<Item = &'a NodeName>) -> usize {
    let is_member = |name: &&NodeName| view.members().iter().any(|m| m.id.name == **name);
    names.filter(is_member).count()
}
