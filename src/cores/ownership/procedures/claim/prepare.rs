//! The question of a claim. Every node gets the same one.
use crate::ownership::cluster::state::ClusterState;
use crate::ownership::slot::output::Output;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::{Lane, PeerFrame, RangeTerm};

/// See the module.
#[derive(Debug)]
pub(super) struct PrepareRequest {
    number: u64,
    /// The slots that every node is asked to promise, with their terms.
    slots: Vec<RangeTerm>,
    /// The live nodes when the claim began. An answer that sees the same ones doesn't name them.
    pub(super) live: Vec<Incarnation>,
    live_hash: u64,
}

impl PrepareRequest {
    pub(super) fn new(number: u64, slots: Vec<RangeTerm>, cluster: &ClusterState) -> Self {
        let live = cluster.live.iter().copied().collect();
        Self { number, slots, live, live_hash: cluster.live_hash() }
    }

    /// `attempt` counts how often the node was asked before.
    pub(super) fn send(&self, node: Incarnation, attempt: u32, out: &mut Output) {
        let live = Some(self.live_hash);
        let (claim, slots) = (self.number, self.slots.clone());
        out.send(
            node,
            Lane::Control,
            PeerFrame::Prepare { claim, attempt, slots, live_hash: live },
        );
    }
}
