//! Sends a frame to nodes: over their links, or else through relays.
use smallvec::{SmallVec, smallvec};

use super::Mesh;
use super::backlog::BacklogFull;
use super::frames::{EncodedFrame, FrameError};
use super::registry::LinkRoutes;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame};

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
    /// A frame for one linked node is encoded into the link's queue. Any other is encoded once, and shared.
    pub(super) fn send(
        &self,
        to: &[Incarnation],
        lane: Lane,
        frame: &PeerFrame,
    ) -> Result<SmallVec<[SendOutcome; 4]>, FrameError> {
        let routes = self.registry.routes();
        if let [node] = to
            && let Some(link) = routes.link(*node)
        {
            return Ok(smallvec![self.count_drop(link.encode(lane, frame)?, SendOutcome::Queued)]);
        }
        let encoded = EncodedFrame::new(frame)?;
        Ok(to.iter().map(|&node| self.send_one(&routes, node, lane, &encoded)).collect())
    }

    fn send_one(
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
        self.count_drop(pushed, outcome)
    }

    fn count_drop(&self, pushed: Result<(), BacklogFull>, outcome: SendOutcome) -> SendOutcome {
        match pushed {
            Ok(()) => outcome,
            Err(_) => {
                self.counters.dropped.add(1);
                SendOutcome::Full
            }
        }
    }
}
