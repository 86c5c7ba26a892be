//! A *fork* is a branch that diverged from the stream's own. The stream remembers where each epoch of a fork started,
//! and which operation was at each of its positions. So a client with a position on a fork can resume without receiving
//! duplicates. The publications themselves are on the stream's branch, or will be appended to it. If a fork dropped
//! publications before the two branches were merged, that is a gap for every client that may not have seen them.
mod lost;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::ops::{Deref, DerefMut};

use super::unknown_beginning::has_noticed_loss;
use super::{Entry, Stream, position_in};
use crate::mutant::{Rule, is_disabled};
pub use lost::is_loss_marker;
use orbweb_primitives::lazy_box::{HasEmpty, LazyBox};
use orbweb_protocol::ids::{Position, StreamEpoch};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{
    EpochStart, ForkEpoch, ForkGap, ForkPosition, ForkStart, ForksSnapshot, MergedEpoch,
};

/// Maximum number of fork epochs that a stream tracks. The oldest are evicted first.
pub const FORKS_MAX: usize = 256;
/// Maximum number of fork positions that a stream tracks. The oldest are evicted first, and clients that saw those
/// publications can't resume: they would receive them twice.
pub const FORK_POSITIONS_MAX: usize = 4_096;

/// Size of an entry in one of the maps. B-tree nodes are one third empty.
const MAP_ENTRY_BYTES: usize = size_of::<(Position, OperationId)>() / 2 * 3;

/// The forks of a stream. Two of these merge by set union, so the order doesn't matter. Only `ForkTable::gaps` and
/// `ForkTable::merged` are specific to one branch.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Forks(LazyBox<ForkTable>);

impl Deref for Forks {
    type Target = ForkTable;

    fn deref(&self) -> &ForkTable {
        &self.0
    }
}

impl DerefMut for Forks {
    fn deref_mut(&mut self) -> &mut ForkTable {
        &mut self.0
    }
}

/// Everything that a stream tracks about its forks.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct ForkTable {
    epochs: BTreeMap<StreamEpoch, ForkStart>,
    positions: BTreeMap<Position, OperationId>,
    gaps: Gaps,
    /// For each epoch, the offset up to which it is *merged*: its publications are on this branch, or were reported to
    /// clients as a gap. If another replica of the fork has dropped some of them, that is not a new gap.
    merged: BTreeMap<StreamEpoch, u64>,
}

impl HasEmpty for ForkTable {
    const EMPTY: &'static Self = &Self {
        epochs: BTreeMap::new(),
        positions: BTreeMap::new(),
        gaps: BTreeMap::new(),
        merged: BTreeMap::new(),
    };
}

/// The key is the last position that a fork had dropped before its publications were known here. The value is this
/// branch's next offset at the time it learned of that, or 0 if clients needn't be notified. A client before that
/// offset can resume only if it is already past the dropped publications. Loss markers are keys, too:
/// see [`lost`].
type Gaps = BTreeMap<Position, u64>;

/// The part of `ForkTable` that is specific to one branch.
#[derive(Default)]
pub(super) struct BranchState {
    gaps: Gaps,
    merged: BTreeMap<StreamEpoch, u64>,
}

impl BranchState {
    fn has_merged(&self, position: Position) -> bool {
        covers(&self.merged, position)
    }

    /// Drops a follower's gaps for publications that aren't lost: the owner pulled them before the follower dropped them.
    /// If the follower has a loss marker that the owner lacks, all gaps stay, because they may prevent duplicates.
    pub(super) fn drop_filled_gaps(&mut self, owner: &Self) {
        let owner_lacks = |key: &Position| !owner.gaps.contains_key(key);
        if !self.gaps.keys().any(|key| is_loss_marker(*key) && owner_lacks(key)) {
            self.gaps.retain(|last, _| !(owner_lacks(last) && owner.has_merged(*last)));
        }
    }
}

/// The publications that a client at a position has seen.
pub(super) struct Seen {
    /// Everything on this branch up to this offset.
    pub(super) up_to: u64,
    /// Also the publications of these operations, wherever they are on this branch.
    pub(super) operations: Vec<OperationId>,
    /// Whether the client may have missed publications that were dropped.
    pub(super) has_gap: bool,
}

