//! Letters to other nodes. Some ask for a yes or no, which comes as a letter, too.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::gatewayworker::NodeTransport;
use crate::gatewayworker::envelope::Envelope;
use crate::protocol::ids::Incarnation;

/// See the module.
pub(super) struct NodeRpc {
    transport: Arc<dyn NodeTransport>,
    /// Nodes that haven't answered yet, by the letter's number.
    pending: BTreeMap<u64, (Incarnation, oneshot::Sender<bool>)>,
}

impl NodeRpc {
    pub(super) fn new(transport: Arc<dyn NodeTransport>) -> Self {
        Self { transport, pending: BTreeMap::new() }
    }

    /// Sends a letter. False if it can't leave.
    pub(super) fn send(&self, to: Incarnation, envelope: Bytes) -> bool {
        self.transport.send(to, envelope)
    }

    /// Sends a letter with a number, and returns the answer to come; none if the letter can't leave.
    pub(super) fn request(
        &mut self,
        to: Incarnation,
        envelope: impl FnOnce(u64) -> Envelope,
    ) -> oneshot::Receiver<bool> {
        let (request_id, (response_tx, response)) = (rand::random(), oneshot::channel());
        // The others that wait no more are late.
        self.pending.retain(|_, (_, response_tx)| !response_tx.is_closed());
        if self.send(to, envelope(request_id).encode()) {
            self.pending.insert(request_id, (to, response_tx));
        }
        response
    }

    /// Hands over the answer of a node, if it was asked.
    pub(super) fn handle_response(&mut self, from: Incarnation, request_id: u64, accepted: bool) {
        if self.pending.get(&request_id).is_some_and(|(to, _)| *to == from)
            && let Some((_, response_tx)) = self.pending.remove(&request_id)
        {
            // An error means that nobody waits any more.
            let _timed_out = response_tx.send(accepted);
        }
    }
}
