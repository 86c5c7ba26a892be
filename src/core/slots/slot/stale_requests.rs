//! Parked requests that are older than the interest that their requester reported with its promise. Another owner may
//! have served them long ago. A stale subscribe would restore a client that has left, and a stale unsubscribe would
//! remove the clients that have joined since.
use std::collections::BTreeSet;

use super::owned::OwnedSlot;
use super::parked::{OwnerRequest, Parked};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{PeerFrame, Query};
use orbweb_users::subscribers::Subscribers;

impl OwnedSlot<'_> {
    /// Drops the stale requests of a slot that was just won. `reported` are the requesters that have promised.
    pub(super) fn drop_stale_requests(
        &self,
        reported: &BTreeSet<Incarnation>,
        parked: &mut Parked,
    ) {
        if is_disabled(Rule::LatestInterest) {
            return;
        }

        // A request that has arrived after the claim started may be newer than a response.
        let is_older =
            |request: &OwnerRequest| request.precedes_claim && reported.contains(&request.from);
        parked.drop_if(self.id, |request| {
            is_older(request) && contradicts(request, self.state.subscribers.as_deref())
        });
    }
}

/// Whether a request would change the interest that its requester has reported.
fn contradicts(request: &OwnerRequest, subscribers: Option<&Subscribers>) -> bool {
    let (channel, client) = match &request.frame {
        PeerFrame::Unsubscribe { .. } | PeerFrame::Interest { .. } => return true,
        PeerFrame::Query { channel, query: Query::Subscribe { info, .. }, .. } => {
            (channel, info.as_ref().map(|info| info.client))
        }
        PeerFrame::Query { channel, query: Query::Resume(_), .. } => (channel, None),
        _ => return false,
    };
    // A requester that still waits for the response has reported the client as present.
    !subscribers.is_some_and(|subscribers| subscribers.contains(request.from, channel, client))
}
