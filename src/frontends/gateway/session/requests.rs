//! Limits a client's in-flight requests to the state machines. At the limit, the shard defers further commands.
use super::effects::OutboundRequest;
use super::{CommandRefusal, Effects};
use orbweb_config::ClientLimits;
use orbweb_protocol::codes::ErrorCode;

/// The number of requests that are waiting for a reply.
#[derive(Debug, Default)]
pub(crate) struct PendingRequests(usize);

impl PendingRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.0 == 0
    }

    /// Whether one more request is within the limit.
    pub(crate) fn has_capacity(&self, limits: &ClientLimits) -> bool {
        self.0 < limits.requests()
    }

    /// Whether at most half of the limit is in use.
    pub(crate) fn is_at_most_half_full(&self, limits: &ClientLimits) -> bool {
        2 * self.0 <= limits.requests()
    }

    /// Queues a request that expects a reply from the state machines.
    pub(super) fn send(
        &mut self,
        outbound: OutboundRequest,
        limits: &ClientLimits,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        // The shard defers commands at the regular limit. This hard limit is for commands that make several requests.
        if self.0 >= 2 * limits.requests() {
            return Err(too_many_requests());
        }
        self.0 += 1;
        effects.requests.push(outbound);
        Ok(())
    }

    /// Records that a reply has arrived.
    pub(super) fn finish_one(&mut self) {
        self.0 -= 1;
    }
}

/// The refusal for a client with too many pending requests.
pub(super) fn too_many_requests() -> CommandRefusal {
    let reason = "this client has too many pending requests";
    CommandRefusal::new(ErrorCode::TooManyRequests, reason)
}
