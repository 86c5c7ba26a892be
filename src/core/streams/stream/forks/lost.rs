//! *Lost positions*: a client couldn't resume, and has continued at the end of this branch. Its position no longer says
//! what it has seen: that may be anything on any other branch that existed at the time.
//!
//! The owner records this as a *loss marker*. If a branch that diverged before a marker is merged later, its publications
//! are stored. But they are a gap for the clients of this branch, which could otherwise get them twice. These clients
//! then lose their positions again, so the merged branch gets its own marker.
//!
//! Only retained publications are recognised as repeats. So the same applies if two branches don't fit into the history
//! together.
use super::{BranchState, merge_max};
use crate::mutant::{Rule, is_disabled};
use crate::stream::{HISTORY_SIZE_MAX, Stream};
use orbweb_protocol::ids::{Epoch, Position, StreamEpoch};
use orbweb_protocol::peer::{EpochStart, ForkGap};
use orbweb_protocol::time::Millis;

/// A marker is stored as a gap that needs no notification. Its epoch has this index, which no change has.
const MARKER_INDEX: u64 = u64::MAX;

/// Whether the key of a gap is a loss marker.
pub fn is_loss_marker(key: Position) -> bool {
    key.epoch.index == MARKER_INDEX
}

impl Stream {
    /// Whether a position is from an earlier stream of this channel.
    pub fn began_after(&self, position: Position) -> bool {
        position.epoch < self.epoch_history[0].epoch
    }

    /// Whether a client at this position has seen only this branch, and is only behind.
    pub fn is_only_behind(&self, position: Position) -> bool {
        self.is_on_branch(position) && self.gaps().all(|gap_end| gap_end <= position.offset)
    }

    /// The marker that the owner with this epoch has added, if any. One marker covers all clients that it serves: a client
    /// of a branch that diverges later would know a later owner.
    pub fn loss_marker_of(&self, owner: Epoch) -> Option<Position> {
        let own = self.epoch_history.iter().find(|start| start.epoch.epoch == owner);
        let inherited = own.map_or(self.last_offset, |start| start.first - 1);
        self.markers().find(|marker| marker.epoch.epoch == owner && marker.offset >= inherited)
    }

    /// A marker for the end of the branch. `epoch` distinguishes it from those of other branches.
    pub fn new_loss_marker(&self, epoch: Epoch) -> ForkGap {
        let epoch = StreamEpoch { epoch, index: MARKER_INDEX };
        ForkGap { last: Position { epoch, offset: self.last_offset }, gap_offset: 0 }
    }

    /// Starts an epoch after a new marker. Otherwise the position from which its clients continue would also exist on
    /// replicas that lack the marker, and these would let the clients resume.
    pub fn start_empty_epoch(&mut self, epoch: StreamEpoch, now: Millis) {
        if is_disabled(Rule::EpochAfterLoss) {
            return;
        }

        if self.is_superseded_by(epoch) {
            self.restart(self.options, epoch, now);
        } else {
            self.add_epoch(EpochStart { epoch, first: self.last_offset + 1 });
        }
    }

    /// The last epoch that has started with a marker at this offset.
    pub(in crate::stream) fn empty_epoch_at(&self, offset: u64) -> Option<StreamEpoch> {
        let start_after = |marker: Position| {
            let mut starts = self.epoch_history.iter().filter(|start| start.first == offset + 1);
            starts.find(|start| start.epoch.epoch == marker.epoch.epoch)
        };
        let markers = self.markers().filter(|marker| marker.offset == offset);
        markers.filter_map(start_after).last().map(|start| start.epoch)
    }

    /// All gaps and markers.
    pub fn listed_gaps(&self) -> Vec<ForkGap> {
        self.forks.gaps.iter().map(|(&last, &gap_offset)| ForkGap { last, gap_offset }).collect()
    }

    /// Adds gaps and markers that refer to this branch.
    pub fn add_gaps(&mut self, gaps: &[ForkGap]) {
        merge_max(&mut self.forks.gaps, gaps.iter().map(|gap| (gap.last, gap.gap_offset)));
        self.enforce_gap_limit();
    }

