//! The cluster of a run, and the kind of its faults. The seed decides both.
use orbweb_replication::LEASE_MS;
use orbweb_replication::SyncPolicy;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Disks {
    None,
    /// A crash loses the changes of the last second.
    Lazy,
    /// The register is committed only once it is synced, and an item is acknowledged only once its owner has synced it.
    Default,
    /// Each change is committed only once it is synced.
    Synced,
}

impl Disks {
    pub(crate) fn policy(self) -> SyncPolicy {
        match self {
            Self::None | Self::Lazy => SyncPolicy::Periodic,
            Self::Default => SyncPolicy::BeforeAcknowledgement,
            Self::Synced => SyncPolicy::BeforeCommit,
        }
    }

    /// Whether all that is acknowledged is on a disk.
    pub(crate) fn are_durable(self) -> bool {
        self.policy() != SyncPolicy::Periodic
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Scenario {
    /// Nodes leave and join, one at a time. No slot may stop serving.
    Moves,
    /// One node at a time crashes, pauses or is cut off. Every read must be current.
    SingleFaults,
    /// All faults overlap, and only a side with a quorum serves. The register must be linearizable.
    Majority,
    /// All faults overlap, and each side of a partition may serve the list. No item may be lost, and the register
    /// must be linearizable.
    SplitBrain,
}

#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) scenario: Scenario,
    pub(crate) nodes: usize,
    pub(crate) slots: u16,
    /// The first slots stand for large ones.
    pub(crate) large_slots: u16,
    pub(crate) copies: u8,
    /// 0 = the nodes name none.
    pub(crate) zones: usize,
    pub(crate) needs_majority: bool,
    pub(crate) disks: Disks,
    pub(crate) replica_wait_ms: u64,
    /// The average silence after which a node counts as dead.
    pub(crate) failure_timeout_ms: u64,
    /// How long a full part of a snapshot occupies a link.
    pub(crate) part_ms: u64,
}

impl Config {
    pub(crate) fn random(scenario: Scenario, rng: &mut StdRng) -> Self {
        let nodes = pick(rng, &[3, 4, 5, 5]);
        let needs_majority = match scenario {
            Scenario::Majority => true,
            Scenario::SplitBrain => false,
            Scenario::Moves | Scenario::SingleFaults => rng.random(),
        };

        Self {
            scenario,
            nodes,
            slots: 8,
            large_slots: pick(rng, &[0, 0, 2]),
            copies: if nodes > 3 { pick(rng, &[2, 2, 2, 3]) } else { 2 },
            zones: pick(rng, &[0, 0, 0, 2, 3]),
            needs_majority,
            disks: pick(
                rng,
                &[Disks::None, Disks::Lazy, Disks::Default, Disks::Default, Disks::Synced],
            ),
            replica_wait_ms: pick(rng, &[4_000, 15_000]),
            failure_timeout_ms: pick(rng, &[400, 1_000, 3_000]),
            part_ms: pick(rng, &[5, 100, 400]),
        }
    }

    /// How old a read of the list may be. A new owner waits for its predecessor's lease only to serve the register, so
    /// the list is current only if a failure takes longer to detect than a lease lasts.
    pub(crate) fn list_staleness_ms(&self) -> u64 {
        if self.failure_timeout_ms < LEASE_MS { LEASE_MS } else { 0 }
    }
}

pub(crate) fn pick<T: Copy>(rng: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(rng).expect("there is a choice")
}