impl Forks {
    pub(super) fn from_snapshot(snapshot: ForksSnapshot) -> Self {
        let mut forks = Self(LazyBox::new(ForkTable {
            epochs: snapshot
                .epochs
                .into_iter()
                .map(|fork_epoch| (fork_epoch.epoch, fork_epoch.start))
                .collect(),
            positions: snapshot
                .positions
                .into_iter()
                .map(|position| (position.position, position.operation))
                .collect(),
            gaps: snapshot.gaps.into_iter().map(|gap| (gap.last, gap.gap_offset)).collect(),
            merged: snapshot
                .merged
                .into_iter()
                .map(|merged| (merged.epoch, merged.up_to))
                .collect(),
        }));
        forks.enforce_limits();
        forks
    }

    pub(super) fn snapshot(&self) -> ForksSnapshot {
        let ForkTable { epochs, positions, gaps, merged } = &**self;
        let epochs = epochs.iter().map(|(&epoch, &fork)| ForkEpoch { epoch, start: fork });
        let positions =
            positions.iter().map(|(&position, &operation)| ForkPosition { position, operation });
        let gaps = gaps.iter().map(|(&last, &gap_end)| ForkGap { last, gap_offset: gap_end });
        let merged = merged.iter().map(|(&epoch, &up_to)| MergedEpoch { epoch, up_to });
        ForksSnapshot {
            epochs: epochs.collect(),
            positions: positions.collect(),
            gaps: gaps.collect(),
            merged: merged.collect(),
        }
    }

    /// Positions that differ whenever two fork tables differ: the tracked positions, the start of each epoch, the gaps,
    /// and how far each epoch is merged.
    pub(super) fn fingerprint_positions(&self) -> impl Iterator<Item = Position> {
        let starts =
            self.epochs.iter().map(|(&epoch, fork)| Position { epoch, offset: fork.first });
        let positions = self.positions.keys().copied().chain(starts);
        positions.chain(self.gaps.keys().copied()).chain(self.merged_positions())
    }

    /// Approximate memory usage in bytes.
    pub(super) fn memory_size(&self) -> usize {
        if self.0.is_unallocated() {
            return 0;
        }
        let ForkTable { epochs, positions, gaps, merged } = &**self;
        (epochs.len() + positions.len() + gaps.len() + merged.len()) * MAP_ENTRY_BYTES
    }

    /// Takes out the part that is specific to one branch.
    pub(super) fn take_branch_state(&mut self) -> BranchState {
        if self.gaps.is_empty() && self.merged.is_empty() {
            return BranchState::default();
        }
        BranchState {
            gaps: std::mem::take(&mut self.gaps),
            merged: std::mem::take(&mut self.merged),
        }
    }

    /// Adds the merged offsets of a branch.
    pub(super) fn add_merged(&mut self, branch: &BranchState) {
        if branch.merged.is_empty() {
            return;
        }
        merge_max(&mut self.merged, branch.merged.iter().map(|(epoch, up_to)| (*epoch, *up_to)));
        self.enforce_limits();
    }

    /// The last merged position of each epoch.
    pub(super) fn merged_positions(&self) -> impl Iterator<Item = Position> {
        self.merged.iter().map(|(&epoch, &offset)| Position { epoch, offset })
    }

    /// For each gap, the branch offset just after it.
    pub(super) fn gaps(&self) -> impl Iterator<Item = u64> {
        self.gaps.values().copied()
    }

    /// Whether a fork's publications up to this position are on this branch, or were reported to clients as a gap.
    pub(super) fn has_merged(&self, position: Position) -> bool {
        covers(&self.merged, position)
    }

    /// Whether this fork position is known.
    pub(super) fn has_position(&self, position: Position) -> bool {
        self.positions.contains_key(&position)
    }

    /// Whether a fork position may be unknown because of [`FORK_POSITIONS_MAX`].
    fn may_have_evicted(&self, position: Position) -> bool {
        self.positions.len() >= FORK_POSITIONS_MAX
            && self.positions.first_key_value().is_some_and(|(first, _)| position < *first)
            && !is_disabled(Rule::ForgottenForkIsGap)
    }

    /// Whether this fork epoch is known.
    pub(super) fn has_epoch(&self, epoch: StreamEpoch) -> bool {
        self.epochs.contains_key(&epoch)
    }

    /// Adds the contents of `other`. The gaps and merged offsets of both must refer to the same branch.
    pub(super) fn union(&mut self, mut other: Self) {
        if other == Self::default() {
            return;
        }
        let other = other.0.take();
        self.epochs.extend(other.epochs);
        self.positions.extend(other.positions);
        merge_max(&mut self.gaps, other.gaps);
        merge_max(&mut self.merged, other.merged);
        self.enforce_limits();
    }

