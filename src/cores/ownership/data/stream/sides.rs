//! A *side* is a line that parted from the stream's own. The stream remembers where the epochs of a side
//! began, and which operations its names stood for. So a client with a position on a side can resume, and
//! isn't shown again what it saw there. The publications themselves are on the stream's line, or will be
//! appended to it. If a side had dropped some before the two lines met, that is a gap for all clients that
//! may not have seen them.
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::ops::RangeInclusive;

use super::{Entry, Stream, name_in};
use crate::mutant::{Rule, without};
use crate::ownership::data::rare::{HasNothing, Rare};
use crate::protocol::ids::{Position, StreamEpoch};
use crate::protocol::message::OperationId;
use crate::protocol::peer::{
    DroppedSide, EpochStart, Side, SideEpoch, SideName, SidesCopy, TakenEpoch,
};

/// Epochs of sides that a stream remembers. The oldest are forgotten first.
pub const SIDES_MAX: usize = 256;
/// Names on sides that a stream remembers. The oldest are forgotten first: clients that saw those
/// publications are shown them twice.
pub const SIDE_NAMES_MAX: usize = 4_096;

/// Bytes of an entry in one of the maps. A third of a map's nodes is empty.
const SIDE_BYTES: usize = size_of::<(Position, OperationId)>() / 2 * 3;

/// See the module. Two of them are merged by union, so the order doesn't matter. Only `gone` and `taken`
/// belong to one line alone.
pub(super) type Sides = Rare<KnownSides>;

/// All that a stream remembers of its sides.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct KnownSides {
    epochs: BTreeMap<StreamEpoch, Side>,
    names: BTreeMap<Position, OperationId>,
    gone: Gone,
    /// For each epoch, the offset up to which it was *taken in*: its publications are on this line, or were
    /// announced as gone. If another copy of the side has dropped some of these, that is no new gap.
    taken: BTreeMap<StreamEpoch, u64>,
}

impl HasNothing for KnownSides {
    const NOTHING: &'static Self = &Self {
        epochs: BTreeMap::new(),
        names: BTreeMap::new(),
        gone: BTreeMap::new(),
        taken: BTreeMap::new(),
    };
}

/// Gaps. The key is the last position that a side had dropped before its publications were known here. The
/// value is the offset that this line was to give next when it learned of that; 0 = clients needn't be told.
/// A client before this offset can resume only if it has already passed the dropped publications.
type Gone = BTreeMap<Position, u64>;

/// The part of `KnownSides` that belongs to one line alone.
#[derive(Default)]
pub(super) struct OfLine {
    gone: Gone,
    taken: BTreeMap<StreamEpoch, u64>,
}

impl OfLine {
    fn has_taken(&self, name: Position) -> bool {
        reaches(&self.taken, name)
    }
}

/// The publications that a client at a position has seen.
pub(super) struct Seen {
    /// Everything on the line up to this offset.
    pub(super) upto: u64,
    /// Also the publications that these operations made, wherever they are on the line.
    pub(super) operations: HashSet<OperationId>,
    /// Whether the client may have missed publications that are gone.
    pub(super) gap: bool,
}

impl Sides {
    pub(super) fn from_copy(copy: SidesCopy) -> Self {
        let mut sides = Self::new(KnownSides {
            epochs: copy.epochs.into_iter().map(|of| (of.epoch, of.side)).collect(),
            names: copy.names.into_iter().map(|name| (name.position, name.operation)).collect(),
            gone: copy.gone.into_iter().map(|gone| (gone.last, gone.before)).collect(),
            taken: copy.taken.into_iter().map(|taken| (taken.epoch, taken.upto)).collect(),
        });
        sides.shorten();
        sides
    }

    pub(super) fn copy(&self) -> SidesCopy {
        let KnownSides { epochs, names, gone, taken } = &**self;
        let epochs = epochs.iter().map(|(&epoch, &side)| SideEpoch { epoch, side });
        let names = names.iter().map(|(&position, &operation)| SideName { position, operation });
        let gone = gone.iter().map(|(&last, &before)| DroppedSide { last, before });
        let taken = taken.iter().map(|(&epoch, &upto)| TakenEpoch { epoch, upto });
        SidesCopy {
            epochs: epochs.collect(),
            names: names.collect(),
            gone: gone.collect(),
            taken: taken.collect(),
        }
    }

    /// Positions that differ if two of these differ: the names, where each epoch begins, what is gone, and up
    /// to where each epoch was taken in.
    pub(super) fn positions(&self) -> impl Iterator<Item = Position> {
        let begins =
            self.epochs.iter().map(|(&epoch, side)| Position { epoch, offset: side.first });
        let names = self.names.keys().copied().chain(begins);
        names.chain(self.gone.keys().copied()).chain(self.taken())
    }

