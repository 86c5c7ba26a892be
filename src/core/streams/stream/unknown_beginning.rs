//! The epoch that stands for the beginning of a continuation, until a replica returns with the real one.
use orbweb_protocol::ids::{Position, StreamEpoch};

/// The unknown beginning is the first epoch of a continuation. It has this index, which no change has.
pub(super) const UNKNOWN_INDEX: u64 = u64::MAX - 1;

/// Whether an epoch stands for the unknown beginning of a continuation.
pub(super) fn is_unknown(epoch: StreamEpoch) -> bool {
    epoch.index == UNKNOWN_INDEX
}

/// Whether a gap marks a lost beginning, and a client at this position has already received it.
pub(super) fn has_noticed_loss(gap: Position, position: Position) -> bool {
    is_unknown(gap.epoch) && position.epoch >= StreamEpoch { index: gap.offset, ..gap.epoch }
}
