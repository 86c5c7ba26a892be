//! The notice period before a node drains. It lets load balancers route clients and API calls to other nodes first.
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::Node;
use orbweb_api::DrainStage;
use orbweb_gateway::socket::Listener;
use orbweb_membership::{MemberState, Membership, Snapshot};

impl<L: Listener> Node<L> {
    /// Reports on `/readyz` that this node is leaving, keeps serving for `notice_period`, and then drains. All of this
    /// takes at most `time_limit`. Fails if the drain fails.
    pub async fn leave(self, notice_period: Duration, time_limit: Duration) -> anyhow::Result<()> {
        let started_at = Instant::now();
        self.context.drain_state().advance_to(DrainStage::Announced);
        self.ports.announce_leaving();
        if let Some(membership) = &self.membership {
            // Without another node, clients and calls can't go elsewhere.
            let _timed_out = timeout(notice_period, wait_until_no_active_peers(membership)).await;
        }
        self.drain(time_limit.saturating_sub(started_at.elapsed())).await
    }

    /// Whether there is another node to take over clients and slots.
    pub(super) fn has_active_peers(&self) -> bool {
        self.membership
            .as_ref()
            .is_some_and(|membership| has_active_peers(&membership.snapshots().borrow()))
    }
}

/// Waits until every other node is gone or is also leaving.
async fn wait_until_no_active_peers(membership: &Membership) {
    // An error means that membership has stopped, and then no peer is visible either.
    let mut snapshots = membership.snapshots();
    let _stopped = snapshots.wait_for(|snapshot| !has_active_peers(snapshot)).await;
}

fn has_active_peers(snapshot: &Snapshot) -> bool {
    let mut others = snapshot.members.iter().filter(|member| member.id != snapshot.me);
    others.any(|member| member.metadata.state != MemberState::Leaving)
}