    /// Roughly its bytes.
    pub(super) fn weight(&self) -> usize {
        if self.is_bare() {
            return 0;
        }
        let KnownSides { epochs, names, gone, taken } = &**self;
        (epochs.len() + names.len() + gone.len() + taken.len()) * SIDE_BYTES
    }

    /// Takes out what belongs to one line alone.
    pub(super) fn take_line(&mut self) -> OfLine {
        if self.gone.is_empty() && self.taken.is_empty() {
            return OfLine::default();
        }
        OfLine { gone: std::mem::take(&mut self.gone), taken: std::mem::take(&mut self.taken) }
    }

    /// Adds what a line has taken in.
    pub(super) fn add_taken(&mut self, line: &OfLine) {
        if line.taken.is_empty() {
            return;
        }
        add(&mut self.taken, line.taken.iter().map(|(epoch, upto)| (*epoch, *upto)));
        self.shorten();
    }

    /// For each epoch of which publications were taken in, the last name of them.
    pub(super) fn taken(&self) -> impl Iterator<Item = Position> {
        self.taken.iter().map(|(&epoch, &offset)| Position { epoch, offset })
    }

    /// For each gap, the offset of the line after it.
    pub(super) fn gaps(&self) -> impl Iterator<Item = u64> {
        self.gone.values().copied()
    }

    /// Whether a side's publications up to this name are on this line, or were announced as gone.
    pub(super) fn has_taken(&self, name: Position) -> bool {
        reaches(&self.taken, name)
    }

    /// Whether this name on a side is known.
    pub(super) fn has(&self, name: Position) -> bool {
        self.names.contains_key(&name)
    }

    /// Whether this epoch of a side is known.
    pub(super) fn knows(&self, epoch: StreamEpoch) -> bool {
        self.epochs.contains_key(&epoch)
    }

    /// Adds what another one has. In both, `gone` and `taken` must belong to the same line.
    pub(super) fn union(&mut self, mut other: Self) {
        if other == Self::default() {
            return;
        }
        let other = other.take();
        self.epochs.extend(other.epochs);
        self.names.extend(other.names);
        add(&mut self.gone, other.gone);
        add(&mut self.taken, other.taken);
        self.shorten();
    }

    fn shorten(&mut self) {
        while self.epochs.len() > SIDES_MAX {
            self.epochs.pop_first();
        }
        while self.names.len() > SIDE_NAMES_MAX {
            self.names.pop_first();
        }
        while self.taken.len() > SIDES_MAX {
            self.taken.pop_first();
        }
    }

    /// For each epoch of a side, the offset at which it parted from the stream's line; `None` if that isn't
    /// known. `ends` has the last offset of each epoch of the line.
    fn parted(&self, ends: &HashMap<StreamEpoch, u64>) -> HashMap<StreamEpoch, Option<u64>> {
        let mut parted: HashMap<StreamEpoch, Option<u64>> = HashMap::new();
        for epoch in self.epochs.keys() {
            let (mut path, mut at) = (Vec::new(), Position { epoch: *epoch, offset: u64::MAX });
            let found = loop {
                if let Some(end) = ends.get(&at.epoch) {
                    break Some(at.offset.min(*end));
                }
                if let Some(known) = parted.get(&at.epoch) {
                    break *known;
                }
                path.push(at.epoch);
                match self.epochs.get(&at.epoch) {
                    Some(Side { follows: Some(follows), .. }) if path.len() <= SIDES_MAX => {
                        at = *follows;
                    }
                    Some(Side { follows: None, .. }) => break Some(0),
                    _ => break None,
                }
            };
            parted.extend(path.into_iter().map(|epoch| (epoch, found)));
        }
        parted
    }

    /// The operations that made an epoch's publications at these offsets, as far as they are known.
    fn operations(
        &self,
        epoch: StreamEpoch,
        offsets: RangeInclusive<u64>,
    ) -> impl Iterator<Item = OperationId> {
        let name = |offset| Position { epoch, offset };
        let range = name(*offsets.start())..=name(*offsets.end());
        let within = (!offsets.is_empty()).then(|| self.names.range(range));
        within.into_iter().flatten().map(|(_, operation)| *operation)
    }
}

