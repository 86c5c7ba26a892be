//! Requests that waited for a claim and are older than the interest that their gateway told with its promise. Another
//! owner may have served them long ago: a subscription would bring a client back that has left, and the end of one would
//! remove the clients that came since.
use std::collections::BTreeSet;

use super::Claim;
use crate::mutant::{Rule, without};
use crate::ownership::slot::audience::Audience;
use crate::ownership::slot::parked::OwnerRequest;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::{PeerFrame, Query};

/// Which requests are older than the answers to a claim.
pub(super) struct Outdated {
    /// The gateways that have promised.
    promised: BTreeSet<Incarnation>,
    /// How many requests had come when the claim began. Later ones may be newer than an answer.
    received: u64,
}

impl Outdated {
    pub(super) fn by(claim: &Claim) -> Self {
        let promised = claim.asked.iter().filter(|(_, asked)| asked.promised);
        Self { promised: promised.map(|(node, _)| *node).collect(), received: claim.received }
    }

    /// Whether a request has nothing to say any more. `audience` has what the gateways told with their promises.
    pub(super) fn covers(&self, request: &OwnerRequest, audience: Option<&Audience>) -> bool {
        if without(Rule::LatestInterest) {
            return false;
        }
        if request.order > self.received || !self.promised.contains(&request.from) {
            return false;
        }
        let (channel, client) = match &request.frame {
            PeerFrame::Unsubscribe { .. } | PeerFrame::Interest { .. } => return true,
            PeerFrame::Ask { channel, query: Query::Subscribe { info, .. }, .. } => {
                (channel, info.as_ref().map(|info| info.client))
            }
            PeerFrame::Ask { channel, query: Query::Resume(_), .. } => (channel, None),
            _ => return false,
        };
        // A gateway that still waits for the answer has told the client as present.
        !audience.is_some_and(|audience| audience.has(request.from, channel, client))
    }
}
