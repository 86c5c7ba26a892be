//! The last operation on values that this node has refused, for each slot and requester. A requester is here the node that
//! sent the operation, for any frontend, even for a Redis client. It may send an operation more than once, and reports
//! to its client after the first refusal that nothing was executed. So no later duplicate may be executed, even if this
//! node has lost the slot and won it again.
use std::collections::BTreeMap;

use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::time::{BUSY_TIMEOUT_MS, Millis};
use orbweb_values::table::REPLY_TTL_MS;

/// The sequence number and the error of the last refused operation, by slot and requester (the sending node).
type LastRefused = BTreeMap<(Slot, Incarnation), (u64, ErrorCode)>;

/// A deduplication cache: the refused operations of the current period and of the previous one. A period is longer than
/// a duplicate can be in transit and parked.
#[derive(Debug, Default)]
pub(crate) struct RefusedOperations {
    recent: LastRefused,
    previous: LastRefused,
    period_start: Millis,
}

impl RefusedOperations {
    pub(crate) fn record(&mut self, slot: Slot, id: OperationId, code: ErrorCode) {
        self.recent.insert((slot, id.requester), (id.number, code));
    }

    /// The error for an operation that must not be executed. An operation before the last refused one may have been
    /// executed on another node.
    pub(super) fn get(&self, slot: Slot, id: OperationId) -> Option<ErrorCode> {
        let key = (slot, id.requester);
        let (last, code) = *self.recent.get(&key).or_else(|| self.previous.get(&key))?;
        let code = if id.number == last { code } else { ErrorCode::Internal };
        (id.number <= last && !is_disabled(Rule::RefusedStaysRefused)).then_some(code)
    }

    pub(crate) fn expire(&mut self, now: Millis) {
        if now.since(self.period_start) >= REPLY_TTL_MS + BUSY_TIMEOUT_MS {
            (self.previous, self.period_start) = (std::mem::take(&mut self.recent), now);
        }
    }
}