    fn enforce_limits(&mut self) {
        while self.epochs.len() > FORKS_MAX {
            self.epochs.pop_first();
        }
        while self.positions.len() > FORK_POSITIONS_MAX {
            self.positions.pop_first();
        }
        while self.merged.len() > FORKS_MAX {
            self.merged.pop_first();
        }
    }

    /// For each fork epoch, the offset at which it diverged from the stream's branch, or `None` if that is unknown.
    /// `ends` has the last offset of each epoch of the branch.
    fn divergence_offsets(
        &self,
        ends: &HashMap<StreamEpoch, u64>,
    ) -> HashMap<StreamEpoch, Option<u64>> {
        let mut diverged_at: HashMap<StreamEpoch, Option<u64>> = HashMap::new();
        for epoch in self.epochs.keys() {
            let (mut path, mut position) =
                (Vec::new(), Position { epoch: *epoch, offset: u64::MAX });
            let found = loop {
                if let Some(end) = ends.get(&position.epoch) {
                    break Some(position.offset.min(*end));
                }
                if let Some(known) = diverged_at.get(&position.epoch) {
                    break *known;
                }
                path.push(position.epoch);
                match self.epochs.get(&position.epoch) {
                    Some(ForkStart { previous: Some(previous), .. }) if path.len() <= FORKS_MAX => {
                        position = *previous;
                    }
                    Some(ForkStart { previous: None, .. }) => break Some(0),
                    _ => break None,
                }
            };
            diverged_at.extend(path.into_iter().map(|epoch| (epoch, found)));
        }
        diverged_at
    }

    /// The known operations behind an epoch's publications at these offsets.
    fn operations(
        &self,
        epoch: StreamEpoch,
        offsets: RangeInclusive<u64>,
    ) -> impl Iterator<Item = OperationId> {
        let position_at = |offset| Position { epoch, offset };
        let range = position_at(*offsets.start())..=position_at(*offsets.end());
        let within = (!offsets.is_empty()).then(|| self.positions.range(range));
        within.into_iter().flatten().map(|(_, operation)| *operation)
    }
}

impl Stream {
    /// Returns the publications that a client at a position has seen, or `None` if the position's epoch is unknown.
    pub(super) fn seen(&self, position: Position) -> Option<Seen> {
        let (mut operations, mut passed) = (Vec::new(), Vec::new());
        let mut has_forgotten = false;
        let up_to = self.trace_back(position, |epoch, offsets| {
            let first = Position { epoch, offset: *offsets.start() };
            has_forgotten |= !offsets.is_empty() && self.forks.may_have_evicted(first);
            if !self.forks.gaps.is_empty() {
                passed.push(Position { epoch, offset: *offsets.end() });
            }
            operations.extend(self.forks.operations(epoch, offsets));
        })?;
        let has_passed = |gap: &Position| {
            passed.iter().any(|reached| reached.epoch == gap.epoch && reached.offset >= gap.offset)
                || has_noticed_loss(*gap, position)
        };
        let mut gap = self.forks.gaps.iter().filter(|(_, gap_end)| up_to < **gap_end);
        let has_gap =
            has_forgotten || up_to < self.min_resume_offset || gap.any(|(gap, _)| !has_passed(gap));
        Some(Seen { up_to, operations, has_gap })
    }

    /// Traces a position's branch back to where it diverged from this one, and returns that offset. Calls `visit`
    /// with the positions in between.
    fn trace_back(
        &self,
        mut position: Position,
        mut visit: impl FnMut(StreamEpoch, RangeInclusive<u64>),
    ) -> Option<u64> {
        if is_disabled(Rule::EpochInPosition) {
            return Some(position.offset.min(self.last_offset));
        }
        // A branch never passes through an epoch twice. The bound protects against faulty peers.
        for _ in 0..=FORKS_MAX {
            let Position { epoch, offset } = position;
            if let Some(index) = self.index_of(epoch) {
                // Beyond the end of its epoch on this branch, the position is on a fork. If a position on that fork is
                // unknown, its publication is delivered again: a duplicate is better than a loss.
                let up_to = offset.min(self.epoch_end(index));
                visit(epoch, up_to + 1..=offset);
                return Some(up_to);
            }
            let fork = self.forks.epochs.get(&epoch)?;
            visit(epoch, fork.first..=offset);
            match fork.previous {
                Some(previous) => {
                    position = Position { offset: previous.offset.min(offset), ..previous };
                }
                None => return Some(0),
            }
        }
        None
    }

