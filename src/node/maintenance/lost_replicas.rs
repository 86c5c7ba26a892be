//! Finds the slots whose replicas have all failed at once. Their new owners start them empty, and can't know that they
//! had data. It reads no clock and makes no decisions.
use std::collections::BTreeSet;
use std::sync::Arc;

use orbweb_ownership::state::ClusterState;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::time::Millis;

/// The log target of this file's events. `log.level` filters by it.
const LOG_TARGET: &str = "orbweb::node::shortage";
/// Nodes that fail within this time after the first one count as failing at once.
const WINDOW_MS: u64 = 2_000;

/// Compares successive cluster states.
#[derive(Debug, Default)]
pub(super) struct LostReplicas {
    last: Arc<ClusterState>,
    /// The state before the first of the recent failures, and the time of that failure.
    before_failure: Option<(Arc<ClusterState>, Millis)>,
}

impl LostReplicas {
    /// Logs what is due. Call this several times a second.
    pub(super) fn observe(&mut self, cluster: &Arc<ClusterState>, now: Millis) {
        if let Some((slots, nodes)) = self.next(cluster, now) {
            tracing::warn!(target: LOG_TARGET, slots, nodes, "slots.all_replicas_lost");
        }
    }

    /// The number of slots that have lost all replicas, and the names of the failed nodes.
    fn next(&mut self, cluster: &Arc<ClusterState>, now: Millis) -> Option<(usize, String)> {
        let last = std::mem::replace(&mut self.last, cluster.clone());
        if !Arc::ptr_eq(&last, cluster) && !failed(&last, cluster).is_empty() {
            self.before_failure.get_or_insert((last, now));
        }
        let (before, _) = self.before_failure.take_if(|(_, at)| now.since(*at) >= WINDOW_MS)?;
        let failed = failed(&before, cluster);
        let is_lost =
            |slot: &Slot| before.designated_replicas(*slot).all(|it| failed.contains(&it));
        let slots = (0..before.placement.slots()).map(Slot).filter(is_lost).count();
        let members = before.view.members().iter().map(|member| &member.id);
        let names =
            members.filter(|id| failed.contains(&id.incarnation)).map(|id| id.name.as_str());
        (slots > 0).then(|| (slots, names.collect::<Vec<_>>().join(", ")))
    }
}

/// The members of a view that are no longer live. A node that drains leaves the view first.
fn failed(before: &ClusterState, after: &ClusterState) -> BTreeSet<Incarnation> {
    let members = before.view.members().iter().map(|member| member.id.incarnation);
    members.filter(|node| !after.is_live(*node)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_membership::fixtures::live_member;
    use orbweb_ownership::placement::Placement;
    use orbweb_ownership::view::View;

    /// What is logged if a cluster of four shrinks to these sizes, one after the other.
    fn logged(sizes: &[u128], interval_ms: u64) -> Vec<String> {
        let (mut lost, mut now, mut logged) = (LostReplicas::default(), Millis(0), Vec::new());
        for size in [4].iter().chain(sizes).chain(&[*sizes.last().unwrap(); 4]) {
            let view =
                View::new((0..*size).map(|n| live_member(&format!("n{n}"), n).to_view_member()));
            let cluster = Arc::new(ClusterState {
                placement: Arc::new(Placement::compute(&view, 256)),
                live: view.active().collect(),
                view,
                copies: 2,
                ..ClusterState::default()
            });
            for _ in 0..interval_ms / 100 {
                now = now + 100;
                logged.extend(lost.next(&cluster, now).map(|(_, names)| names));
            }
        }
        logged
    }

    #[test]
    fn only_replicas_that_fail_together_are_reported() {
        assert_eq!(logged(&[3, 2], 500), ["n2, n3"]);
        assert!(logged(&[3, 2], 3_000).is_empty());
    }
}
