//! CPU affinity for `--apart`: pins the load generator to one core and the servers to the others.
use anyhow::{Result, ensure};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The cores that this process may use, divided between the generator and the servers.
pub(crate) struct CpuAffinity {
    generator: CpuSet,
    servers: CpuSet,
}

impl CpuAffinity {
    /// Assigns the last core to the generator and the others to the servers.
    pub(crate) fn isolate_generator() -> Result<Self> {
        let mut servers = sched_getaffinity(None)?;
        let last = (0..CpuSet::MAX_CPU).rfind(|&core| servers.is_set(core));
        let mut generator = CpuSet::new();
        if let Some(core) = last {
            generator.set(core);
            servers.unset(core);
        }
        ensure!(servers.count() > 0, "--apart needs at least two cores, but only one is available");
        Ok(Self { generator, servers })
    }

    /// Starts servers on their cores. A child process inherits the affinity of its parent.
    pub(crate) fn start<T>(&self, start: impl FnOnce() -> Result<T>) -> Result<T> {
        sched_setaffinity(None, &self.servers)?;
        let started = start();
        sched_setaffinity(None, &self.generator)?;
        started
    }
}