    /// Records a branch that diverged from this one: its epochs and the positions of its entries. That branch had
    /// dropped its publications up to the offset `dropped` because of its limits, so clients of this branch can't
    /// receive them. That is a gap if `within_ttl` is set. Otherwise they would have expired by now anyway.
    pub(super) fn record_fork(
        &mut self,
        epoch_history: &[EpochStart],
        entries: &VecDeque<Entry>,
        dropped: u64,
        within_ttl: bool,
    ) {
        if is_disabled(Rule::RememberForks) {
            return;
        }
        let mut fork = Forks::default();
        let up_to = entries.back().map_or(dropped, |last| last.publication.offset);
        for (index, start) in epoch_history.iter().enumerate() {
            let end = epoch_history.get(index + 1).map_or(up_to, |next| up_to.min(next.first - 1));
            if end >= start.first
                && !self.is_on_branch(Position { epoch: start.epoch, offset: end })
            {
                fork.merged.insert(start.epoch, end);
            }
            let previous = match (start.first.checked_sub(1), index) {
                (Some(0), 0) => None,
                // The earlier epochs were evicted from the epoch history.
                (None, _) | (_, 0) => continue,
                (Some(previous_offset), _) => position_in(epoch_history, previous_offset),
            };
            if self.index_of(start.epoch).is_none() {
                fork.epochs.insert(start.epoch, ForkStart { first: start.first, previous });
            }
        }
        for entry in entries.iter().rev().take(FORK_POSITIONS_MAX) {
            let position = entry.publication.position();
            if !self.is_on_branch(position) {
                fork.positions.insert(position, entry.operation);
            }
        }
        let last = position_in(epoch_history, dropped)
            .filter(|last| within_ttl && !self.forks.has_merged(*last));
        self.forks.union(fork);
        // The last dropped position is enough: a client that is past it has seen the earlier ones, or was notified of
        // their loss.
        if let Some(last) = last.filter(|last| self.is_on_fork(*last)) {
            self.report_gap(last);
        }
    }

    /// Updates the gaps when this branch wins over another one, because they had diverged or because this one extends
    /// the other. The winner's gaps remain. A gap that was reported only to the loser's clients is reported again
    /// here. That is unnecessary if the loser has since `dropped` everything up to the gap: a client that is past the
    /// dropped publications was notified of the gap, too.
    pub(super) fn inherit_gaps(&mut self, winner: &BranchState, loser: &BranchState, dropped: u64) {
        for (last, gap_end) in &loser.gaps {
            let known = winner.gaps.contains_key(last) || winner.has_merged(*last);
            let reported = (1..=dropped).contains(gap_end);
            if !known && !reported && self.is_on_fork(*last) {
                self.report_gap(*last);
            } else {
                merge_max(&mut self.forks.gaps, [(*last, 0)]);
            }
        }
        if !winner.gaps.is_empty() {
            merge_max(
                &mut self.forks.gaps,
                winner.gaps.iter().map(|(last, gap_end)| (*last, *gap_end)),
            );
        }
        self.enforce_gap_limit();
    }

    /// Updates the gaps after a snapshot of the same branch was merged. `last_offset` is ours before the
    /// merge. A gap that both replicas knew remains. If only one knew it, clients of the other may have passed it
    /// without notice, so it is reported again. The exception is a snapshot from the slot's owner, whose clients were
    /// notified.
    pub(super) fn merge_gaps(
        &mut self,
        ours: &BranchState,
        last_offset: u64,
        theirs: &BranchState,
        from_owner: bool,
    ) {
        let mut unreported = Vec::new();
        for (last, gap_end) in &theirs.gaps {
            let known = from_owner || ours.gaps.contains_key(last) || ours.has_merged(*last);
            if last_offset >= *gap_end && !known && self.is_on_fork(*last) {
                unreported.push(*last);
            }
        }
        for (last, gap_end) in &ours.gaps {
            if !theirs.gaps.contains_key(last)
                && last_offset < *gap_end
                && *gap_end <= self.last_offset
            {
                unreported.push(*last);
            }
        }
        for branch in [ours, theirs].into_iter().filter(|branch| !branch.gaps.is_empty()) {
            merge_max(
                &mut self.forks.gaps,
                branch.gaps.iter().map(|(last, gap_end)| (*last, *gap_end)),
            );
        }
        for last in unreported {
            self.report_gap(last);
        }
        self.enforce_gap_limit();
    }

    /// Whether the winning branch has appended a fork's publication in an earlier merge, and has evicted it since. Call
    /// this only for a publication that it doesn't retain. If the branch has evicted nothing since the fork diverged,
    /// the publication is still detached on the winner's node.
    pub(super) fn has_evicted_merged(&self, winner: &BranchState, position: Position) -> bool {
        winner.has_merged(position)
            && self.trace_back(position, |_, _| ()).is_none_or(|at| at < self.dropped_up_to)
            && !is_disabled(Rule::MergeOnce)
    }

