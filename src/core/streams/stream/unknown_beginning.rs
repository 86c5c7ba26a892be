//! The epoch that stands for the beginning of a continuation, until a replica returns with the real one.
use orbweb_protocol::ids::{Position, StreamEpoch};
use orbweb_protocol::peer::EpochStart;

/// The unknown beginning is the first epoch of a continuation. It has this index, which no change has.
pub(super) const UNKNOWN_INDEX: u64 = u64::MAX - 1;

/// Whether an epoch stands for the unknown beginning of a continuation.
pub(super) fn is_unknown(epoch: StreamEpoch) -> bool {
    epoch.index == UNKNOWN_INDEX
}

/// Whether this index of an epoch history has the epoch in which a continuation has started.
pub(super) fn is_continued(epoch_history: &[EpochStart], index: usize) -> bool {
    index == 1 && is_unknown(epoch_history[0].epoch)
}

/// Whether a gap marks a lost beginning, and a client at this position has already received it.
pub(super) fn has_noticed_loss(gap: Position, position: Position) -> bool {
    is_unknown(gap.epoch) && position.epoch >= StreamEpoch { index: gap.offset, ..gap.epoch }
}
