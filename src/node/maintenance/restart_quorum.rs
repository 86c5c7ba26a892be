//! Decides whether a node that restarts with data sees enough nodes to proceed without the rest of its cluster. The
//! rule is the same as for a running node: a side of a partition that is too small refuses to serve, and a restart must
//! not make it serve stale data.
use std::collections::BTreeSet;
use std::sync::Mutex;

use orbweb_config::{Config, DegradedMode, Partition};
use orbweb_protocol::ids::NodeName;
use orbweb_runtime::tasks::lock;

/// The settings that define the quorum for a restart.
#[derive(Clone, Copy, Debug)]
pub struct RestartQuorum {
    replication_factor: usize,
    degraded: DegradedMode,
    partition: Partition,
}

impl RestartQuorum {
    /// Takes the settings from a node's configuration.
    pub fn from_config(config: &Config) -> Self {
        let Config { copies, degraded, partition, .. } = config;
        Self {
            replication_factor: usize::from(*copies),
            degraded: *degraded,
            partition: *partition,
        }
    }

    /// Returns the configured replication factor.
    pub fn replication_factor(self) -> usize {
        self.replication_factor
    }

    /// Whether the `seen` nodes, including this one, may proceed, given the previous `members`.
    pub fn is_met(self, seen: &BTreeSet<&NodeName>, members: &BTreeSet<&NodeName>) -> bool {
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

/// Passes the stable membership from the task that computes it to the disk, and back after a restart.
#[derive(Debug, Default)]
pub struct StableMembership {
    current: Mutex<BTreeSet<NodeName>>,
    restored: Mutex<Option<BTreeSet<NodeName>>>,
}

impl StableMembership {
    /// Sets the current stable membership.
    pub fn update<'a>(&self, names: impl Iterator<Item = &'a NodeName> + Clone) {
        let mut current = lock(&self.current);
        if !current.iter().eq(names.clone()) {
            *current = names.cloned().collect();
        }
    }

    /// Returns the current names, sorted.
    pub fn names(&self) -> Vec<NodeName> {
        lock(&self.current).iter().cloned().collect()
    }

    /// Restores the stable membership from before the outage of all nodes.
    pub fn restore(&self, names: BTreeSet<NodeName>) {
        *lock(&self.restored) = Some(names);
    }

    /// Takes the restored membership. Only the first call returns it.
    pub fn take_restored(&self) -> Option<BTreeSet<NodeName>> {
        lock(&self.restored).take()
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
