//! The output of the state machines: the frames to send, collected in order while an event is handled.
use crate::slot::subscribers::Gateways;
use orbweb_protocol::backend::EventBatch;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame};

/// A frame to send. This node itself may be one of the receivers.
#[derive(Debug)]
pub struct OutgoingFrame {
    /// The receivers.
    pub to: Gateways,
    /// The lane.
    pub lane: Lane,
    /// The frame.
    pub frame: PeerFrame,
}

/// The output of handling one event.
#[derive(Debug, Default)]
pub struct Output {
    /// The frames, in order.
    pub frames: Vec<OutgoingFrame>,
    /// Whether this node, which is joining, has replicas of all slots that it will own or follow.
    pub caught_up: bool,
    /// Webhook events for the backend.
    pub webhook_batches: Vec<EventBatch>,
}

impl Output {
    /// Sends a frame to one node.
    pub fn send(&mut self, to: Incarnation, lane: Lane, frame: PeerFrame) {
        self.frames.push(OutgoingFrame { to: [to].into_iter().collect(), lane, frame });
    }

    /// Sends a frame to several nodes. Does nothing if there are none.
    pub fn send_all(&mut self, to: &[Incarnation], lane: Lane, frame: PeerFrame) {
        if !to.is_empty() {
            self.frames.push(OutgoingFrame { to: to.iter().copied().collect(), lane, frame });
        }
    }
}
