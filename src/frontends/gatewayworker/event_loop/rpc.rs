//! Sends envelopes to other nodes, and matches the responses to their requests.
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::envelope::{Envelope, NodeTransport};
use crate::resume::{ResumeRequest, ResumeResponse};
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::pending_calls::{PeerCaller, PendingCalls};

/// The maximum number of pending requests. A node asks each live node for its vote on each dead one, so this suffices
/// if half of 256 nodes die at once.
const PENDING_MAX: usize = 16_384;

/// The sender of envelopes, with its pending requests.
#[derive(Clone)]
pub(super) struct NodeRpc {
    pub(super) transport: Arc<dyn NodeTransport>,
    pending: Rc<PendingCalls<PeerCaller<bool>>>,
    pending_resumes: Rc<PendingCalls<PeerCaller<ResumeResponse>>>,
}

impl NodeRpc {
    pub(super) fn new(transport: Arc<dyn NodeTransport>) -> Self {
        Self {
            transport,
            pending: Rc::new(PendingCalls::with_random_ids(PENDING_MAX)),
            pending_resumes: Rc::new(PendingCalls::with_random_ids(PENDING_MAX)),
        }
    }

    /// Sends an envelope. Returns false if it can't be sent.
    pub(super) fn send(&self, to: Incarnation, envelope: Bytes) -> bool {
        self.transport.send(to, envelope)
    }

    /// Sends a request with a new ID, and waits for its response; `None` if it can't be sent. The future doesn't borrow
    /// the event loop.
    pub(super) fn request<E: FnOnce(u64) -> Envelope>(
        &self,
        to: Incarnation,
        envelope: E,
    ) -> impl Future<Output = Option<bool>> + use<E> {
        call(self.transport.clone(), self.pending.clone(), to, envelope)
    }

    /// The same for a request about lost clients.
    pub(super) fn request_resume(
        &self,
        to: Incarnation,
        request: ResumeRequest,
    ) -> impl Future<Output = Option<ResumeResponse>> + use<> {
        let envelope = |request_id| Envelope::ResumeRequest { request_id, request };
        call(self.transport.clone(), self.pending_resumes.clone(), to, envelope)
    }

    /// Completes a pending request, if the response comes from the node to which it was sent.
    pub(super) fn handle_response(&self, from: Incarnation, request_id: u64, accepted: bool) {
        self.pending.callers().complete_from(from, request_id, accepted);
    }

    pub(super) fn handle_resume_response(
        &self,
        from: Incarnation,
        request_id: u64,
        response: ResumeResponse,
    ) {
        self.pending_resumes.callers().complete_from(from, request_id, response);
    }
}

async fn call<T>(
    transport: Arc<dyn NodeTransport>,
    pending: Rc<PendingCalls<PeerCaller<T>>>,
    to: Incarnation,
    envelope: impl FnOnce(u64) -> Envelope,
) -> Option<T> {
    let (caller, response) = PeerCaller::new(to);
    let call = pending.register(caller)?;
    match transport.send(to, envelope(call.id()).encode()) {
        true => response.await.ok(),
        false => None,
    }
}
