//! Compaction of the write-ahead log: tracks which slots need each segment file, and picks the slots to rewrite so that
//! the oldest file can be deleted.
//!
//! A slot needs all files from the one in which its data starts. So the oldest file is deleted once all slots that
//! start there have been rewritten at the end of the log. That takes space before it frees any. So not too many slots
//! may start in one file, and the last free space of a volume is reserved for compaction.
use std::collections::BTreeMap;

use orbweb_protocol::ids::Slot;
use orbweb_protocol::slot_set::SlotSet;
use orbweb_slots::replay::RecoveredState;

/// The size at which the log rolls over to a new file. Each file is read as a whole.
pub(super) const SEGMENT_BYTES: u64 = 16 << 20;
/// After this long, the live data in a file is rewritten, so that expired payloads are deleted.
const SEGMENT_AGE_MAX_MS: u64 = 3_600_000;

/// A file of the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentFile {
    pub(super) bytes: u64,
    /// The cluster time at which the file was created.
    pub(super) created_at_ms: u64,
}

/// What a record means for the earlier files of its slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Written {
    /// It starts a snapshot that is complete after the same write, and supersedes them.
    Snapshot,
    /// It starts a snapshot that takes several writes.
    FirstPart,
    /// It completes that snapshot, which supersedes the files before its first part.
    LastPart,
    /// The slot still needs them.
    Other,
}

/// The segment files of a log, and the file in which each slot starts.
#[derive(Debug)]
pub(super) struct SegmentIndex {
    pub(super) segments: BTreeMap<u64, SegmentFile>,
    /// The file in which each slot's data starts. The slot needs no earlier file.
    first_segments: BTreeMap<Slot, u64>,
    /// The inverse, without empty sets. Each write asks for the oldest file's slots, and mustn't walk all of them.
    slots_by_first_segment: BTreeMap<u64, SlotSet>,
    /// Files of earlier runs that no slot needs.
    pub(super) unneeded: Vec<u64>,
    /// The approximate size of the live data.
    live_bytes: u64,
    /// The size of each large slot. All others count as equal.
    pub(super) large_slots: BTreeMap<Slot, u64>,
    /// The slot whose snapshot is unfinished, and the file with its first part.
    rewrite: Option<(Slot, u64)>,
    /// The volume's free space at the last check. Only a write updates it, because the check may block.
    pub(super) free_bytes: u64,
    /// The newest file when slots were last *spread*: moved out of a file in which too many start.
    last_spread_segment: u64,
    /// [`SEGMENT_BYTES`], or less in tests.
    pub(super) segment_bytes: u64,
}

impl SegmentIndex {
    /// Indexes the files of earlier runs, from which `on_disk` was read. `next` is the first file that this run writes.
    pub(super) fn new(files: &[u64], next: u64, on_disk: &RecoveredState) -> Self {
        let sizes = on_disk.files();
        let segment_file = |number: &u64| {
            (
                *number,
                SegmentFile { bytes: sizes.get(number).copied().unwrap_or(0), created_at_ms: 0 },
            )
        };
        let ranges: Vec<(u64, u64)> =
            on_disk.required_files().filter_map(|(_, ranges)| ranges).collect();
        let is_needed =
            |file: &u64| ranges.iter().any(|(first, last)| (first..=last).contains(&file));

        let mut index = Self {
            segments: files.iter().map(segment_file).collect(),
            first_segments: BTreeMap::new(),
            slots_by_first_segment: BTreeMap::new(),
            unneeded: sizes.keys().copied().filter(|file| !is_needed(file)).collect(),
            live_bytes: 0,
            large_slots: BTreeMap::new(),
            rewrite: None,
            free_bytes: u64::MAX,
            last_spread_segment: next,
            segment_bytes: SEGMENT_BYTES,
        };
        for (slot, ranges) in on_disk.required_files() {
            index.set_first_segment(slot, ranges.map_or(next, |ranges| ranges.0));
        }
        index
    }

    fn set_first_segment(&mut self, slot: Slot, file: u64) {
        if let Some(previous) = self.first_segments.insert(slot, file)
            && let Some(slots) = self.slots_by_first_segment.get_mut(&previous)
        {
            slots.remove(slot);
            if slots.is_empty() {
                self.slots_by_first_segment.remove(&previous);
            }
        }
        self.slots_by_first_segment.entry(file).or_default().insert(slot);
    }

