//! Tracks the lowest protocol version of any member. A member that was seen recently counts, too: it may only be
//! restarting or unreachable, and it couldn't decode the frames of a newer version.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::liveness::MemberObservation;
use super::snapshot::LiveMember;
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::link::upgrade_advice;
use orbweb_protocol::time::Millis;

/// How long a member counts after it was last seen, unless its name returns with another version. It must not be shorter
/// than in the previous release, whose nodes follow the rules of an older member for as long.
pub const RETENTION_MS: u64 = 35_000;

/// The lowest protocol version in the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LowestVersion {
    /// The newest version that `member` supports.
    pub version: u16,
    /// A member with this version. It may be down.
    pub member: NodeName,
    /// Whether this node supports the version. If not, it must neither join nor serve: the nodes that work with that
    /// member follow rules that this node doesn't have.
    pub is_supported: bool,
}

impl LowestVersion {
    /// Explains an unsupported version to the operator.
    pub fn problem(&self) -> Option<String> {
        let Self { version, member, is_supported } = self;
        let advice = upgrade_advice(*version);
        (!is_supported)
            .then(|| format!("{member} supports only protocol version {version}: {advice}"))
    }
}

#[derive(Debug)]
struct Sighting {
    /// The latest gossip generation of the name.
    generation: u64,
    version: u16,
    at: Millis,
}

/// The last known version of each node name.
#[derive(Debug)]
pub(super) struct VersionTracker {
    /// The oldest version that this node supports.
    oldest_supported: u16,
    sightings: BTreeMap<NodeName, Sighting>,
}

impl VersionTracker {
    pub(super) fn new(oldest_supported: u16) -> Self {
        Self { oldest_supported, sightings: BTreeMap::new() }
    }

    /// Whether this node can decode the frames of a member.
    pub(super) fn supports(&self, member: &LiveMember) -> bool {
        member.metadata.protocol_version() >= self.oldest_supported
    }

    /// Records all nodes that gossip knows, also the dead ones. So a node that has just started learns of a member that
    /// has just stopped. Gossip doesn't say when, so that member counts from now.
    pub(super) fn record_gossiped(&mut self, nodes: &[MemberObservation], now: Millis) {
        let known: BTreeSet<_> = nodes.iter().map(|node| &node.member.id.name).collect();
        self.sightings.retain(|name, it| known.contains(name) || now.since(it.at) < RETENTION_MS);
        for MemberObservation { generation, member } in nodes {
            if self.sightings.get(&member.id.name).is_none_or(|it| it.generation < *generation) {
                let version = member.metadata.protocol_version();
                let sighting = Sighting { generation: *generation, version, at: now };
                self.sightings.insert(member.id.name.clone(), sighting);
            }
        }
    }

    /// Returns the lowest version. It is never above that of a live member. `members` includes this node.
    pub(super) fn observe(&mut self, members: &[Arc<LiveMember>], now: Millis) -> LowestVersion {
        for member in members {
            let version = member.metadata.protocol_version();
            if let Some(sighting) = self.sightings.get_mut(&member.id.name) {
                (sighting.version, sighting.at) = (version, now);
            } else {
                self.sightings
                    .insert(member.id.name.clone(), Sighting { generation: 0, version, at: now });
            }
        }
        let recent = self.sightings.iter().filter(|(_, it)| now.since(it.at) < RETENTION_MS);
        let (name, &Sighting { version, .. }) =
            recent.min_by_key(|(_, it)| it.version).expect("this node is a member");
        LowestVersion {
            version,
            member: name.clone(),
            is_supported: version >= self.oldest_supported,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::live_member;

    fn member(name: &str, version: u32) -> Arc<LiveMember> {
        let mut member = live_member(name, 1);
        member.metadata.protocol = version;
        Arc::new(member)
    }

    /// The lowest version for node `a` of version 6, if `b` is live with version `b`.
    fn lowest(tracker: &mut VersionTracker, b: Option<u32>, now_ms: u64) -> u16 {
        let members: Vec<_> =
            [member("a", 6)].into_iter().chain(b.map(|it| member("b", it))).collect();
        tracker.observe(&members, Millis(now_ms)).version
    }

    fn gossiped(generation: u64, version: u32) -> MemberObservation {
        MemberObservation { generation, member: member("b", version) }
    }

    #[test]
    fn the_version_rises_with_the_last_upgrade_and_falls_with_a_rollback() {
        let tracker = &mut VersionTracker::new(5);
        assert_eq!(lowest(tracker, Some(5), 0), 5);
        assert_eq!(lowest(tracker, None, 1), 5, "it is restarting");
        assert_eq!(lowest(tracker, Some(7), 2), 6);
        assert_eq!(lowest(tracker, Some(5), 3), 5);
    }

    #[test]
    fn a_member_counts_until_it_has_been_gone_for_a_while() {
        let tracker = &mut VersionTracker::new(5);
        assert_eq!(lowest(tracker, Some(5), 10), 5);
        assert_eq!(lowest(tracker, None, 9 + RETENTION_MS), 5);
        assert_eq!(lowest(tracker, None, 10 + RETENTION_MS), 6);
    }

    #[test]
    fn a_dead_member_that_only_gossip_knows_counts_once() {
        let tracker = &mut VersionTracker::new(5);
        for (now_ms, expected) in [(0, 5), (RETENTION_MS, 6), (2 * RETENTION_MS, 6)] {
            tracker.record_gossiped(&[gossiped(1, 5)], Millis(now_ms));
            assert_eq!(lowest(tracker, None, now_ms), expected, "after {now_ms} ms");
        }
        tracker.record_gossiped(&[], Millis(2 * RETENTION_MS));
        assert_eq!(tracker.sightings.len(), 1, "gossip has forgotten it");
    }

    #[test]
    fn an_earlier_incarnation_of_an_upgraded_member_does_not_count() {
        for nodes in [[gossiped(1, 5), gossiped(2, 6)], [gossiped(2, 6), gossiped(1, 5)]] {
            let tracker = &mut VersionTracker::new(5);
            tracker.record_gossiped(&nodes, Millis(0));
            assert_eq!(lowest(tracker, None, 0), 6);
        }
    }

    #[test]
    fn only_an_unsupported_version_is_a_problem() {
        let problem = |version| {
            let members = [member("a", 6), member("b", version)];
            VersionTracker::new(5).observe(&members, Millis(0)).problem()
        };
        assert_eq!(problem(5), None);
        let expected = "b supports only protocol version 4: \
                        upgrade all nodes to release 0.4, and then one release at a time to 0.7";
        assert_eq!(problem(4).as_deref(), Some(expected));
    }
}
