//! Finds the slots whose replicas have all failed at once. Their new owners start them empty, and can't know that they
//! had data. It reads no clock and makes no decisions.
use std::collections::BTreeSet;
use std::sync::Arc;

use orbweb_members::state::ClusterState;
use orbweb_membership::Snapshot;
use orbweb_membership::absent::Absence;
use orbweb_protocol::ids::{Incarnation, NodeId, Slot};
use orbweb_protocol::time::Millis;
use orbweb_runtime::faults::{Fault, Faults};

/// The log target of this file's events. `log.level` filters by it.
const LOG_TARGET: &str = "orbweb::node::shortage";
/// Nodes that fail within this time after the first one count as failing at once.
const WINDOW_MS: u64 = 2_000;

/// Compares successive cluster states.
#[derive(Debug, Default)]
pub(super) struct LostReplicas {
    last: Arc<ClusterState>,
    /// The state before the first of the recent failures, and since when this node serves without those nodes.
    before_failure: Option<(Arc<ClusterState>, Millis)>,
    /// The nodes of the last loss, while it is a fault.
    lost: Vec<NodeId>,
}

impl LostReplicas {
    /// Reports what is due. Call this several times a second.
    pub(super) fn observe(
        &mut self,
        cluster: &Arc<ClusterState>,
        snapshot: &Snapshot,
        faults: &Faults,
        now: Millis,
    ) {
        if let Some((slots, nodes)) = self.next(cluster, now) {
            tracing::warn!(target: LOG_TARGET, slots, nodes, "slots.all_replicas_lost");
            faults.set(Fault::ReplicasLost, format_args!("{slots} slots were only on {nodes}"));
        }

        // The node is back with its data, or an operator has accepted its loss.
        let is_settled = |node: &NodeId| {
            cluster.is_live(node.incarnation)
                || snapshot.absent.get(&node.name).is_some_and(|it| it.kind == Absence::Gone)
        };
        if !self.lost.is_empty() && self.lost.iter().all(is_settled) {
            self.lost.clear();
            faults.clear(Fault::ReplicasLost);
        }
    }

    /// The number of slots that have lost all replicas, and the names of the failed nodes.
    fn next(&mut self, cluster: &Arc<ClusterState>, now: Millis) -> Option<(usize, String)> {
        let last = std::mem::replace(&mut self.last, cluster.clone());
        if !Arc::ptr_eq(&last, cluster) && !failed(&last, cluster).is_empty() {
            self.before_failure.get_or_insert((last, now));
        }

        // A node that doesn't serve starts no slot empty, and may be the one that is cut off.
        if !cluster.serving.is_allowed() {
            self.before_failure.as_mut()?.1 = now;
        }
        let (before, _) = self.before_failure.take_if(|(_, at)| now.since(*at) >= WINDOW_MS)?;

        let failed = failed(&before, cluster);
        let is_lost =
            |slot: &Slot| before.designated_replicas(*slot).all(|it| failed.contains(&it));
        let slots = (0..before.placement.slots()).map(Slot).filter(is_lost).count();
        if slots == 0 {
            return None;
        }

        let members = before.view.members().iter().map(|member| &member.id);
        self.lost = members.filter(|id| failed.contains(&id.incarnation)).cloned().collect();
        let names: Vec<_> = self.lost.iter().map(|id| id.name.as_str()).collect();
        Some((slots, names.join(", ")))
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
    use orbweb_members::placement::Placement;
    use orbweb_members::serving::Serving;
    use orbweb_members::view::View;
    use orbweb_membership::fixtures::live_member;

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
                serving: if *size > 1 { Serving::Full } else { Serving::No },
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
    fn a_node_that_is_cut_off_reports_only_the_nodes_that_do_not_return() {
        assert!(logged(&[1, 4], 2_500).is_empty());
        assert_eq!(logged(&[1, 2], 2_500), ["n2, n3"]);
    }

    #[test]
    fn only_replicas_that_fail_together_are_reported() {
        assert_eq!(logged(&[3, 2], 500), ["n2, n3"]);
        assert!(logged(&[3, 2], 3_000).is_empty());
    }
}
