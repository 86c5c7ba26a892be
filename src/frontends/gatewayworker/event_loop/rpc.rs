//! Sends envelopes to other nodes, and matches the boolean responses to their requests.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::envelope::{Envelope, NodeTransport};
use orbweb_protocol::ids::Incarnation;

/// The sender of envelopes, with its pending requests.
pub(super) struct NodeRpc {
    transport: Arc<dyn NodeTransport>,
    /// The requests that wait for a response, by request ID.
    pending: BTreeMap<u64, (Incarnation, oneshot::Sender<bool>)>,
}

impl NodeRpc {
    pub(super) fn new(transport: Arc<dyn NodeTransport>) -> Self {
        Self { transport, pending: BTreeMap::new() }
    }

    /// Sends an envelope. Returns false if it can't be sent.
    pub(super) fn send(&self, to: Incarnation, envelope: Bytes) -> bool {
        self.transport.send(to, envelope)
    }

    /// Sends a request with a new ID, and returns the receiver for its response. The receiver is closed if the request
    /// can't be sent.
    pub(super) fn request(
        &mut self,
        to: Incarnation,
        envelope: impl FnOnce(u64) -> Envelope,
    ) -> oneshot::Receiver<bool> {
        let (request_id, (response_tx, response)) = (rand::random(), oneshot::channel());
        // Removes the requests that have timed out.
        self.pending.retain(|_, (_, response_tx)| !response_tx.is_closed());
        if self.send(to, envelope(request_id).encode()) {
            self.pending.insert(request_id, (to, response_tx));
        }
        response
    }

    /// Completes a pending request, if the response comes from the node to which it was sent.
    pub(super) fn handle_response(&mut self, from: Incarnation, request_id: u64, accepted: bool) {
        if self.pending.get(&request_id).is_some_and(|(to, _)| *to == from)
            && let Some((_, response_tx)) = self.pending.remove(&request_id)
        {
            // An error means that the requester has timed out.
            let _timed_out = response_tx.send(accepted);
        }
    }
}
