//! *Lost positions*: a client had received publications that this branch lacked, and was told so. It has continued on
//! this branch, so its position no longer says what it saw before. If these publications return with a missing node,
//! they are stored again. But they are a gap for the clients of this branch, which would otherwise get them twice.
//!
//! A lost position is stored as a gap that needs no notification yet. It covers all lower positions, because the epochs
//! before it may be unknown.
//!
//! Only retained publications are recognised as repeats. So if two branches don't fit into the history together, the
//! other branch's last position counts as lost, too.
use super::{BranchState, merge_max};
use crate::data::stream::{HISTORY_SIZE_MAX, Stream};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Position;

impl Stream {
    /// Whether a position is from an earlier stream of this channel.
    pub fn began_after(&self, position: Position) -> bool {
        position.epoch < self.epoch_history[0].epoch
    }

    /// Whether the stream must yet record that a client has lost this position.
    pub fn is_newly_lost(&self, position: Position) -> bool {
        position.offset > 0
            && !self.forks.has_merged(position)
            && self.forks.gaps.range(position..).next().is_none()
    }

    /// Records that a client of this branch may have received all publications up to a position that the branch lacks.
    pub fn record_lost(&mut self, position: Position) {
        merge_max(&mut self.forks.gaps, [(position, 0)]);
        self.enforce_gap_limit();
    }

    /// Call this before appending the publications that have these ascending positions on other branches.
    pub fn skip_repeats(&mut self, positions: &[Position]) {
        let mut last_first = positions.iter().rev();
        if let Some(last) = last_first.find(|it| self.overflows_since(**it, positions.len()))
            && !is_disabled(Rule::OverflowIsGap)
        {
            self.record_lost(*last);
        }
        if self.forks.gaps.is_empty() || is_disabled(Rule::SkipReappendedRepeats) {
            return;
        }

        for (lost, gap_end) in &mut self.forks.gaps {
            let repeats = positions.partition_point(|position| position <= lost) as u64;
            if repeats > 0 {
                *gap_end = (self.last_offset + repeats).max(*gap_end);
            }
        }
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

    /// Call this after a merge, for each of the two replicas. `end` was its last position. The merged branch may have
    /// publications beyond it that its clients saw before they lost their positions. If the `other` replica knew such a
    /// position, it has accounted for its own publications.
    pub(in crate::data::stream) fn skip_merged_repeats(
        &mut self,
        replica: &BranchState,
        end: Position,
        other: &BranchState,
    ) {
        if is_disabled(Rule::SkipMergedRepeats) {
            return;
        }

        for lost in replica.gaps.keys().filter(|lost| !other.gaps.contains_key(lost)) {
            let shared = self.trace_back(end, |_, _| ()).unwrap_or(0);
            let last_repeat = self.last_offset_up_to(*lost);
            if last_repeat > shared {
                merge_max(&mut self.forks.gaps, [(*lost, last_repeat)]);
            }
        }
        self.enforce_gap_limit();
    }

    /// The last offset of this branch whose position isn't higher than this one; 0 if there is none.
    fn last_offset_up_to(&self, position: Position) -> u64 {
        let index = self.epoch_history.iter().rposition(|start| start.epoch <= position.epoch);
        index.map_or(0, |index| match self.epoch_history[index].epoch == position.epoch {
            true => self.epoch_end(index).min(position.offset),
            false => self.epoch_end(index),
        })
    }
}
