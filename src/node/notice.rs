//! The notice that a node gives before it leaves, so that balancers send clients and calls elsewhere first.
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::Node;
use crate::api::DepartureStage;
use crate::data_dir::DataDirError;
use crate::gateway::socket::Listener;
use crate::membership::{MemberState, Membership, Snapshot};

impl<L: Listener> Node<L> {
    /// Says on `/readyz` that this node leaves, goes on as before for the time `notice`, and then drains. All of
    /// this takes at most `within`. Fails as draining does.
    pub async fn leave(self, notice: Duration, within: Duration) -> Result<(), DataDirError> {
        let began = Instant::now();
        self.facts.departure().reach(DepartureStage::Announced);
        self.ports.announce_leaving();
        if let Some(membership) = &self.membership {
            // Without another node, clients and calls can't go elsewhere.
            let _over = timeout(notice, others_gone(membership)).await;
        }
        self.drain(within.saturating_sub(began.elapsed())).await
    }

    /// Whether there is another node to take over clients and slots.
    pub(super) fn has_others(&self) -> bool {
        self.membership
            .as_ref()
            .is_some_and(|membership| has_others(&membership.snapshots().borrow()))
    }
}

/// Waits until every other node is gone, or leaves, too.
async fn others_gone(membership: &Membership) {
    // An error means that membership has ended, and then nobody is seen either.
    let mut snapshots = membership.snapshots();
    let _ended = snapshots.wait_for(|snapshot| !has_others(snapshot)).await;
}

fn has_others(snapshot: &Snapshot) -> bool {
    let mut others = snapshot.members.iter().filter(|member| member.id != snapshot.me);
    others.any(|member| member.facts.state != MemberState::Leaving)
}