impl Stream {
    /// The publications that a client at a position has seen; `None` if the position's epoch isn't known.
    pub(super) fn seen(&self, position: Position) -> Option<Seen> {
        let (mut operations, mut passed) = (HashSet::new(), Vec::new());
        let upto = self.descend(position, |epoch, offsets| {
            if !self.sides.gone.is_empty() {
                passed.push(Position { epoch, offset: *offsets.end() });
            }
            operations.extend(self.sides.operations(epoch, offsets));
        })?;
        let was_there = |gone: &Position| {
            passed.iter().any(|at| at.epoch == gone.epoch && at.offset >= gone.offset)
        };
        let mut gone = self.sides.gone.iter().filter(|(_, before)| upto < **before);
        let gap = upto < self.gap || gone.any(|(gone, _)| !was_there(gone));
        Some(Seen { upto, operations, gap })
    }

    /// Follows the line of a position back to where it parted from this one, and returns that offset. Tells
    /// `passing` which names lie between.
    fn descend(
        &self,
        mut position: Position,
        mut passing: impl FnMut(StreamEpoch, RangeInclusive<u64>),
    ) -> Option<u64> {
        if without(Rule::EpochInPosition) {
            return Some(position.offset.min(self.top));
        }
        // A line never goes through an epoch twice. The bound is for faulty peers.
        for _ in 0..=SIDES_MAX {
            let Position { epoch, offset } = position;
            if let Some(at) = self.index_of(epoch) {
                // After the end of its epoch on this line, the position is on a side. If a name on that side
                // isn't known, its publication is shown again: better twice than never.
                let upto = offset.min(self.end(at));
                passing(epoch, upto + 1..=offset);
                return Some(upto);
            }
            let side = self.sides.epochs.get(&epoch)?;
            passing(epoch, side.first..=offset);
            match side.follows {
                Some(follows) => {
                    position = Position { offset: follows.offset.min(offset), ..follows };
                }
                None => return Some(0),
            }
        }
        None
    }

    /// Remembers a line that has parted from this one: its epochs, and the names of its entries. Up to the
    /// offset `dropped`, it had dropped its publications by its limits, so clients of this line can't be
    /// shown them. That is a gap, unless they would have expired by now and so aren't `owed` to anybody.
    pub(super) fn note_side(
        &mut self,
        lineage: &[EpochStart],
        entries: &VecDeque<Entry>,
        (dropped, owed): (u64, bool),
    ) {
        if without(Rule::RememberSides) {
            return;
        }
        let mut side = Sides::default();
        let upto = entries.back().map_or(dropped, |last| last.publication.offset);
        for (at, start) in lineage.iter().enumerate() {
            let end = lineage.get(at + 1).map_or(upto, |next| upto.min(next.first - 1));
            if end >= start.first && !self.passes(Position { epoch: start.epoch, offset: end }) {
                side.taken.insert(start.epoch, end);
            }
            let follows = match (start.first.checked_sub(1), at) {
                (Some(0), 0) => None,
                // The epochs before it are forgotten.
                (None, _) | (_, 0) => continue,
                (Some(before), _) => name_in(lineage, before),
            };
            if self.index_of(start.epoch).is_none() {
                side.epochs.insert(start.epoch, Side { first: start.first, follows });
            }
        }
        for entry in entries.iter().rev().take(SIDE_NAMES_MAX) {
            let name = entry.publication.position();
            if !self.passes(name) {
                side.names.insert(name, entry.operation);
            }
        }
        let last = name_in(lineage, dropped).filter(|last| owed && !self.sides.has_taken(*last));
        self.sides.union(side);
        // The last dropped position is enough: a client that has passed it has seen the earlier ones, or was
        // told that they are gone.
        if let Some(last) = last.filter(|last| self.is_aside(*last)) {
            self.begin_gap(last);
        }
    }

    /// Updates the gaps when this line stays and another one goes, because they had parted or because this
    /// one continues the other. Gaps of the staying line remain. A gap that only clients of the other line
    /// were told of begins here anew. That isn't needed if the other line has `dropped` everything up to the
    /// gap since: a client that has passed what was dropped was told of the gap, too.
    pub(super) fn note_gone(&mut self, stays: &OfLine, (goes, dropped): (&OfLine, u64)) {
        for (last, before) in &goes.gone {
            let known = stays.gone.contains_key(last) || stays.has_taken(*last);
            let told = (1..=dropped).contains(before);
            if !known && !told && self.is_aside(*last) {
                self.begin_gap(*last);
            } else {
                add(&mut self.sides.gone, [(*last, 0)]);
            }
        }
        if !stays.gone.is_empty() {
            add(&mut self.sides.gone, stays.gone.iter().map(|(last, before)| (*last, *before)));
        }
        self.shorten_gone();
    }

