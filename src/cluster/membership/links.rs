//! The links that this node gossips: the name hashes of the peers with a working link.
use std::collections::BTreeMap;

use super::metadata::LINKS_MAX;
use orbweb_members::view::NameHash;
use orbweb_protocol::ids::{NodeId, NodeName};
use orbweb_protocol::time::Millis;

/// How long a link must be down to be reported as broken. The failure detector drops a dead node sooner, so a crash
/// doesn't remove the surviving nodes from the view.
pub const BROKEN_AFTER_MS: u64 = 1_500;

/// Tracks which links work, and which worked until recently.
#[derive(Clone, Debug, Default)]
pub struct LinkReport {
    /// When the link was first seen down; `None` while it works.
    lost_at: BTreeMap<NodeName, Option<Millis>>,
}

impl LinkReport {
    /// Records which peers currently have a working link, and returns the sorted report.
    pub fn observe(&mut self, now: Millis, linked: &[NodeId]) -> Vec<NameHash> {
        for lost_at in self.lost_at.values_mut() {
            lost_at.get_or_insert(now);
        }
        for peer in linked.iter().take(LINKS_MAX) {
            self.lost_at.insert(peer.name.clone(), None);
        }
        self.lost_at.retain(|_, lost_at| lost_at.is_none_or(|at| now.since(at) < BROKEN_AFTER_MS));
        let mut report: Vec<NameHash> = self.lost_at.keys().map(NameHash::of).collect();
        report.sort_unstable();
        report.dedup();
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::ids::Incarnation;

    fn peer(name: &str) -> NodeId {
        NodeId { name: name.parse().unwrap(), incarnation: Incarnation(1) }
    }

    #[test]
    fn a_new_link_is_reported_immediately_and_a_broken_one_after_a_delay() {
        let mut report = LinkReport::default();
        let (a, b) = (peer("a"), peer("b"));
        let mut both = vec![NameHash::of(&a.name), NameHash::of(&b.name)];
        both.sort();
        assert_eq!(report.observe(Millis(0), &[b, a.clone()]), both);
        assert_eq!(report.observe(Millis(5_000), std::slice::from_ref(&a)), both);
        assert_eq!(
            report.observe(Millis(5_000 + BROKEN_AFTER_MS - 1), std::slice::from_ref(&a)),
            both
        );
        let remaining = report.observe(Millis(5_000 + BROKEN_AFTER_MS), std::slice::from_ref(&a));
        assert_eq!(remaining, [NameHash::of(&a.name)]);
    }

    #[test]
    fn a_link_that_recovers_in_time_is_never_reported_as_broken() {
        let mut report = LinkReport::default();
        report.observe(Millis(0), &[peer("a")]);
        report.observe(Millis(100), &[]);
        report.observe(Millis(1_500), &[peer("a")]);
        report.observe(Millis(1_700), &[]);
        assert_eq!(report.observe(Millis(3_100), &[]).len(), 1);
        assert_eq!(report.observe(Millis(3_200), &[]).len(), 0);
    }
}
