//! A *side* is a line that parted from the stream's own. The stream remembers where the epochs of a side
//! began, and which operations its names stood for. So a client with a position on a side can resume, and
//! isn't shown again what it saw there. The publications themselves are on the stream's line, or will be
//! appended to it. If a side had dropped some before the two lines met, that is a gap for all clients that
//! may not have seen them.
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::ops::RangeInclusive;

use super::{Entry, Stream, position_in};
use crate::mutant::{Rule, without};
use crate::ownership::data::lazy_box::{HasEmpty, LazyBox};
use crate::protocol::ids::{Position, StreamEpoch};
use crate::protocol::message::OperationId;
use crate::protocol::peer::{
    EpochStart, ForkAlias, ForkEpoch, ForkStart, ForksSnapshot, MergedEpoch, TruncatedFork,
};

/// Epochs of sides that a stream remembers. The oldest are forgotten first.
pub const FORKS_MAX: usize = 256;
/// Names on sides that a stream remembers. The oldest are forgotten first: clients that saw those
/// publications are shown them twice.
pub const FORK_POSITIONS_MAX: usize = 4_096;

/// Bytes of an entry in one of the maps. A third of a map's nodes is empty.
const MAP_ENTRY_BYTES: usize = size_of::<(Position, OperationId)>() / 2 * 3;

/// See the module. Two of them are merged by union, so the order doesn't matter. Only `gone` and `taken`
/// belong to one line alone.
pub(super) type Forks = LazyBox<ForkTable>;

/// All that a stream remembers of its sides.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct ForkTable {
    epochs: BTreeMap<StreamEpoch, ForkStart>,
    positions: BTreeMap<Position, OperationId>,
    gaps: Gaps,
    /// For each epoch, the offset up to which it was *taken in*: its publications are on this line, or were
    /// announced as gone. If another copy of the side has dropped some of these, that is no new gap.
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

/// Gaps. The key is the last position that a side had dropped before its publications were known here. The
/// value is the offset that this line was to give next when it learned of that; 0 = clients needn't be told.
/// A client before this offset can resume only if it has already passed the dropped publications.
type Gaps = BTreeMap<Position, u64>;

/// The part of `ForkTable` that belongs to one line alone.
#[derive(Default)]
pub(super) struct BranchState {
    gaps: Gaps,
    merged: BTreeMap<StreamEpoch, u64>,
}

impl BranchState {
    fn has_merged(&self, position: Position) -> bool {
        covers(&self.merged, position)
    }
}

/// The publications that a client at a position has seen.
pub(super) struct Seen {
    /// Everything on the line up to this offset.
    pub(super) upto: u64,
    /// Also the publications that these operations made, wherever they are on the line.
    pub(super) operations: HashSet<OperationId>,
    /// Whether the client may have missed publications that are gone.
    pub(super) has_gap: bool,
}

impl Forks {
    pub(super) fn from_snapshot(snapshot: ForksSnapshot) -> Self {
        let mut forks = Self::new(ForkTable {
            epochs: snapshot
                .epochs
                .into_iter()
                .map(|fork_epoch| (fork_epoch.epoch, fork_epoch.start))
                .collect(),
            positions: snapshot
                .aliases
                .into_iter()
                .map(|position| (position.position, position.operation))
                .collect(),
            gaps: snapshot.truncated.into_iter().map(|gaps| (gaps.last, gaps.gap_offset)).collect(),
            merged: snapshot
                .merged
                .into_iter()
                .map(|merged| (merged.epoch, merged.up_to))
                .collect(),
        });
        forks.enforce_limits();
        forks
    }

    pub(super) fn snapshot(&self) -> ForksSnapshot {
        let ForkTable { epochs, positions, gaps, merged } = &**self;
        let epochs = epochs.iter().map(|(&epoch, &fork)| ForkEpoch { epoch, start: fork });
        let positions =
            positions.iter().map(|(&position, &operation)| ForkAlias { position, operation });
        let gaps = gaps.iter().map(|(&last, &gap_end)| TruncatedFork { last, gap_offset: gap_end });
        let merged = merged.iter().map(|(&epoch, &upto)| MergedEpoch { epoch, up_to: upto });
        ForksSnapshot {
            epochs: epochs.collect(),
            aliases: positions.collect(),
            truncated: gaps.collect(),
            merged: merged.collect(),
        }
    }

