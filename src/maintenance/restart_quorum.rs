//! Whether a node that starts with data sees enough others to go on without the rest of its cluster. It judges as it
//! would if it had never stopped: a part that is too small refuses while it runs, and must not begin to serve with old
//! data because it was started again.
use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::config::{Config, DegradedMode, Partition};
use crate::protocol::ids::NodeName;
use crate::tasks::lock;

/// The settings by which it judges.
#[derive(Clone, Copy, Debug)]
pub struct RestartQuorum {
    replication_factor: usize,
    degraded: DegradedMode,
    partition: Partition,
}

impl RestartQuorum {
    /// The settings of a node.
    pub fn from_config(config: &Config) -> Self {
        let Config { copies, degraded, partition, .. } = config;
        Self {
            replication_factor: usize::from(*copies),
            degraded: *degraded,
            partition: *partition,
        }
    }

    /// How many nodes are to hold everything.
    pub fn replication_factor(self) -> usize {
        self.replication_factor
    }

    /// Whether the nodes that are `seen`, this one included, may go on if there were these `members` before.
    pub fn is_met(self, seen: &BTreeSet<&NodeName>, members: &BTreeSet<&NodeName>) -> bool {
        let twice_present = 2 * members.intersection(seen).count();
        let all = twice_present == 2 * members.len();
        let majority_ok = twice_present > members.len() || self.partition == Partition::Serve;
        let degraded_ok = match self.degraded {
            DegradedMode::Half => twice_present >= members.len(),
            DegradedMode::Refuse => false,
            DegradedMode::Accept => true,
        };
        all || (majority_ok && (seen.len() >= self.replication_factor || degraded_ok))
    }
}

/// Carries the stable membership from the task that knows it to the disk that keeps it, and back at the next start.
#[derive(Debug, Default)]
pub struct StableMembership {
    current: Mutex<BTreeSet<NodeName>>,
    restored: Mutex<Option<BTreeSet<NodeName>>>,
}

impl StableMembership {
    /// Notes what it is now.
    pub fn update<'a>(&self, names: impl Iterator<Item = &'a NodeName> + Clone) {
        let mut current = lock(&self.current);
        if !current.iter().eq(names.clone()) {
            *current = names.cloned().collect();
        }
    }

    /// The names that were last noted, in order.
    pub fn names(&self) -> Vec<NodeName> {
        lock(&self.current).iter().cloned().collect()
    }

    /// Brings back what it was before all nodes were down.
    pub fn restore(&self, names: BTreeSet<NodeName>) {
        *lock(&self.restored) = Some(names);
    }

    /// Takes what was brought back, once.
    pub fn take_restored(&self) -> Option<BTreeSet<NodeName>> {
        lock(&self.restored).take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether those that are seen are enough of the members. Each letter is a node.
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
        assert!(!has_quorum(&serve, "a", "abc"), "the other two go on");
        assert!(has_quorum(&serve, "ab", "abcde"), "there are enough for all copies");
        assert!(has_quorum(&serve, "a", "ab") && has_quorum(&serve, "a", "a"));
        assert!(has_quorum(&serve, "ax", "abc"), "new nodes hold copies, too");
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
