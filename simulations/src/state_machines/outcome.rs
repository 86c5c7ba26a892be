//! The statistics of one or more runs, with coverage marks: counts of the rare events that a set of runs must reach.
use std::collections::BTreeMap;
use std::fmt;

use orbweb_ownership::owner::SlotCounters;

/// The coverage marks that a set of runs must hit. Otherwise it proves nothing about these rare events.
const REQUIRED_MARKS: [&str; 49] = [
    "acknowledged after fsync",
    "attributes read",
    "claim incomplete",
    "claim rejected",
    "claim won",
    "client of a dead node closed",
    "client closed after its node returned",
    "message for a missing node",
    "onClose sent to a worker",
    "committed by a substitute follower",
    "counter incremented",
    "crash",
    "crash during a claim",
    "crash during a snapshot transfer",
    "crash before replicate",
    "crash with two backup nodes",
    "link cut",
    "node isolated",
    "permanent inbound loss",
    "duplicate suppressed",
    "minutes-long fault",
    "fenced with changes pending",
    "guard version outdated",
    "history linearizable",
    "history removed",
    "job leased",
    "job reserved by a script",
    "join",
    "leave",
    "lock acquired",
    "permanent outbound loss",
    "one-way cut",
    "parked, then served",
    "pause",
    "position recovered",
    "query deferred until commit",
    "read checked",
    "refused: out of memory",
    "report of a dead node denied",
    "retried with idempotency key",
    "restart",
    "snapshot, then tail",
    "network partition",
    "orphaned replica adopted",
    "published right after subscribing",
    "subscriber notified of a gap",
    "subscribers counted exactly",
    "learner caught up",
    "user changed",
];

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

    /// Adds coverage marks from the change of a node's own counters between two events.
    pub(crate) fn mark_counts(&mut self, before: SlotCounters, after: SlotCounters) {
        for (mark, before, after) in [
            ("claim won", before.slots_won, after.slots_won),
            ("claim rejected", before.slots_rejected, after.slots_rejected),
            ("claim incomplete", before.slots_won_incomplete, after.slots_won_incomplete),
            ("fenced with changes pending", before.changes_fenced, after.changes_fenced),
            ("snapshot, then tail", before.snapshots_pulled, after.snapshots_pulled),
            (
                "committed by a substitute follower",
                before.substitutes_added,
                after.substitutes_added,
            ),
            ("snapshot revoked", before.snapshots_revoked, after.snapshots_revoked),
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
