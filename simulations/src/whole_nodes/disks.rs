//! The in-memory disks of the machines. A sync takes time, and a power loss may discard unsynced writes. A disk can be
//! damaged while its machine is off.
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use orbweb_storage::DataDirError;
use orbweb_storage::storage::{BoxedLogFiles, DiskFuture, DiskJob, Storage};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::sleep;

use simulator::disk::{Disk, Fault};

/// The duration of a sync, in milliseconds.
const SYNC_MS: RangeInclusive<u64> = 1..=10;

/// The one disk that a power loss damages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DamagedDisk {
    pub(crate) node: usize,
    pub(crate) damage: DiskDamage,
}

/// Damage to a disk while its machine is off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskDamage {
    /// The disk is replaced with an empty one.
    Lost,
    /// Some of its bits flip.
    BitFlips,
    /// It is restored from the last backup.
    StaleBackup,
}

impl DiskDamage {
    pub(crate) const ALL: [Self; 3] = [Self::Lost, Self::BitFlips, Self::StaleBackup];
}

impl fmt::Display for DiskDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lost => "loses its disk",
            Self::BitFlips => "has bit flips on its disk",
            Self::StaleBackup => "has its disk restored from a stale backup",
        })
    }
}

/// The disks of all machines, and their backups.
#[derive(Debug)]
pub(super) struct Disks {
    by_machine: BTreeMap<usize, Disk>,
    backups: BTreeMap<usize, Disk>,
    rng: StdRng,
}

impl Disks {
    pub(super) fn new(seed: u64) -> Self {
        let (by_machine, backups) = (BTreeMap::new(), BTreeMap::new());
        Self { by_machine, backups, rng: StdRng::seed_from_u64(seed ^ 0xd15c) }
    }

    /// Attaches a machine's disk to a process that starts on it.
    pub(super) fn attach(&mut self, machine: usize) -> Arc<dyn Storage> {
        let disk = self.by_machine.entry(machine).or_default().clone();
        Arc::new(AttachedDisk { disk, rng: Mutex::new(StdRng::seed_from_u64(self.rng.random())) })
    }

    /// Simulates a power loss. Later writes of the machine's old process are discarded.
    pub(super) fn lose_power(&mut self, machine: usize) {
        if let Some(disk) = self.by_machine.get_mut(&machine) {
            *disk = disk.snapshot();
            disk.lose_power(&mut self.rng);
        }
    }

    /// Gives a machine a copy of the disk of another.
    pub(super) fn copy(&mut self, from: usize, to: usize) {
        self.by_machine.insert(to, self.by_machine[&from].snapshot());
    }

    /// Makes a backup of all disks.
    pub(super) fn back_up(&mut self) {
        self.backups =
            self.by_machine.iter().map(|(machine, disk)| (*machine, disk.snapshot())).collect();
    }

    /// Damages the disk of a machine that is off.
    pub(super) fn damage(&mut self, machine: usize, damage: DiskDamage) {
        match (damage, self.by_machine.get(&machine), self.backups.get(&machine)) {
            (DiskDamage::BitFlips, Some(disk), _) => disk.flip_bit(&mut self.rng),
            (DiskDamage::StaleBackup, _, Some(backup)) => {
                let restored = backup.snapshot();
                restored.lose_power(&mut self.rng);
                self.by_machine.insert(machine, restored);
            }
            _ => _ = self.by_machine.remove(&machine),
        }
    }

    /// Sets or clears the fault of a machine's disk.
    pub(super) fn set_fault(&mut self, machine: usize, fault: Option<Fault>) {
        self.by_machine.entry(machine).or_default().set_fault(fault);
    }
}

/// A disk that is attached to a process.
#[derive(Debug)]
struct AttachedDisk {
    disk: Disk,
    rng: Mutex<StdRng>,
}

impl Storage for AttachedDisk {
    fn open(&self, _directory: &Path) -> Result<BoxedLogFiles, DataDirError> {
        Ok(Box::new(self.disk.clone()))
    }

    fn run(&self, work: DiskJob) -> DiskFuture {
        let mut rng = self.rng.lock().unwrap_or_else(PoisonError::into_inner);
        let sync_ms = rng.random_range(SYNC_MS) + self.disk.delay_ms();
        let sync = Duration::from_millis(sync_ms);
        let disk = self.disk.clone();
        work();
        Box::pin(async move {
            sleep(sync).await;
            disk.complete_sync();
        })
    }
}
