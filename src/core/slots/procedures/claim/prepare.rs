//! The `Prepare` request of a claim.
use crate::slot::output::Output;
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame, RangeTerm};

/// The request that every acceptor of a claim gets.
#[derive(Debug)]
pub(super) struct PrepareRequest {
    number: u64,
    /// The slots that every node is asked to promise, with their terms.
    slots: Vec<RangeTerm>,
    /// The live nodes when the claim started. An acceptor that sees the same nodes omits them from its response.
    pub(super) live: Vec<Incarnation>,
    live_hash: u64,
}

impl PrepareRequest {
    pub(super) fn new(number: u64, slots: Vec<RangeTerm>, cluster: &ClusterState) -> Self {
        let live = cluster.live.iter().copied().collect();
        Self { number, slots, live, live_hash: cluster.live_hash() }
    }

    /// `attempt` is the number of earlier requests to the node.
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
