//! The output of the state machines: the frames to send, collected in order while an event is handled.
use orbweb_protocol::backend::EventBatch;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_protocol::value::{ScriptJob, ValueKey};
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

/// A step of one of this node's claims.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClaimEvent {
    /// The number of the claim on this node.
    pub claim: u64,
    /// How far the claim has come.
    pub step: ClaimStep,
    /// How many slots the step concerns.
    pub slots: usize,
}

/// The kinds of [`ClaimEvent`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClaimStep {
    /// All live nodes are asked to promise the slots.
    Started,
    /// The given node has promised a higher epoch for the slots.
    RejectedBy(Incarnation),
    /// The slots are won.
    Won {
        /// The time since the claim started.
        elapsed_ms: u64,
        /// Whether every node has responded.
        is_complete: bool,
    },
}

impl Output {
    /// Sends a frame to one node.
    pub fn send(&mut self, to: Incarnation, lane: Lane, frame: PeerFrame) {
        self.frames.push(OutgoingFrame { to: [to].into_iter().collect(), lane, frame });
    }

    pub(crate) fn log_claim(&mut self, claim: u64, step: ClaimStep, slots: usize) {
        self.claim_events.push(ClaimEvent { claim, step, slots });
    }

    /// Sends a frame to several nodes. Does nothing if there are none.
    pub fn send_all(&mut self, to: &[Incarnation], lane: Lane, frame: PeerFrame) {
        if !to.is_empty() {
            self.frames.push(OutgoingFrame { to: to.iter().copied().collect(), lane, frame });
        }
    }
}
