//! The statistics of one or more runs, with coverage marks: counts of the rare events that a set of runs must reach.
use std::collections::BTreeMap;
use std::fmt;

use orbweb_slots::owner::SlotCounters;

/// The marks that count injected faults.
const FAULT_MARKS: [&str; 17] = [
    "crash",
    "restart",
    "pause",
    "falsely declared dead",
    "join",
    "leave",
    "link cut",
    "node isolated",
    "network partition",
    "minutes-long fault",
    "one-way cut",
    "permanent outbound loss",
    "permanent inbound loss",
    "two nodes permanently unreachable",
    "frame lost",
    "frame duplicated",
    "frame reordered",
];

/// The statistics of one run, or the sum over several runs.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub runs: u64,
    pub virtual_ms: u64,
    pub acknowledged: u64,
    pub failed: u64,
    pub marks: BTreeMap<&'static str, u64>,
    pub fingerprint: u64,
}

impl Outcome {
    pub fn mark(&mut self, mark: &'static str, count: u64) {
        if count > 0 {
            *self.marks.entry(mark).or_insert(0) += count;
        }
    }

    /// Adds coverage marks from the change of a node's own counters between two events.
    pub fn mark_counts(&mut self, before: SlotCounters, after: SlotCounters) {
        for (mark, before, after) in [
            ("claim won", before.replication.slots_won, after.replication.slots_won),
            ("claim rejected", before.replication.slots_rejected, after.replication.slots_rejected),
            (
                "claim incomplete",
                before.replication.slots_won_incomplete,
                after.replication.slots_won_incomplete,
            ),
            (
                "fenced with changes pending",
                before.replication.changes_fenced,
                after.replication.changes_fenced,
            ),
            (
                "snapshot, then tail",
                before.replication.snapshots_pulled,
                after.replication.snapshots_pulled,
            ),
            (
                "committed by a substitute follower",
                before.replication.substitutes_added,
                after.replication.substitutes_added,
            ),
            (
                "snapshot revoked",
                before.replication.snapshots_revoked,
                after.replication.snapshots_revoked,
            ),
            ("parked, then served", before.requests_unparked, after.requests_unparked),
            ("duplicate suppressed", before.duplicate_operations, after.duplicate_operations),
            ("query deferred until commit", before.queries_deferred, after.queries_deferred),
            (
                "orphaned replica adopted",
                before.publications_reappended,
                after.publications_reappended,
            ),
            ("refused: out of memory", before.refused_for_memory, after.refused_for_memory),
        ] {
            self.mark(mark, after - before);
        }
    }

    pub fn add(&mut self, other: &Self) {
        self.runs += other.runs;
        self.virtual_ms += other.virtual_ms;
        self.acknowledged += other.acknowledged;
        self.failed += other.failed;
        self.fingerprint = self.fingerprint.wrapping_add(other.fingerprint);
        for (mark, count) in &other.marks {
            self.mark(mark, *count);
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.virtual_ms as f64 / 3_600_000.0;
        writeln!(
            f,
            "{} runs passed: {hours:.2} virtual hours, {} publications and {} user changes \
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
        writeln!(f, "effects:")?;
        for (mark, count) in self.marks.iter().filter(|(mark, _)| !FAULT_MARKS.contains(mark)) {
            writeln!(f, "  {mark}: {count}")?;
        }
        writeln!(f, "fingerprint of all frames and responses: {:016x}", self.fingerprint)
    }
}
