//! The files of a log: what they are needed for, and what is written anew so that the oldest can go.
//!
//! A slot needs all files since the one in which its data begins. So the oldest file goes once all slots that begin there
//! have been written anew, behind the others. That takes room before it gives any. Hence no file may have the beginnings
//! of too many slots, and the last room of a volume is kept for this.
use std::collections::BTreeMap;

use crate::ownership::replay::RecoveredState;
use crate::protocol::ids::Slot;

/// A file is followed by the next one at this length in bytes. Each is read as a whole.
pub(super) const SEGMENT_BYTES: u64 = 16 << 20;
/// After so long, what still lives in a file is written anew, so that expired payloads go.
const SEGMENT_AGE_MAX_MS: u64 = 3_600_000;

/// A file of the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentFile {
    pub(super) bytes: u64,
    /// The age of the cluster when it was begun.
    pub(super) created_at_ms: u64,
}

/// See the module.
#[derive(Debug)]
pub(super) struct SegmentIndex {
    pub(super) segments: BTreeMap<u64, SegmentFile>,
    /// The file in which each slot's data begins. Earlier ones aren't needed for it.
    first_segments: BTreeMap<Slot, u64>,
    /// Files of earlier starts that no slot needs.
    pub(super) unneeded: Vec<u64>,
    /// About so many bytes live.
    live_bytes: u64,
    /// The volume had room for so many bytes when it was last looked at. Only a write may wait for that.
    pub(super) free_bytes: u64,
    /// The last file when slots were last moved out of a crowded one.
    last_spread_segment: u64,
    /// [`SEGMENT_BYTES`], or less in tests.
    pub(super) segment_bytes: u64,
}

impl SegmentIndex {
    /// The files of earlier starts, of which `kept` was read. `next` is the first file that this start writes.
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
        Self {
            segments: files.iter().map(segment_file).collect(),
            first_segments: on_disk
                .required_files()
                .map(|(slot, ranges)| (slot, ranges.map_or(next, |ranges| ranges.0)))
                .collect(),
            unneeded: sizes.keys().copied().filter(|file| !is_needed(file)).collect(),
            live_bytes: 0,
            free_bytes: u64::MAX,
            last_spread_segment: next,
            segment_bytes: SEGMENT_BYTES,
        }
    }

    /// The slots of which the files have something.
    pub(super) fn slots(&self) -> impl Iterator<Item = Slot> {
        self.first_segments.keys().copied()
    }

    /// The length of all files in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.bytes).sum()
    }

    /// Notes that about so many bytes live.
    pub(super) fn set_live_bytes(&mut self, bytes: u64) {
        self.live_bytes = bytes;
    }

    /// Notes that a file has something of a slot, and whether that takes the place of all before.
    pub(super) fn record_slot(&mut self, slot: Slot, file: u64, is_snapshot: bool) {
        let first_segment = self.first_segments.entry(slot).or_insert(file);
        *first_segment = if is_snapshot { file } else { *first_segment };
    }

    /// The files that no slot needs any more, but for the last one.
    pub(super) fn obsolete(&self) -> Vec<u64> {
        let last = self.segments.last_key_value().map_or(0, |(last, _)| *last);
        let first = self.first_segments.values().min().map_or(last, |first| last.min(*first));
        self.segments.range(..first).map(|(number, _)| *number).collect()
    }

    /// Takes the files of earlier starts that no slot needs, such as those of a start that was killed.
    pub(super) fn take_unneeded(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.unneeded)
    }

    /// Needs all files of earlier starts until everything is written anew: a power loss may change the last one.
    pub(super) fn retain_all(&mut self) {
        let first = self.segments.first_key_value().map_or(0, |(first, _)| *first);
        self.first_segments.values_mut().for_each(|first_segment| *first_segment = first);
        self.unneeded.clear();
    }

    /// The slots whose data begins in the oldest file.
    pub(super) fn oldest_slots(&self) -> Vec<Slot> {
        self.slots_in_oldest().collect()
    }

    fn slots_in_oldest(&self) -> impl Iterator<Item = Slot> {
        let oldest = self.segments.first_key_value().map_or(0, |(oldest, _)| *oldest);
        self.first_segments
            .iter()
            .filter(move |(_, first_segment)| **first_segment == oldest)
            .map(|(slot, _)| *slot)
    }

    /// Bytes to write before the oldest file can go.
    fn compaction_cost(&self) -> u64 {
        self.live_bytes * self.slots_in_oldest().count() as u64
            / self.first_segments.len().max(1) as u64
    }

    /// Whether so much is outdated that writing the oldest slots anew gives more room than it takes.
    fn is_worth_compacting(&self) -> bool {
        let threshold = (self.live_bytes / 4).clamp(self.segment_bytes / 16, self.segment_bytes);
        self.bytes() > self.live_bytes + threshold
    }

    /// How much room the volume lacks; `None` if something can be written. The last room is kept, so that the log can be
    /// tidied when data has expired.
    pub(super) fn space_shortfall(&self) -> Option<u64> {
        let reserved = (self.compaction_cost() + self.segment_bytes / 4).min(self.bytes());
        (self.free_bytes < reserved).then(|| reserved - self.free_bytes)
    }

    /// The slots to write anew when the cluster is so old: the log is more than twice as long as what lives, the volume
    /// has little room, or the oldest file is old or crowded.
    pub(super) fn slots_to_compact(&mut self, cluster_time_ms: u64) -> Vec<Slot> {
        let Some((_, segment)) = self.segments.first_key_value() else { return vec![] };
        let headroom = 2 * self.segment_bytes;
        let too_old = cluster_time_ms.saturating_sub(segment.created_at_ms) >= SEGMENT_AGE_MAX_MS;
        let too_large = self.bytes() > 2 * self.live_bytes + headroom;
        let low_on_space =
            self.is_worth_compacting() && self.free_bytes < self.compaction_cost() + headroom;
        match too_old || too_large || low_on_space {
            true => self.oldest_slots(),
            false => self.slots_to_spread(),
        }
    }

    /// Some slots of the oldest file, once for each new file, if most slots begin there.
    fn slots_to_spread(&mut self) -> Vec<Slot> {
        let last = self.segments.last_key_value().map_or(0, |(last, _)| *last);
        let (cost, segment) = (self.compaction_cost(), self.segment_bytes);
        let cost_max = if self.free_bytes < 4 * segment { segment / 2 } else { 2 * segment };
        if last <= self.last_spread_segment || cost <= cost_max {
            return vec![];
        }
        self.last_spread_segment = last;
        let mut slots = self.oldest_slots();
        let moved = slots.len() as u64 * (segment / 2) / cost;
        slots.truncate(moved.max(1) as usize);
        slots
    }
}

#[cfg(test)]
mod tests;
