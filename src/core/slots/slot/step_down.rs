//! Cleanup after an owner has lost a slot. Requesters that wait for its changes are redirected to the new owner.
use super::log::{DeferredResponse, UncommittedChange};
use super::node_state::NodeState;
use super::owned::OwnerState;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Change, Outcome, PeerFrame};

impl OwnerState {
    /// Redirects the requesters that wait for changes of the lost slot to its new `owner`. If the replication log has
    /// only a publication's idempotency key, the publication is delivered right away: the new owner may know the key,
    /// and assume that it was delivered.
    pub(crate) fn redirect_waiters(self, slot: Slot, owner: Incarnation, node: &mut NodeState) {
        let Self { log: Some(log), subscribers, .. } = self else { return };
        node.counters.changes_fenced += log.uncommitted_len() as u64;
        for UncommittedChange { change, waiters, .. } in log.uncommitted {
            if let (Change::IdempotencyKey { channel, .. }, Some(message)) =
                (&*change, waiters.transient)
            {
                for requester in subscribers.iter().flat_map(|it| it.requesters(channel)) {
                    let (channel, message) = (channel.clone(), message.clone());
                    node.replies
                        .redirect(*requester, PeerFrame::Ephemeral { slot, channel, message });
                }
            }
            for DeferredResponse { to, number, .. } in waiters.responses {
                node.replies.redirect(to, PeerFrame::NotOwner { number, owner: Some(owner) });
            }
            for OperationId { requester, number } in waiters.operations {
                let outcome = Outcome::NotOwner(Some(owner));
                node.replies.redirect(requester, PeerFrame::Result { slot, number, outcome });
            }
            for query in waiters.queries {
                if let PeerFrame::Query { number, .. } = query.frame {
                    node.replies
                        .redirect(query.from, PeerFrame::NotOwner { number, owner: Some(owner) });
                }
            }
        }
    }
}
