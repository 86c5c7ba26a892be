//! Decides whether a node that restarts with data sees enough nodes to proceed without the rest of its cluster. The
//! rule is the same as for a running node: a side of a partition that is too small refuses to serve, and a restart must
//! not make it serve stale data.
use std::collections::BTreeSet;

use crate::cluster::serving::DegradedPolicy;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::disk::Members;
use orbweb_protocol::ids::NodeName;

/// Another node that has responded to the restarting one.
#[derive(Debug)]
pub struct RespondingPeer {
    /// Its current name.
    pub name: NodeName,
    /// Whether it has joined a cluster. Otherwise it is starting, too.
    pub is_running: bool,
    /// The cluster time that it reports. While it is starting, that is the time of its last write.
    pub cluster_time_ms: Option<u64>,
}

/// The next step of a node that starts with data.
#[derive(PartialEq, Eq, Debug)]
pub enum RecoveryStep {
    /// Wait for these nodes.
    Wait(Vec<NodeName>),
    /// Join the running cluster, whose cluster time has advanced by this many milliseconds since the data was written.
    Join(u64),
    /// All nodes were down, and the present ones restart the cluster. The newest data among them was written this many
    /// milliseconds after this node's.
    Bootstrap(u64),
}

/// Decides the next step for a node whose disk was last written at `cluster_time_ms`, with these `members`.
/// `may_wait` is true until the wait times out. After that, the node proceeds if `quorum` is met.
pub fn next_step(
    me: &NodeName,
    cluster_time_ms: u64,
    members: &Members,
    peers: &[RespondingPeer],
    may_wait: bool,
    quorum: RestartQuorum,
) -> RecoveryStep {
    let ms_ahead =
        |peer: &RespondingPeer| peer.cluster_time_ms.unwrap_or(0).saturating_sub(cluster_time_ms);
    if let Some(elapsed_ms) = peers.iter().filter(|peer| peer.is_running).map(ms_ahead).max() {
        return RecoveryStep::Join(elapsed_ms);
    }

    let seen: BTreeSet<&NodeName> = peers.iter().map(|peer| &peer.name).chain([me]).collect();
    let missing = |nodes: BTreeSet<&NodeName>| nodes.difference(&seen).copied().cloned().collect();
    let last_known: Vec<NodeName> = missing(members.last_known.iter().collect());
    if !is_disabled(Rule::WaitForOthers) {
        if may_wait && !last_known.is_empty() {
            return RecoveryStep::Wait(last_known);
        }
        if !quorum.is_met(&seen, &members.all()) {
            return RecoveryStep::Wait(missing(members.all()));
        }
    }

    RecoveryStep::Bootstrap(peers.iter().map(ms_ahead).max().unwrap_or(0))
}

/// The settings that define the quorum for a restart.
#[derive(Clone, Copy, Debug)]
pub struct RestartQuorum {
    replication_factor: usize,
    degraded: DegradedPolicy,
    needs_majority: bool,
    /// Whether the live nodes have a majority of the membership, if any of them remembers one.
    has_majority: Option<bool>,
}

impl RestartQuorum {
    /// `needs_majority` is whether the setting `partition` is `majority`.
    pub fn new(replication_factor: usize, degraded: DegradedPolicy, needs_majority: bool) -> Self {
        Self { replication_factor, degraded, needs_majority, has_majority: None }
    }

    /// Lets the membership decide, if the live nodes remember one. Disks of release 0.4 have only lists of names.
    #[must_use]
    pub fn with_majority(self, has_majority: Option<bool>) -> Self {
        Self { has_majority, ..self }
    }

    /// Returns the configured replication factor.
    pub fn replication_factor(self) -> usize {
        self.replication_factor
    }

    /// Whether the `seen` nodes, including this one, may proceed, given the previous `members`.
    pub fn is_met(self, seen: &BTreeSet<&NodeName>, members: &BTreeSet<&NodeName>) -> bool {
        if let Some(has_majority) = self.has_majority {
            return has_majority;
        }
        let twice_present = 2 * members.intersection(seen).count();
        let all_present = twice_present == 2 * members.len();
        let majority_ok = twice_present > members.len() || !self.needs_majority;
        let degraded_ok = match self.degraded {
            DegradedPolicy::Half => twice_present >= members.len(),
            DegradedPolicy::Refuse => false,
            DegradedPolicy::Accept => true,
        };
        all_present || (majority_ok && (seen.len() >= self.replication_factor || degraded_ok))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the `seen` nodes form a quorum of the `members`. Each letter is a node.
    fn has_quorum(quorum: &RestartQuorum, seen: &str, members: &str) -> bool {
        let names = |letters: &str| -> BTreeSet<NodeName> {
            letters.chars().map(|name| name.to_string().parse().expect("a name")).collect()
        };
        let (seen, members) = (names(seen), names(members));
        quorum.is_met(&seen.iter().collect(), &members.iter().collect())
    }

    #[test]
    fn a_side_that_would_refuse_while_running_does_not_start_serving() {
        let serve = RestartQuorum::new(2, DegradedPolicy::Half, false);
        assert!(!has_quorum(&serve, "a", "abc"), "the other two keep serving");
        assert!(has_quorum(&serve, "ab", "abcde"), "two nodes are enough for all replicas");
        assert!(has_quorum(&serve, "a", "ab") && has_quorum(&serve, "a", "a"));
        assert!(has_quorum(&serve, "ax", "abc"), "new nodes store replicas too");
        let majority = RestartQuorum { needs_majority: true, ..serve };
        assert!(!has_quorum(&majority, "ab", "abcde") && has_quorum(&majority, "abc", "abcde"));
        assert!(!has_quorum(&majority, "a", "ab") && has_quorum(&majority, "a", "a"));
        let refuse = RestartQuorum { degraded: DegradedPolicy::Refuse, ..serve };
        assert!(!has_quorum(&refuse, "a", "ab") && has_quorum(&refuse, "ab", "abc"));
        assert!(has_quorum(&refuse, "a", "a"), "it was alone before");
        let accept = RestartQuorum { degraded: DegradedPolicy::Accept, ..serve };
        assert!(has_quorum(&accept, "a", "abc"));
    }
}