    /// The slots that have data in the log.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.first_segments.keys().copied()
    }

    /// The total size of all files.
    pub(super) fn bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.bytes).sum()
    }

    /// Sets the approximate size of the live data.
    pub(super) fn set_live_bytes(&mut self, bytes: u64) {
        self.live_bytes = bytes;
    }

    /// Records that a file has data of a slot.
    pub(super) fn record_slot(&mut self, slot: Slot, file: u64, written: Written) {
        if !self.first_segments.contains_key(&slot) {
            self.set_first_segment(slot, file);
        }

        let rewrite = self.rewrite.take_if(|it| it.0 == slot && written != Written::Other);
        match (written, rewrite) {
            (Written::Snapshot, _) => self.set_first_segment(slot, file),
            (Written::FirstPart, _) => self.rewrite = Some((slot, file)),
            (Written::LastPart, Some((_, first))) => self.set_first_segment(slot, first),
            (Written::LastPart | Written::Other, _) => {}
        }
    }

    /// The files that no slot needs any more, except the last one.
    pub(super) fn obsolete(&self) -> Vec<u64> {
        let last = self.segments.last_key_value().map_or(0, |(last, _)| *last);
        let first =
            self.slots_by_first_segment.keys().next().map_or(last, |first| last.min(*first));
        self.segments.range(..first).map(|(number, _)| *number).collect()
    }

    /// Takes the files of earlier runs that no slot needs, such as those of a run that was killed.
    pub(super) fn take_unneeded(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.unneeded)
    }

    /// Retains all files of earlier runs until every slot is rewritten, because a power loss may still change the last
    /// one.
    pub(super) fn retain_all(&mut self) {
        let first = self.segments.first_key_value().map_or(0, |(first, _)| *first);
        for slot in Vec::from_iter(self.slots()) {
            self.set_first_segment(slot, first);
        }
        self.unneeded.clear();
    }

    /// The slots whose data starts in the oldest file.
    pub(super) fn oldest_slots(&self) -> SlotSet {
        let oldest = self.segments.first_key_value().map_or(0, |(oldest, _)| *oldest);
        self.slots_by_first_segment.get(&oldest).cloned().unwrap_or_default()
    }

    /// The estimated bytes to write before the oldest file can be deleted.
    fn compaction_cost(&self) -> u64 {
        let oldest = self.oldest_slots();
        let is_unstarted =
            |slot| oldest.contains(slot) && self.rewrite.is_none_or(|it| it.0 != slot);
        let unstarted = self.large_slots.iter().filter(|(slot, _)| is_unstarted(**slot));
        self.cost_of_small_slots() + unstarted.map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// The part of that cost that can be divided.
    fn cost_of_small_slots(&self) -> u64 {
        let bytes = self.live_bytes.saturating_sub(self.large_slots.values().sum());
        let slots = self.first_segments.len().saturating_sub(self.large_slots.len()).max(1);
        let oldest = self.oldest_slots();
        let large = self.large_slots.keys().filter(|slot| oldest.contains(**slot)).count();
        bytes * (oldest.len() - large) as u64 / slots as u64
    }

    /// Whether so much is obsolete that rewriting the oldest slots frees more space than it takes.
    fn is_worth_compacting(&self) -> bool {
        let threshold = (self.live_bytes / 4).clamp(self.segment_bytes / 16, self.segment_bytes);
        self.bytes() > self.live_bytes + threshold
    }

    /// The free space that a write needs. It is reserved, so that the log can be compacted when data has expired.
    pub(super) fn reserved_bytes(&self) -> u64 {
        (self.compaction_cost() + self.segment_bytes / 4).min(self.bytes())
    }

    /// Returns the slots to rewrite at this cluster time. Compaction is due if the log is more than twice as large as
    /// the live data, the volume is low on space, the oldest file is old, or too many slots start in it.
    pub(super) fn slots_to_compact(&mut self, cluster_time_ms: u64) -> Vec<Slot> {
        let Some((_, segment)) = self.segments.first_key_value() else { return vec![] };
        let margin_bytes = 2 * self.segment_bytes;
        let too_old = cluster_time_ms.saturating_sub(segment.created_at_ms) >= SEGMENT_AGE_MAX_MS;
        let too_large = self.bytes() > 2 * self.live_bytes + margin_bytes;
        let low_on_space =
            self.is_worth_compacting() && self.free_bytes < self.compaction_cost() + margin_bytes;
        match too_old || too_large || low_on_space {
            true => self.oldest_slots().iter().collect(),
            false => self.slots_to_spread(),
        }
    }

    /// If too many slots start in the oldest file, returns some of them, once for each new file.
    fn slots_to_spread(&mut self) -> Vec<Slot> {
        let last = self.segments.last_key_value().map_or(0, |(last, _)| *last);
        let (cost, segment) = (self.cost_of_small_slots(), self.segment_bytes);
        let cost_max = if self.free_bytes < 4 * segment { segment / 2 } else { 2 * segment };
        if last <= self.last_spread_segment || cost <= cost_max {
            return vec![];
        }
        self.last_spread_segment = last;
        let mut slots = Vec::from_iter(self.oldest_slots().iter());
        slots.retain(|slot| !self.large_slots.contains_key(slot));
        let moved = slots.len() as u64 * (segment / 2) / cost;
        slots.truncate(moved.max(1) as usize);
        slots
    }
}

#[cfg(test)]
mod tests;
