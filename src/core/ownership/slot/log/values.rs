//! An uncommitted change of values, and the responses that are deferred until its commit.
use std::sync::Arc;

use crate::data::slot_data::SlotData;
use crate::slot::output::Output;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, Outcome, PeerFrame, Response, ValuesSnapshot};
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::ValueKey;

/// A response for a requester.
#[derive(Clone, Debug)]
pub(crate) struct DeferredResponse {
    pub(crate) to: Incarnation,
    /// The requester's number for its query.
    pub(crate) number: u64,
    pub(crate) response: Response,
}

impl DeferredResponse {
    pub(crate) fn send(self, out: &mut Output) {
        let Self { to, number, response } = self;
        out.send(to, Lane::Data, PeerFrame::Response { number, response });
    }
}

/// An uncommitted change of values, and the responses that wait for it.
#[derive(Clone, Debug)]
pub(crate) struct UncommittedValues {
    change: Arc<ValuesSnapshot>,
    index: u64,
    /// The expired keys that the change removes, if the node is notified of them.
    expired: Box<[ValueKey]>,
    pub(crate) responses: Vec<DeferredResponse>,
}

impl UncommittedValues {
    pub(crate) fn new(change: Arc<ValuesSnapshot>, index: u64, expired: Vec<ValueKey>) -> Self {
        Self { change, index, expired: expired.into(), responses: Vec::new() }
    }

    /// Marks the change as committed in the data.
    pub(crate) fn commit(&self, data: &mut SlotData) {
        if let Some(table) = data.values.existing_mut() {
            table.commit(Stamp { epoch: self.change.epoch, index: self.index });
        }
    }

    /// Sends the deferred responses, and returns the outcome of the change's operation.
    pub(crate) fn release(self, out: &mut Output) -> Outcome {
        self.responses.into_iter().for_each(|response| response.send(out));
        out.expired_keys.extend(self.expired);
        let reply = self.change.replies.first().and_then(|first| first.reply.clone());
        reply.map_or(Outcome::Failed(ErrorCode::Internal), Outcome::Values)
    }
}
