//! The outcome of one run or of all runs, and the rare things that must happen in a set of runs.
use std::collections::BTreeMap;
use std::fmt;

use orbweb::ownership::owner::SlotCounters;

/// Rare things that must happen in a set of runs; otherwise it has shown nothing about them.
const REQUIRED_MARKS: [&str; 45] = [
    "acknowledged when on disks",
    "attributes read",
    "claim incomplete",
    "claim rejected",
    "claim won",
    "closed for a dead node",
    "committed late by a spare",
    "counted",
    "crash",
    "crash amid a claim",
    "crash amid a copy",
    "crash before replicate",
    "crash with two keepers",
    "cut",
    "cut off alone",
    "deaf for ever",
    "duplicate suppressed",
    "fault of minutes",
    "fenced with changes pending",
    "guard outdated",
    "history linearizable",
    "history removed",
    "job given out",
    "join",
    "leave",
    "lock acquired",
    "mute for ever",
    "one-way cut",
    "parked, then served",
    "pause",
    "position recovered",
    "question deferred to a commit",
    "read checked",
    "refused for want of memory",
    "refused to tell of a dead node",
    "repeated by key",
    "restart",
    "snapshot, then tail",
    "split",
    "stray adopted",
    "subscribed and published in one breath",
    "subscriber told of a gap",
    "subscribers counted exactly",
    "taught before up",
    "user changed",
];

/// The classes of faults that a run causes.
const FAULT_MARKS: [&str; 17] = [
    "crash",
    "restart",
    "pause",
    "taken for dead",
    "join",
    "leave",
    "cut",
    "cut off alone",
    "split",
    "fault of minutes",
    "one-way cut",
    "mute for ever",
    "deaf for ever",
    "two out for ever",
    "frame lost",
    "frame twice",
    "frame overtook others",
];

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) runs: u64,
    pub(crate) virtual_ms: u64,
    pub(crate) acknowledged: u64,
    pub(crate) failed: u64,
    pub(crate) marks: BTreeMap<&'static str, u64>,
    pub(crate) fingerprint: u64,
}

impl Outcome {
    pub(crate) fn mark(&mut self, mark: &'static str, count: u64) {
        if count > 0 {
            *self.marks.entry(mark).or_insert(0) += count;
        }
    }

    /// Marks what happened between two events, by the node's own counts.
    pub(crate) fn mark_counts(&mut self, before: SlotCounters, after: SlotCounters) {
        for (mark, before, after) in [
            ("claim won", before.slots_won, after.slots_won),
            ("claim rejected", before.slots_rejected, after.slots_rejected),
            ("claim incomplete", before.slots_won_incomplete, after.slots_won_incomplete),
            ("fenced with changes pending", before.changes_fenced, after.changes_fenced),
            ("snapshot, then tail", before.snapshots_pulled, after.snapshots_pulled),
            ("committed late by a spare", before.substitutes_added, after.substitutes_added),
            ("parked, then served", before.requests_unparked, after.requests_unparked),
            ("duplicate suppressed", before.duplicate_operations, after.duplicate_operations),
            ("question deferred to a commit", before.queries_deferred, after.queries_deferred),
            ("stray adopted", before.publications_reappended, after.publications_reappended),
            ("refused for want of memory", before.refused_for_memory, after.refused_for_memory),
        ] {
            self.mark(mark, after - before);
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.runs += other.runs;
        self.virtual_ms += other.virtual_ms;
        self.acknowledged += other.acknowledged;
        self.failed += other.failed;
        self.fingerprint = self.fingerprint.wrapping_add(other.fingerprint);
        for (mark, count) in &other.marks {
            self.mark(mark, *count);
        }
    }

    pub(crate) fn missing_marks(&self) -> Vec<&'static str> {
        REQUIRED_MARKS.into_iter().filter(|mark| !self.marks.contains_key(mark)).collect()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.virtual_ms as f64 / 3_600_000.0;
        writeln!(
            f,
            "{} runs passed: {hours:.2} virtual hours, {} publications and {} changes of users \
             acknowledged, {} unknown",
            self.runs,
            self.acknowledged,
            self.marks.get("user changed").unwrap_or(&0),
            self.failed
        )?;
        writeln!(f, "faults:")?;
        for fault in FAULT_MARKS {
            writeln!(f, "  {fault}: {}", self.marks.get(fault).unwrap_or(&0))?;
        }
        writeln!(f, "what came of them:")?;
        for (mark, count) in self.marks.iter().filter(|(mark, _)| !FAULT_MARKS.contains(mark)) {
            writeln!(f, "  {mark}: {count}")?;
        }
        writeln!(f, "fingerprint of all that nodes sent and answered: {:016x}", self.fingerprint)
    }
}
