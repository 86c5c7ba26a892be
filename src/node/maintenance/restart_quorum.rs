//! Decides whether a node that restarts with data sees enough nodes to proceed without the rest of its cluster. The
//! rule is the same as for a running node: a side of a partition that is too small refuses to serve, and a restart must
//! not make it serve stale data.
use std::collections::BTreeSet;

use orbweb_config::{Config, DegradedMode, Partition};
use orbweb_protocol::ids::NodeName;

/// The settings that define the quorum for a restart.
#[derive(Clone, Copy, Debug)]
pub struct RestartQuorum {
    replication_factor: usize,
    degraded: DegradedMode,
    partition: Partition,
    /// Whether the live nodes have a majority of the membership, if any of them remembers one.
    has_majority: Option<bool>,
}

impl RestartQuorum {
    /// Takes the settings from a node's configuration.
    pub fn from_config(config: &Config) -> Self {
        let Config { copies, degraded, partition, .. } = config;
        Self {
            replication_factor: usize::from(*copies),
            degraded: *degraded,
            partition: *partition,
            has_majority: None,
        }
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
        let majority_ok = twice_present > members.len() || self.partition == Partition::Serve;
        let degraded_ok = match self.degraded {
            DegradedMode::Half => twice_present >= members.len(),
            DegradedMode::Refuse => false,
            DegradedMode::Accept => true,
        };
        all_present || (majority_ok && (seen.len() >= self.replication_factor || degraded_ok))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the `seen` nodes form a quorum of the `members`. Each letter is a node.
    fn has_quorum(config: &Config, seen: &str, members: &str) -> bool {
        let names = |letters: &str| -> BTreeSet<NodeName> {
            letters.chars().map(|name| name.to_string().parse().expect("a name")).collect()
        };
        let (seen, members) = (names(seen), names(members));
        RestartQuorum::from_config(config).is_met(&seen.iter().collect(), &members.iter().collect())
    }

    #[test]
    fn a_side_that_would_refuse_while_running_does_not_start_serving() {
        let serve = Config { copies: 2, ..Config::default() };
        assert!(!has_quorum(&serve, "a", "abc"), "the other two keep serving");
        assert!(has_quorum(&serve, "ab", "abcde"), "two nodes are enough for all replicas");
        assert!(has_quorum(&serve, "a", "ab") && has_quorum(&serve, "a", "a"));
        assert!(has_quorum(&serve, "ax", "abc"), "new nodes store replicas too");
        let majority = Config { partition: Partition::Majority, ..serve.clone() };
        assert!(!has_quorum(&majority, "ab", "abcde") && has_quorum(&majority, "abc", "abcde"));
        assert!(!has_quorum(&majority, "a", "ab") && has_quorum(&majority, "a", "a"));
        let refuse = Config { degraded: DegradedMode::Refuse, ..serve.clone() };
        assert!(!has_quorum(&refuse, "a", "ab") && has_quorum(&refuse, "ab", "abc"));
        assert!(has_quorum(&refuse, "a", "a"), "it was alone before");
        let accept = Config { degraded: DegradedMode::Accept, ..serve };
        assert!(has_quorum(&accept, "a", "abc"));
    }
}
