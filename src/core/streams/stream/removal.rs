//! Removal of a stream's publications through the server API. The stream keeps its last position, so its subscribers
//! can continue.
use super::Stream;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Position;

impl Stream {
    /// The last position of each epoch of the branch, and the last merged position of each fork epoch.
    pub fn last_positions_by_epoch(&self) -> Vec<Position> {
        let last_offset =
            if is_disabled(Rule::RemovalCoversLog) { self.committed } else { self.last_offset };
        let epochs =
            self.epoch_history.iter().enumerate().filter(|(_, start)| start.first <= last_offset);
        let branch = epochs.map(|(index, start)| {
            let offset = self.epoch_end(index).min(last_offset);
            Position { epoch: start.epoch, offset }
        });
        branch.chain(self.forks.merged_positions()).collect()
    }

    /// Drops the oldest publications while the predicate holds for their positions. With `keep_uncommitted`,
    /// uncommitted publications stay, because their senders are waiting.
    pub fn drop_while(&mut self, keep_uncommitted: bool, should_drop: impl Fn(Position) -> bool) {
        let last = if keep_uncommitted { self.committed } else { self.last_offset };
        let is_dropped = |position: Position| position.offset <= last && should_drop(position);
        while self.entries.front().is_some_and(|entry| is_dropped(entry.publication.position())) {
            self.drop_oldest();
        }
    }
}
