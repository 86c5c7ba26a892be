//! Cleanup after an owner has lost a slot. Requesters that wait for its changes are redirected to the new owner.
use super::node_state::{Shared, UncommittedChange};
use super::owned::OwnerState;
use super::waiters::DeferredResponse;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Change, Outcome, PeerFrame};
use orbweb_replication::LostSlot;

/// Redirects the requesters that wait for changes of the lost slot to its new owner. If the replication log has
/// only a publication's idempotency key, the publication is delivered right away: the new owner may know the key,
/// and assume that it was delivered.
pub(super) fn redirect_waiters(
    lost: LostSlot<Shared>,
    redirects: &mut Vec<(Incarnation, PeerFrame)>,
) {
    let LostSlot { slot, new_owner: owner, app: OwnerState { subscribers, .. }, uncommitted } =
        lost;
    for UncommittedChange { change, waiters, .. } in uncommitted {
        if let (Change::IdempotencyKey { channel, .. }, Some(message)) =
            (&*change, waiters.transient)
        {
            for requester in subscribers.iter().flat_map(|it| it.requesters(channel)) {
                let (channel, message) = (channel.clone(), message.clone());
                redirects.push((*requester, PeerFrame::Ephemeral { slot, channel, message }));
            }
        }
        for DeferredResponse { to, number, .. } in waiters.responses {
            redirects.push((to, PeerFrame::NotOwner { number, owner }));
        }
        for OperationId { requester, number } in waiters.operations {
            let outcome = Outcome::NotOwner(owner);
            redirects.push((requester, PeerFrame::Result { slot, number, outcome }));
        }
        for query in waiters.queries {
            if let PeerFrame::Query { number, .. } = query.frame {
                redirects.push((query.from, PeerFrame::NotOwner { number, owner }));
            }
        }
    }
}