    /// Positions that differ if two of these differ: the names, where each epoch begins, what is gone, and up
    /// to where each epoch was taken in.
    pub(super) fn fingerprint_positions(&self) -> impl Iterator<Item = Position> {
        let starts =
            self.epochs.iter().map(|(&epoch, fork)| Position { epoch, offset: fork.first });
        let positions = self.positions.keys().copied().chain(starts);
        positions.chain(self.gaps.keys().copied()).chain(self.merged_positions())
    }

    /// Roughly its bytes.
    pub(super) fn memory_size(&self) -> usize {
        if self.is_unallocated() {
            return 0;
        }
        let ForkTable { epochs, positions, gaps, merged } = &**self;
        (epochs.len() + positions.len() + gaps.len() + merged.len()) * MAP_ENTRY_BYTES
    }

    /// Takes out what belongs to one line alone.
    pub(super) fn take_branch_state(&mut self) -> BranchState {
        if self.gaps.is_empty() && self.merged.is_empty() {
            return BranchState::default();
        }
        BranchState {
            gaps: std::mem::take(&mut self.gaps),
            merged: std::mem::take(&mut self.merged),
        }
    }

    /// Adds what a line has taken in.
    pub(super) fn add_merged(&mut self, branch: &BranchState) {
        if branch.merged.is_empty() {
            return;
        }
        merge_max(&mut self.merged, branch.merged.iter().map(|(epoch, upto)| (*epoch, *upto)));
        self.enforce_limits();
    }

    /// For each epoch of which publications were taken in, the last name of them.
    pub(super) fn merged_positions(&self) -> impl Iterator<Item = Position> {
        self.merged.iter().map(|(&epoch, &offset)| Position { epoch, offset })
    }

    /// For each gap, the offset of the line after it.
    pub(super) fn gaps(&self) -> impl Iterator<Item = u64> {
        self.gaps.values().copied()
    }

    /// Whether a side's publications up to this name are on this line, or were announced as gone.
    pub(super) fn has_merged(&self, position: Position) -> bool {
        covers(&self.merged, position)
    }

    /// Whether this name on a side is known.
    pub(super) fn has_position(&self, position: Position) -> bool {
        self.positions.contains_key(&position)
    }

    /// Whether this epoch of a side is known.
    pub(super) fn has_epoch(&self, epoch: StreamEpoch) -> bool {
        self.epochs.contains_key(&epoch)
    }

