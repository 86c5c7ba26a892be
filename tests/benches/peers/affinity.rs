//! Shares out the cores between the load generator and the servers, if the generator gets one for itself.
use anyhow::{Result, ensure};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The cores that this process may use, shared out.
pub(crate) struct CpuAffinity {
    generator: CpuSet,
    servers: CpuSet,
}

impl CpuAffinity {
    /// The last core for the generator, the others for the servers.
    pub(crate) fn isolate_generator() -> Result<Self> {
        let mut servers = sched_getaffinity(None)?;
        let last = (0..CpuSet::MAX_CPU).rfind(|&core| servers.is_set(core));
        let mut generator = CpuSet::new();
        if let Some(core) = last {
            generator.set(core);
            servers.unset(core);
        }
        ensure!(servers.count() > 0, "--apart needs two cores, and there is one");
        Ok(Self { generator, servers })
    }

    /// Starts servers on their cores: a new process runs where the one that starts it does.
    pub(crate) fn start<T>(&self, start: impl FnOnce() -> Result<T>) -> Result<T> {
        sched_setaffinity(None, &self.servers)?;
        let started = start();
        sched_setaffinity(None, &self.generator)?;
        started
    }
}
