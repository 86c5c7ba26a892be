//! Sends a frame to one node: over its link, or else through a relay.
use super::Mesh;
use super::frames::EncodedFrame;
use super::registry::LinkRoutes;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::Lane;

/// The outcome of sending a frame to one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendOutcome {
    /// Queued on the link to the node.
    Queued,
    /// Queued on the link to a relay.
    Relayed,
    /// Dropped and counted: the backlog is full.
    Full,
    /// Dropped and counted: no link and no relay.
    Unreachable,
}

impl Mesh {
    pub(super) fn send_one(
        &self,
        routes: &LinkRoutes,
        to: Incarnation,
        lane: Lane,
        encoded: &EncodedFrame,
    ) -> SendOutcome {
        let (pushed, outcome) = if let Some(link) = routes.link(to) {
            (link.push(lane, encoded.direct()), SendOutcome::Queued)
        } else if let Some(via) = routes.relay(to) {
            (via.push_relay(lane, encoded.relay(to, self.incarnation())), SendOutcome::Relayed)
        } else {
            self.counters.unreachable.add(1);
            return SendOutcome::Unreachable;
        };
        match pushed {
            Ok(()) => outcome,
            Err(_) => {
                self.counters.dropped.add(1);
                SendOutcome::Full
            }
        }
    }
}