    /// Adds what another one has. In both, `gone` and `taken` must belong to the same line.
    pub(super) fn union(&mut self, mut other: Self) {
        if other == Self::default() {
            return;
        }
        let other = other.take();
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

    /// For each epoch of a side, the offset at which it parted from the stream's line; `None` if that isn't
    /// known. `ends` has the last offset of each epoch of the line.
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
                    Some(ForkStart { follows: Some(previous), .. }) if path.len() <= FORKS_MAX => {
                        position = *previous;
                    }
                    Some(ForkStart { follows: None, .. }) => break Some(0),
                    _ => break None,
                }
            };
            diverged_at.extend(path.into_iter().map(|epoch| (epoch, found)));
        }
        diverged_at
    }

    /// The operations that made an epoch's publications at these offsets, as far as they are known.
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
    /// The publications that a client at a position has seen; `None` if the position's epoch isn't known.
    pub(super) fn seen(&self, position: Position) -> Option<Seen> {
        let (mut operations, mut passed) = (HashSet::new(), Vec::new());
        let upto = self.trace_back(position, |epoch, offsets| {
            if !self.forks.gaps.is_empty() {
                passed.push(Position { epoch, offset: *offsets.end() });
            }
            operations.extend(self.forks.operations(epoch, offsets));
        })?;
        let has_passed = |gap: &Position| {
            passed.iter().any(|reached| reached.epoch == gap.epoch && reached.offset >= gap.offset)
        };
        let mut gap = self.forks.gaps.iter().filter(|(_, gap_end)| upto < **gap_end);
        let has_gap = upto < self.min_resume_offset || gap.any(|(gap, _)| !has_passed(gap));
        Some(Seen { upto, operations, has_gap })
    }

    /// Follows the line of a position back to where it parted from this one, and returns that offset. Tells
    /// `visit` which names lie between.
    fn trace_back(
        &self,
        mut position: Position,
        mut visit: impl FnMut(StreamEpoch, RangeInclusive<u64>),
    ) -> Option<u64> {
        if without(Rule::EpochInPosition) {
            return Some(position.offset.min(self.last_offset));
        }
        // A line never goes through an epoch twice. The bound is for faulty peers.
        for _ in 0..=FORKS_MAX {
            let Position { epoch, offset } = position;
            if let Some(index) = self.index_of(epoch) {
                // After the end of its epoch on this line, the position is on a side. If a name on that side
                // isn't known, its publication is shown again: better twice than never.
                let upto = offset.min(self.epoch_end(index));
                visit(epoch, upto + 1..=offset);
                return Some(upto);
            }
            let fork = self.forks.epochs.get(&epoch)?;
            visit(epoch, fork.first..=offset);
            match fork.follows {
                Some(previous) => {
                    position = Position { offset: previous.offset.min(offset), ..previous };
                }
                None => return Some(0),
            }
        }
        None
    }

    /// Remembers a line that has parted from this one: its epochs, and the names of its entries. Up to the
    /// offset `dropped`, it had dropped its publications by its limits, so clients of this line can't be
    /// shown them. That is a gap, unless they would have expired by now and so aren't `within_ttl` to anybody.
    pub(super) fn record_fork(
        &mut self,
        lineage: &[EpochStart],
        entries: &VecDeque<Entry>,
        (dropped, within_ttl): (u64, bool),
    ) {
        if without(Rule::RememberForks) {
            return;
        }
        let mut fork = Forks::default();
        let upto = entries.back().map_or(dropped, |last| last.publication.offset);
        for (index, start) in lineage.iter().enumerate() {
            let end = lineage.get(index + 1).map_or(upto, |next| upto.min(next.first - 1));
            if end >= start.first
                && !self.is_on_branch(Position { epoch: start.epoch, offset: end })
            {
                fork.merged.insert(start.epoch, end);
            }
            let previous = match (start.first.checked_sub(1), index) {
                (Some(0), 0) => None,
                // The epochs before it are forgotten.
                (None, _) | (_, 0) => continue,
                (Some(previous_offset), _) => position_in(lineage, previous_offset),
            };
            if self.index_of(start.epoch).is_none() {
                fork.epochs
                    .insert(start.epoch, ForkStart { first: start.first, follows: previous });
            }
        }
        for entry in entries.iter().rev().take(FORK_POSITIONS_MAX) {
            let position = entry.publication.position();
            if !self.is_on_branch(position) {
                fork.positions.insert(position, entry.operation);
            }
        }
        let last = position_in(lineage, dropped)
            .filter(|last| within_ttl && !self.forks.has_merged(*last));
        self.forks.union(fork);
        // The last dropped position is enough: a client that has passed it has seen the earlier ones, or was
        // told that they are gone.
        if let Some(last) = last.filter(|last| self.is_on_fork(*last)) {
            self.announce_gap(last);
        }
    }

    /// Updates the gaps when this line stays and another one goes, because they had parted or because this
    /// one continues the other. Gaps of the staying line remain. A gap that only clients of the other line
    /// were told of begins here anew. That isn't needed if the other line has `dropped` everything up to the
    /// gap since: a client that has passed what was dropped was told of the gap, too.
    pub(super) fn inherit_gaps(
        &mut self,
        winner: &BranchState,
        (loser, dropped): (&BranchState, u64),
    ) {
        for (last, gap_end) in &loser.gaps {
            let known = winner.gaps.contains_key(last) || winner.has_merged(*last);
            let announced = (1..=dropped).contains(gap_end);
            if !known && !announced && self.is_on_fork(*last) {
                self.announce_gap(*last);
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

    /// Updates the gaps after a copy of the same line was merged; before that, this line `last_offset` at an
    /// offset. A gap that both knew remains. If only one knew it, clients of the other may have passed it
    /// without being told, so it begins here anew. But if the copy came from the slot's `owner`, its clients
    /// were told.
    pub(super) fn merge_gaps(&mut self, ours: (&BranchState, u64), theirs: (&BranchState, bool)) {
        let ((ours, last_offset), (theirs, from_owner)) = (ours, theirs);
        let mut unannounced = Vec::new();
        for (last, gap_end) in &theirs.gaps {
            let known = from_owner || ours.gaps.contains_key(last) || ours.has_merged(*last);
            if last_offset >= *gap_end && !known && self.is_on_fork(*last) {
                unannounced.push(*last);
            }
        }
        for (last, gap_end) in &ours.gaps {
            if !theirs.gaps.contains_key(last)
                && last_offset < *gap_end
                && *gap_end <= self.last_offset
            {
                unannounced.push(*last);
            }
        }
        for branch in [ours, theirs].into_iter().filter(|branch| !branch.gaps.is_empty()) {
            merge_max(
                &mut self.forks.gaps,
                branch.gaps.iter().map(|(last, gap_end)| (*last, *gap_end)),
            );
        }
        unannounced.into_iter().for_each(|last| self.announce_gap(last));
        self.enforce_gap_limit();
    }

    /// Whether a name is on a line that had parted from this one before it. Also true if that line is
    /// forgotten.
    fn is_on_fork(&self, position: Position) -> bool {
        self.trace_back(position, |_, _| ()).is_none_or(|diverged_at| diverged_at < position.offset)
    }

    fn announce_gap(&mut self, last: Position) {
        if without(Rule::ReportGap) {
            return;
        }
        self.forks.gaps.insert(last, self.last_offset + 1);
        self.needs_new_epoch = true;
        self.enforce_gap_limit();
    }

    /// Call this before publications with these names on other lines are appended here. The owners of this line didn't
    /// know them, so they haven't told their clients of the gaps before them either. These gaps begin here anew.
    pub fn announce_gaps_before(&mut self, positions: impl Iterator<Item = Position>) {
        if self.forks.gaps.is_empty() {
            return;
        }
        let last: BTreeMap<StreamEpoch, u64> =
            positions.map(|position| (position.epoch, position.offset)).collect();
        // These lines themselves may be forgotten.
        let mut passed = last.clone();
        for (epoch, offset) in last {
            self.trace_back(Position { epoch, offset }, |epoch, offsets| {
                merge_max(&mut passed, [(epoch, *offsets.end())]);
            });
        }
        let gaps = self.forks.gaps.iter();
        let unannounced = gaps.filter(|(last, gap_end)| **gap_end > 0 && covers(&passed, **last));
        let unannounced: Vec<Position> = unannounced.map(|(last, _)| *last).collect();
        unannounced.into_iter().for_each(|last| self.announce_gap(last));
    }

    /// Forgets the oldest gaps above the limit. Then no position before them resumes, whatever its client has
    /// seen.
    fn enforce_gap_limit(&mut self) {
        while self.forks.gaps.len() > FORKS_MAX
            && let Some((_, gap_end)) = self.forks.gaps.pop_first()
        {
            self.min_resume_offset = self.min_resume_offset.max(gap_end);
        }
    }

    /// Forgets sides that parted before the oldest publication that is kept: no position on them resumes. The
    /// stream still remembers the gaps and which publications it has taken in, so that it announces no gap
    /// twice. Returns whether anything was forgotten.
    pub(super) fn prune_forks(&mut self) -> bool {
        self.forks.free_if_empty();
        let ForkTable { epochs, positions, merged, .. } = &*self.forks;
        if epochs.is_empty() && positions.is_empty() && merged.is_empty() {
            return false;
        }
        let ends = self
            .lineage
            .iter()
            .enumerate()
            .map(|(index, start)| (start.epoch, self.epoch_end(index)));
        let ends: HashMap<StreamEpoch, u64> = ends.collect();
        let old_lens = (epochs.len(), positions.len(), merged.len());
        let diverged_at = self.forks.divergence_offsets(&ends);
        let dropped_upto = self.dropped_upto;
        let ForkTable { epochs, positions, merged, .. } = &mut *self.forks;
        merged.retain(|epoch, upto| ends.get(epoch).is_none_or(|end| *upto > *end));
        epochs.retain(|epoch, _| {
            let kept = diverged_at
                .get(epoch)
                .copied()
                .flatten()
                .is_some_and(|diverged_at| diverged_at >= dropped_upto);
            !ends.contains_key(epoch) && kept
        });
        positions.retain(|position, _| match ends.get(&position.epoch) {
            Some(end) => position.offset > *end && *end >= dropped_upto,
            None => epochs.contains_key(&position.epoch),
        });
        old_lens != (epochs.len(), positions.len(), merged.len())
    }
}

/// Adds numbers to a map. If a key has two, the greater one stays.
fn merge_max<K: Ord>(map: &mut BTreeMap<K, u64>, entries: impl IntoIterator<Item = (K, u64)>) {
    for (key, number) in entries {
        let known = map.entry(key).or_default();
        *known = number.max(*known);
    }
}

/// Whether a name is within what was taken in of its epoch.
fn covers(merged: &BTreeMap<StreamEpoch, u64>, position: Position) -> bool {
    merged.get(&position.epoch).is_some_and(|upto| *upto >= position.offset)
}
