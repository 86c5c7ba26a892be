//! Learners: a joining node follows the owners before it is a member, and gets snapshots of all slots that it will own
//! or follow. Its claim then transfers only the latest changes. This is the side of the joining node. It becomes `up`
//! when every owner has confirmed that it has caught up. A member that returns from standby is a learner, too.
use std::collections::BTreeSet;

use crate::slot::node_state::NodeState;
use crate::slot::output::Output;
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::time::Millis;

/// Joining nodes bootstrap a new cluster if, for this long, the view is empty and they see the same nodes.
const BOOTSTRAP_MS: u64 = 500;

/// The progress of this node while it joins.
#[derive(Debug, Default)]
pub(crate) struct Learner {
    /// The live nodes while the view is empty, and since when they have been unchanged.
    bootstrap: Option<(Vec<Incarnation>, Millis)>,
    caught_up_with: BTreeSet<Incarnation>,
    /// The nodes that were leaving when this one bootstrapped, until one of them has responded to a claim. They may have
    /// the only replicas of the cluster's values.
    pub(super) last_members: Vec<NodeId>,
    /// Whether `Output::caught_up` was already set.
    is_reported: bool,
}

impl Learner {
    /// Records that this node has all the snapshots that it needs from an owner.
    pub(crate) fn record_caught_up(
        &mut self,
        owner: Incarnation,
        node: &NodeState,
        out: &mut Output,
    ) {
        self.caught_up_with.insert(owner);
        self.check_caught_up(node, out);
    }

    /// Reports, once, that this joining node has caught up with every member of the view.
    pub(crate) fn check_caught_up(&mut self, node: &NodeState, out: &mut Output) {
        let NodeState { me, cluster, .. } = node;
        if cluster.view.contains(*me) && !cluster.is_joining(*me) {
            // It must catch up again before it returns from standby.
            self.caught_up_with.clear();
        }
        let is_new = cluster.is_joining(*me) && !cluster.view.contains(*me);
        if is_new && !cluster.view.is_empty() && !self.is_catching_up(node) && !self.is_reported {
            self.is_reported = true;
            out.caught_up = true;
        }
    }

    /// Whether this node is a learner, and some member hasn't confirmed that it has caught up.
    pub(crate) fn is_catching_up(&self, node: &NodeState) -> bool {
        let NodeState { me, cluster, .. } = node;
        let mut members = cluster.view.members().iter().map(|member| member.id.incarnation);
        cluster.is_joining(*me) && members.any(|it| it != *me && !self.caught_up_with.contains(&it))
    }

    /// If all live nodes are joining, there is nothing to replicate: they bootstrap a new cluster.
    pub(crate) fn check_bootstrap(&mut self, node: &NodeState, now: Millis, out: &mut Output) {
        let NodeState { me, cluster, .. } = node;
        let has_peers = cluster.live.len() > 1;
        if !cluster.is_joining(*me) || !has_peers || !cluster.view.is_empty() || self.is_reported {
            self.bootstrap = None;
            return;
        }
        match &self.bootstrap {
            Some((live, since)) if live.iter().eq(cluster.live.iter()) => {
                if now.since(*since) >= BOOTSTRAP_MS {
                    let members = cluster
                        .names
                        .iter()
                        .filter(|(node, _)| cluster.is_live(**node) && !cluster.is_joining(**node));
                    self.last_members = members
                        .map(|(&incarnation, name)| NodeId { name: name.clone(), incarnation })
                        .collect();
                    self.is_reported = true;
                    out.caught_up = true;
                }
            }
            _ => self.bootstrap = Some((cluster.live.iter().copied().collect(), now)),
        }
    }
}
