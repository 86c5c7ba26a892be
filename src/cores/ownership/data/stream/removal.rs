//! The part of a stream that the server API can remove. The stream's last position stays, so that its subscribers
//! can go on.
use super::Stream;
use crate::mutant::{Rule, without};
use crate::protocol::ids::Position;

impl Stream {
    /// For each epoch of the line, its last position. For each epoch of a side, the last position that was taken in
    /// from there.
    pub fn last_positions_by_epoch(&self) -> Vec<Position> {
        let last_offset =
            if without(Rule::RemovalCoversLog) { self.committed } else { self.last_offset };
        let epochs =
            self.lineage.iter().enumerate().filter(|(_, start)| start.first <= last_offset);
        let branch = epochs.map(|(index, start)| {
            let offset = self.epoch_end(index).min(last_offset);
            Position { epoch: start.epoch, offset }
        });
        branch.chain(self.forks.merged_positions()).collect()
    }

    /// Drops the oldest publications for as long as `should_drop` says so of their names. `keep_uncommitted`: what isn't
    /// committed stays, because somebody waits for it.
    pub fn drop_while(&mut self, keep_uncommitted: bool, should_drop: impl Fn(Position) -> bool) {
        let last = if keep_uncommitted { self.committed } else { self.last_offset };
        let is_dropped = |position: Position| position.offset <= last && should_drop(position);
        while self.entries.front().is_some_and(|entry| is_dropped(entry.publication.position())) {
            self.drop_oldest();
        }
    }
}
