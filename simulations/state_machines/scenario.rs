//! The names of all scenarios, and the events that they must reach.
use std::fmt;

use clap::ValueEnum;

/// A scenario selects the faults that a run may have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Scenario {
    /// Nodes join and leave while clients publish; nothing fails.
    Moves,
    /// Nodes crash, pause and restart one at a time, each after the replicas are restored. Links lose nothing. Nothing
    /// may be lost or duplicated, every position must be recovered, and no read may be stale.
    Crashes,
    /// Nodes join, leave, pause, and are falsely declared dead; frames are lost and links are cut. No node dies, so no
    /// acknowledged write may be lost.
    Storms,
    /// All faults at once.
    Chaos,
    /// All nodes repeatedly lose power at once, and restart from their disks. What was acknowledged must
    /// survive. What was acknowledged before the last sync must do so even if one disk is lost.
    Blackouts,
    /// Processes use counters, locks and job queues under the faults of `crashes`, `storms`, `chaos` or `blackouts`.
    /// With `crashes`, nodes are also partitioned, alone or in groups. Values must behave like a single replica.
    Values,
}

impl Scenario {
    /// Whether two nodes never serve a slot at once, and no acknowledged write is lost.
    pub(crate) fn is_strict(self) -> bool {
        matches!(self, Self::Moves | Self::Crashes)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no scenario is hidden from the command line");
        f.write_str(value.get_name())
    }
}

/// The coverage marks that a set of runs must hit. Otherwise it proves nothing about these rare events.
pub(crate) const REQUIRED_MARKS: &[&str] = &[
    "acknowledged after fsync",
    "attributes read",
    "blackout without an excuse",
    "claim incomplete",
    "claim rejected",
    "claim won",
    "committed by a substitute follower",
    "counter incremented",
    "crash",
    "crash during a claim",
    "crash during a snapshot transfer",
    "crash before replicate",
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
    "live node reported dead",
    "lock acquired",
    "permanent outbound loss",
    "one-way cut",
    "parked, then served",
    "pause",
    "position recovered",
    "query deferred until commit",
    "read checked",
    "refused: out of memory",
    "retried with idempotency key",
    "restart",
    "snapshot, then tail",
    "network partition",
    "orphaned replica adopted",
    "published right after subscribing",
    "learner caught up",
    "user changed",
];