    /// Whether a position is on a branch that diverged from this one before that position. Also true if that branch is
    /// no longer tracked.
    fn is_on_fork(&self, position: Position) -> bool {
        let diverged_at = self.trace_back(position, |_, _| ());
        !is_loss_marker(position) && diverged_at.is_none_or(|offset| offset < position.offset)
    }

    /// Records a gap at the end of this branch, so that clients learn of the loss. `last` is the fork's last dropped
    /// position.
    fn report_gap(&mut self, last: Position) {
        if is_disabled(Rule::ReportGap) {
            return;
        }
        self.forks.gaps.insert(last, self.last_offset + 1);
        self.needs_new_epoch = true;
        self.enforce_gap_limit();
    }

    /// Call this before appending the publications that have these positions on other branches. The owners of this
    /// branch didn't know them, so they haven't reported the gaps before them either. This reports those gaps again.
    pub fn report_gaps_before(&mut self, positions: impl Iterator<Item = Position>) {
        if self.forks.gaps.is_empty() {
            return;
        }
        let last: BTreeMap<StreamEpoch, u64> =
            positions.map(|position| (position.epoch, position.offset)).collect();
        // These branches may no longer be tracked themselves.
        let mut passed = last.clone();
        for (epoch, offset) in last {
            self.trace_back(Position { epoch, offset }, |epoch, offsets| {
                merge_max(&mut passed, [(epoch, *offsets.end())]);
            });
        }
        let gaps = self.forks.gaps.iter();
        let unreported = gaps.filter(|(last, gap_end)| **gap_end > 0 && covers(&passed, **last));
        let unreported: Vec<Position> = unreported.map(|(last, _)| *last).collect();
        for last in unreported {
            self.report_gap(last);
        }
    }

    /// Evicts the oldest gaps above the limit. No position before them can resume afterwards, whatever its client has
    /// seen.
    fn enforce_gap_limit(&mut self) {
        while self.forks.gaps.len() > FORKS_MAX
            && let Some((_, gap_end)) = self.forks.gaps.pop_first()
        {
            self.min_resume_offset = self.min_resume_offset.max(gap_end);
        }
    }

    /// Prunes forks that diverged before the oldest retained publication, since no position on them can resume. The
    /// stream keeps the gaps and the merged offsets, so that it never reports a gap twice. Returns whether anything
    /// was pruned.
    pub(super) fn prune_forks(&mut self) -> bool {
        self.forks.0.free_if_empty();
        let ForkTable { epochs, positions, merged, .. } = &*self.forks;
        if epochs.is_empty() && positions.is_empty() && merged.is_empty() {
            return false;
        }
        let ends = self
            .epoch_history
            .iter()
            .enumerate()
            .map(|(index, start)| (start.epoch, self.epoch_end(index)));
        let ends: HashMap<StreamEpoch, u64> = ends.collect();
        let old_lens = (epochs.len(), positions.len(), merged.len());
        let diverged_at = self.forks.divergence_offsets(&ends);
        let dropped_up_to = self.dropped_up_to;
        let ForkTable { epochs, positions, merged, .. } = &mut *self.forks;
        merged.retain(|epoch, up_to| ends.get(epoch).is_none_or(|end| *up_to > *end));
        epochs.retain(|epoch, _| {
            let kept = diverged_at
                .get(epoch)
                .copied()
                .flatten()
                .is_some_and(|diverged_at| diverged_at >= dropped_up_to);
            !ends.contains_key(epoch) && kept
        });
        positions.retain(|position, _| match ends.get(&position.epoch) {
            Some(end) => position.offset > *end && *end >= dropped_up_to,
            None => epochs.contains_key(&position.epoch),
        });
        old_lens != (epochs.len(), positions.len(), merged.len())
    }
}

/// Adds entries to a map, keeping the larger value for each key.
fn merge_max<K: Ord>(map: &mut BTreeMap<K, u64>, entries: impl IntoIterator<Item = (K, u64)>) {
    for (key, number) in entries {
        let known = map.entry(key).or_default();
        *known = number.max(*known);
    }
}

/// Whether a position is at or before the offset that the map has for its epoch.
fn covers(merged: &BTreeMap<StreamEpoch, u64>, position: Position) -> bool {
    merged.get(&position.epoch).is_some_and(|up_to| *up_to >= position.offset)
}
