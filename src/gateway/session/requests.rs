//! The requests of a client that wait for answers of the cores. The shard lets further commands wait when there are too
//! many.
use super::effects::Asked;
use super::{CommandRefusal, Effects};
use crate::config::Bounds;
use crate::protocol::codes::ErrorCode;

/// Counts them.
#[derive(Debug, Default)]
pub(in crate::gateway) struct OpenRequests(usize);

impl OpenRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.0 == 0
    }

    /// Whether there is room for one more.
    pub(in crate::gateway) fn has_room(&self, bounds: &Bounds) -> bool {
        self.0 < bounds.requests()
    }

    /// Whether there is room for many more.
    pub(in crate::gateway) fn has_much_room(&self, bounds: &Bounds) -> bool {
        2 * self.0 <= bounds.requests()
    }

    /// Asks the cores for something that they will answer.
    pub(super) fn ask(
        &mut self,
        asked: Asked,
        bounds: &Bounds,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        // The shard lets commands wait before. This is for those that ask for more than one thing.
        if self.0 >= 2 * bounds.requests() {
            return Err(too_many());
        }
        self.0 += 1;
        effects.asks.push(asked);
        Ok(())
    }

    /// Notes that an answer has come.
    pub(super) fn note_answer(&mut self) {
        self.0 -= 1;
    }
}

/// The refusal of a command that would have to wait with too many others.
pub(super) fn too_many() -> CommandRefusal {
    let why = "too many requests of this client wait for answers";
    CommandRefusal::because(ErrorCode::TooManyRequests, why)
}
