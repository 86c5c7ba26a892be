//! The requests of a client that wait for answers of the cores. The shard lets further commands wait when there are too
//! many.
use super::effects::OutboundRequest;
use super::{CommandRefusal, Effects};
use crate::config::ClientLimits;
use crate::protocol::codes::ErrorCode;

/// Counts them.
#[derive(Debug, Default)]
pub(in crate::gateway) struct PendingRequests(usize);

impl PendingRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.0 == 0
    }

    /// Whether there is room for one more.
    pub(in crate::gateway) fn has_capacity(&self, bounds: &ClientLimits) -> bool {
        self.0 < bounds.requests()
    }

    /// Whether there is room for many more.
    pub(in crate::gateway) fn is_at_most_half_full(&self, bounds: &ClientLimits) -> bool {
        2 * self.0 <= bounds.requests()
    }

    /// Asks the cores for something that they will answer.
    pub(super) fn send(
        &mut self,
        outbound: OutboundRequest,
        bounds: &ClientLimits,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        // The shard lets commands wait before. This is for those that ask for more than one thing.
        if self.0 >= 2 * bounds.requests() {
            return Err(too_many_requests());
        }
        self.0 += 1;
        effects.requests.push(outbound);
        Ok(())
    }

    /// Notes that an answer has come.
    pub(super) fn finish_one(&mut self) {
        self.0 -= 1;
    }
}

/// The refusal of a command that would have to wait with too many others.
pub(super) fn too_many_requests() -> CommandRefusal {
    let reason = "too many requests of this client wait for answers";
    CommandRefusal::new(ErrorCode::TooManyRequests, reason)
}
