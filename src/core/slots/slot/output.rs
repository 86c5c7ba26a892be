//! The output of the state machines: the frames to send, collected in order while an event is handled.
use orbweb_protocol::backend::EventBatch;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_protocol::value::{ScriptJob, ValueKey};
pub use orbweb_replication::{ClaimEvent, ClaimStep};
use orbweb_users::subscribers::RequesterNodes;

/// A frame to send. This node itself may be one of the receivers.
#[derive(Debug)]
pub struct OutgoingFrame {
    /// Never empty.
    pub to: RequesterNodes,
    /// Frames keep their order only within a lane.
    pub lane: Lane,
    /// All receivers get the same frame, so it is encoded once.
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
    /// Scripts that the node must run.
    pub scripts: Vec<ScriptJob>,
    /// Keys whose expiry is committed.
    pub expired_keys: Vec<ValueKey>,
    /// The progress of this node's claims, for the diagnostic log.
    pub claim_events: Vec<ClaimEvent>,
}

impl Output {
    /// Sends a frame to one node.
    pub fn send(&mut self, to: Incarnation, lane: Lane, frame: PeerFrame) {
        self.frames.push(OutgoingFrame { to: RequesterNodes::from_slice(&[to]), lane, frame });
    }

    /// Sends a frame to several nodes. Does nothing if there are none.
    pub fn send_all(&mut self, to: &[Incarnation], lane: Lane, frame: PeerFrame) {
        if !to.is_empty() {
            self.frames.push(OutgoingFrame { to: RequesterNodes::from_slice(to), lane, frame });
        }
    }
}
