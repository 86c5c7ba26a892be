//! Parked requests that are older than the interest that their requester reported with its promise. Another owner may
//! have served them long ago. A stale subscribe would restore a client that has left, and a stale unsubscribe would
//! remove the clients that have joined since.
use std::collections::BTreeSet;

use super::Claim;
use crate::mutant::{Rule, is_disabled};
use crate::slot::parked::OwnerRequest;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{PeerFrame, Query};
use orbweb_users::subscribers::Subscribers;

/// Decides which requests are older than the responses to a claim.
pub(super) struct StaleRequests {
    /// The requesters that have promised.
    promised: BTreeSet<Incarnation>,
    /// How many requests had arrived when the claim started. Later ones may be newer than a response.
    requests_received: u64,
}

impl StaleRequests {
    pub(super) fn new(claim: &Claim) -> Self {
        let promised = claim.acceptors.iter().filter(|(_, acceptor)| acceptor.promised);
        Self {
            promised: promised.map(|(node, _)| *node).collect(),
            requests_received: claim.requests_received,
        }
    }

    /// Whether a request is stale. `subscribers` has the interest that the requesters reported with their promises.
    pub(super) fn contains(
        &self,
        request: &OwnerRequest,
        subscribers: Option<&Subscribers>,
    ) -> bool {
        if is_disabled(Rule::LatestInterest) {
            return false;
        }
        if request.sequence > self.requests_received || !self.promised.contains(&request.from) {
            return false;
        }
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
}