    fn markers(&self) -> impl Iterator<Item = Position> {
        self.forks.gaps.keys().copied().filter(|key| is_loss_marker(*key))
    }

    /// Call this before appending the publications that have these ascending positions on other branches.
    pub fn skip_repeats(&mut self, positions: &[Position]) {
        let may_repeat = |position: &Position| {
            self.diverged_before_loss(*position) && !is_disabled(Rule::SkipReappendedRepeats)
                || self.overflows_since(*position, positions.len())
                    && !is_disabled(Rule::OverflowIsGap)
        };

        // A gap spares the clients that have passed its position. They haven't passed those of other branches, so each
        // epoch gets its own.
        let mut gaps = Vec::new();
        let mut offset = self.last_offset;
        for epoch in positions.chunk_by(|left, right| left.epoch == right.epoch) {
            if let Some(last) = epoch.iter().rposition(may_repeat) {
                gaps.push(ForkGap { last: epoch[last], gap_offset: offset + last as u64 + 1 });
            }
            offset += epoch.len() as u64;
        }
        let Some(&ForkGap { last, gap_offset }) = gaps.last() else { return };

        // The clients of a continuation have passed its beginning, but no fork says what they have seen there. So this gap
        // applies to every client before it.
        if positions.iter().any(|it| self.is_in_beginning(*it)) {
            gaps.push(ForkGap { gap_offset, ..self.new_loss_marker(last.epoch.epoch) });
        }

        // The publications may be repeats also for the clients of a branch that this one is merged into.
        if !is_disabled(Rule::PassOnRepeats) {
            gaps.push(self.new_loss_marker(last.epoch.epoch));
        }
        self.add_gaps(&gaps);
    }

    /// Whether a position's branch may have existed when a client of this branch lost its position.
    fn diverged_before_loss(&self, position: Position) -> bool {
        // The clients of a continuation have seen its beginning, which any branch that it doesn't know may have.
        let unknown = self.continued_position().and_then(|it| it.offset.checked_sub(1));
        self.markers().map(|marker| marker.offset).chain(unknown).max().is_some_and(|marker| {
            self.trace_back(position, |_, _| ()).is_none_or(|diverged_at| diverged_at <= marker)
        })
    }

    /// `position` is on another branch. Returns whether this branch, with `added` more publications, has evicted one from
    /// after the point where the two diverged.
    ///
    /// The publication at `position` may then be a repeat of an evicted one: its sender may have retried here, or an
    /// earlier merge may have appended it. Also, the other branch's clients can't resume, so this stream doesn't know
    /// which publications they have seen.
    fn overflows_since(&self, position: Position, added: usize) -> bool {
        let size = self.options.history_size.min(HISTORY_SIZE_MAX) as usize;
        if self.entries.len() + added <= size {
            return false;
        }

        let last_evicted = (self.last_offset + added as u64 - size as u64).min(self.last_offset);
        match self.trace_back(position, |_, _| ()) {
            Some(diverged_at) => last_evicted > diverged_at,
            // The fork was pruned for this very reason, or the publication has lost its predecessors with their owner.
            None => {
                self.forks.has_merged(position)
                    || self.position_at(last_evicted).epoch > position.epoch
            }
        }
    }

    /// Call this after a merge, for each of the two replicas. `end` was its last position. If it has a marker that the
    /// `other` one lacks, its clients may have seen the publications that the merged branch has beyond that end.
    pub(in crate::stream) fn skip_merged_repeats(
        &mut self,
        replica: &BranchState,
        end: Position,
        other: &BranchState,
    ) {
        let is_unknown = |key: &Position| is_loss_marker(*key) && !other.gaps.contains_key(key);
        if !replica.gaps.keys().any(is_unknown) || is_disabled(Rule::SkipMergedRepeats) {
            return;
        }

        // The gap ends just after the shared part, so that it spares the clients of the other replica.
        let first_unshared = self.trace_back(end, |_, _| ()).unwrap_or(0) + 1;
        if first_unshared <= self.last_offset {
            let last = self.position_at(first_unshared);
            self.add_gaps(&[ForkGap { last, gap_offset: first_unshared }]);
        }
    }
}
