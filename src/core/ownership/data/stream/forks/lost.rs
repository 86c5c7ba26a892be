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
use crate::data::stream::{HISTORY_SIZE_MAX, Stream};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::{Epoch, Position, StreamEpoch};

/// A marker is stored as a gap that needs no notification, which release 0.6 can keep and pass on. Its epoch has this
/// index, which no change has.
const MARKER_INDEX: u64 = 0;

/// Whether the key of a gap is a loss marker.
pub(super) fn is_marker(key: Position) -> bool {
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

    /// Whether the owner with this epoch has yet to record that clients have lost their positions.
    pub fn lacks_loss_marker(&self, owner: Epoch) -> bool {
        !self.forks.gaps.contains_key(&self.loss_marker(owner))
    }

    /// Records that clients have lost their positions.
    pub fn add_loss_marker(&mut self, owner: Epoch) {
        let marker = self.loss_marker(owner);
        merge_max(&mut self.forks.gaps, [(marker, 0)]);
        self.enforce_gap_limit();
    }

    /// The marker stands before the owner's own publications, because no other branch has those yet. So one marker covers
    /// all clients that this owner serves.
    fn loss_marker(&self, owner: Epoch) -> Position {
        let own = self.epoch_history.iter().find(|start| start.epoch.epoch == owner);
        let offset = own.map_or(self.last_offset, |start| start.first - 1);
        Position { epoch: StreamEpoch { epoch: owner, index: MARKER_INDEX }, offset }
    }

    /// Call this before appending the publications that have these ascending positions on other branches.
    pub fn skip_repeats(&mut self, positions: &[Position]) {
        let may_repeat = |position: &Position| {
            self.diverged_before_loss(*position) && !is_disabled(Rule::SkipReappendedRepeats)
                || self.overflows_since(*position, positions.len())
                    && !is_disabled(Rule::OverflowIsGap)
        };
        let Some(last) = positions.iter().rposition(may_repeat) else { return };

        let gap_end = self.last_offset + last as u64 + 1;
        merge_max(&mut self.forks.gaps, [(positions[last], gap_end)]);
        self.enforce_gap_limit();
    }

    /// Whether a position's branch may have existed when a client of this branch lost its position.
    fn diverged_before_loss(&self, position: Position) -> bool {
        let markers = self.forks.gaps.keys().filter(|key| is_marker(**key));
        markers.map(|marker| marker.offset).max().is_some_and(|marker| {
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
    pub(in crate::data::stream) fn skip_merged_repeats(
        &mut self,
        replica: &BranchState,
        end: Position,
        other: &BranchState,
    ) {
        let is_unknown = |key: &Position| is_marker(*key) && !other.gaps.contains_key(key);
        if !replica.gaps.keys().any(is_unknown) || is_disabled(Rule::SkipMergedRepeats) {
            return;
        }

        // The gap ends just after the shared part, so that it spares the clients of the other replica.
        let first_unshared = self.trace_back(end, |_, _| ()).unwrap_or(0) + 1;
        if first_unshared <= self.last_offset {
            let gap = (self.position_at(first_unshared), first_unshared);
            merge_max(&mut self.forks.gaps, [gap]);
            self.enforce_gap_limit();
        }
    }
}