    /// Updates the gaps after a copy of the same line was merged; before that, this line `stood` at an
    /// offset. A gap that both knew remains. If only one knew it, clients of the other may have passed it
    /// without being told, so it begins here anew. But if the copy came from the slot's `owner`, its clients
    /// were told.
    pub(super) fn join_gone(&mut self, ours: (&OfLine, u64), theirs: (&OfLine, bool)) {
        let ((ours, stood), (theirs, owner)) = (ours, theirs);
        let mut untold = Vec::new();
        for (last, before) in &theirs.gone {
            let known = owner || ours.gone.contains_key(last) || ours.has_taken(*last);
            if stood >= *before && !known && self.is_aside(*last) {
                untold.push(*last);
            }
        }
        for (last, before) in &ours.gone {
            if !theirs.gone.contains_key(last) && stood < *before && *before <= self.top {
                untold.push(*last);
            }
        }
        for line in [ours, theirs].into_iter().filter(|line| !line.gone.is_empty()) {
            add(&mut self.sides.gone, line.gone.iter().map(|(last, before)| (*last, *before)));
        }
        untold.into_iter().for_each(|last| self.begin_gap(last));
        self.shorten_gone();
    }

    /// Whether a name is on a line that had parted from this one before it. Also true if that line is
    /// forgotten.
    fn is_aside(&self, name: Position) -> bool {
        self.descend(name, |_, _| ()).is_none_or(|parted| parted < name.offset)
    }

    fn begin_gap(&mut self, last: Position) {
        if without(Rule::GapIsTold) {
            return;
        }
        self.sides.gone.insert(last, self.top + 1);
        self.taken_over = true;
        self.shorten_gone();
    }

    /// Call this before publications with these names on other lines are appended here. The owners of this line didn't
    /// know them, so they haven't told their clients of the gaps before them either. These gaps begin here anew.
    pub fn tell_gaps_before(&mut self, names: impl Iterator<Item = Position>) {
        if self.sides.gone.is_empty() {
            return;
        }
        let last: BTreeMap<StreamEpoch, u64> =
            names.map(|name| (name.epoch, name.offset)).collect();
        // These lines themselves may be forgotten.
        let mut passed = last.clone();
        for (epoch, offset) in last {
            self.descend(Position { epoch, offset }, |epoch, offsets| {
                add(&mut passed, [(epoch, *offsets.end())]);
            });
        }
        let gone = self.sides.gone.iter();
        let untold = gone.filter(|(last, before)| **before > 0 && reaches(&passed, **last));
        let untold: Vec<Position> = untold.map(|(last, _)| *last).collect();
        untold.into_iter().for_each(|last| self.begin_gap(last));
    }

    /// Forgets the oldest gaps above the limit. Then no position before them resumes, whatever its client has
    /// seen.
    fn shorten_gone(&mut self) {
        while self.sides.gone.len() > SIDES_MAX
            && let Some((_, before)) = self.sides.gone.pop_first()
        {
            self.gap = self.gap.max(before);
        }
    }

    /// Forgets sides that parted before the oldest publication that is kept: no position on them resumes. The
    /// stream still remembers the gaps and which publications it has taken in, so that it announces no gap
    /// twice. Returns whether anything was forgotten.
    pub(super) fn forget_sides(&mut self) -> bool {
        self.sides.tidy();
        let KnownSides { epochs, names, taken, .. } = &*self.sides;
        if epochs.is_empty() && names.is_empty() && taken.is_empty() {
            return false;
        }
        let ends = self.lineage.iter().enumerate().map(|(at, start)| (start.epoch, self.end(at)));
        let ends: HashMap<StreamEpoch, u64> = ends.collect();
        let before = (epochs.len(), names.len(), taken.len());
        let parted = self.sides.parted(&ends);
        let low = self.low;
        let KnownSides { epochs, names, taken, .. } = &mut *self.sides;
        taken.retain(|epoch, upto| ends.get(epoch).is_none_or(|end| *upto > *end));
        epochs.retain(|epoch, _| {
            let kept = parted.get(epoch).copied().flatten().is_some_and(|parted| parted >= low);
            !ends.contains_key(epoch) && kept
        });
        names.retain(|name, _| match ends.get(&name.epoch) {
            Some(end) => name.offset > *end && *end >= low,
            None => epochs.contains_key(&name.epoch),
        });
        before != (epochs.len(), names.len(), taken.len())
    }
}

/// Adds numbers to a map. If a key has two, the greater one stays.
fn add<K: Ord>(all: &mut BTreeMap<K, u64>, more: impl IntoIterator<Item = (K, u64)>) {
    for (key, number) in more {
        let known = all.entry(key).or_default();
        *known = number.max(*known);
    }
}

/// Whether a name is within what was taken in of its epoch.
fn reaches(taken: &BTreeMap<StreamEpoch, u64>, name: Position) -> bool {
    taken.get(&name.epoch).is_some_and(|upto| *upto >= name.offset)
}
