//! Detects whether the cluster has nodes of an older version, which don't support replica sets. A recently seen node
//! counts, too: it may only be restarting or unreachable, and it couldn't parse the frames of the newer version.
use std::collections::BTreeMap;

use super::snapshot::Snapshot;
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::time::Millis;

/// How long an older node counts after it was last seen, unless a node with its name returns with a newer version.
const RETENTION_MS: u64 = 30_000;

/// Tracks when each node of an older version was last seen.
#[derive(Debug, Default)]
pub(super) struct OlderNodes {
    last_seen: BTreeMap<NodeName, Millis>,
}

impl OlderNodes {
    /// Returns whether the cluster has, or recently had, a node of an older version.
    pub(super) fn observe(&mut self, snapshot: &Snapshot, now: Millis) -> bool {
        for member in &snapshot.members {
            match member.is_older_version() {
                true => self.last_seen.insert(member.id.name.clone(), now),
                false => self.last_seen.remove(&member.id.name),
            };
        }
        self.last_seen.retain(|_, seen| now.since(*seen) < RETENTION_MS);
        !self.last_seen.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fixtures::{live_member, snapshot_of};

    fn snapshot_with_versions(versions: &[u32]) -> Snapshot {
        let member = |(name, version): (&str, &u32)| {
            let mut member = live_member(name, u128::from(name.as_bytes()[0]));
            member.metadata.protocol = *version;
            Arc::new(member)
        };
        snapshot_of(["a", "b"].into_iter().zip(versions).map(member).collect())
    }

    #[test]
    fn an_older_node_counts_until_it_is_upgraded_or_has_been_gone_for_a_while() {
        let mut older = OlderNodes::default();
        assert!(older.observe(&snapshot_with_versions(&[5, 4]), Millis(0)));
        assert!(older.observe(&snapshot_with_versions(&[5]), Millis(1)), "it is restarting");
        assert!(!older.observe(&snapshot_with_versions(&[5, 5]), Millis(2)));

        assert!(older.observe(&snapshot_with_versions(&[5, 4]), Millis(10)));
        assert!(older.observe(&snapshot_with_versions(&[5]), Millis(9 + RETENTION_MS)));
        assert!(!older.observe(&snapshot_with_versions(&[5]), Millis(10 + RETENTION_MS)));
    }
}
