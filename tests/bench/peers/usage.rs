//! Reads the CPU time and memory usage of processes from `/proc`.
use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result, ensure};

/// User and system CPU time of the processes and their descendants, in microseconds.
pub(crate) fn cpu_us(roots: &[u32]) -> Result<f64> {
    with_descendants(roots)?.into_iter().map(process_cpu_us).sum()
}

/// CPU time of this process alone, in microseconds.
pub(crate) fn own_cpu_us() -> Result<f64> {
    process_cpu_us(std::process::id())
}

/// Sums the scheduler's nanoseconds for the running threads. `stat` counts hundredths of a second, which is too coarse
/// for a short load.
fn process_cpu_us(pid: u32) -> Result<f64> {
    let mut nanos = 0;
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let path = thread?.path().join("schedstat");
        // The thread may have exited in the meantime.
        let Ok(text) = fs::read_to_string(&path) else { continue };
        let first = text.split(' ').next().and_then(|field| field.parse::<u64>().ok());
        nanos += first.with_context(|| format!("{}: {text}", path.display()))?;
    }
    ensure!(
        nanos > 0,
        "the kernel reports no CPU time for process {pid}: it needs CONFIG_SCHED_INFO"
    );
    Ok(nanos as f64 / 1e3)
}

/// Proportional set size (PSS) of the processes and their descendants, in bytes.
pub(crate) fn pss_bytes(roots: &[u32]) -> Result<u64> {
    with_descendants(roots)?.iter().map(|&pid| pss_of(pid)).sum()
}

/// The one-minute load average.
pub(crate) fn load() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().and_then(|value| value.parse().ok()).unwrap_or(f64::NAN)
}

/// The parent of each process.
fn parents() -> Result<BTreeMap<u32, u32>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
        // The process may have exited in the meantime.
        let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { continue };
        found
            .insert(pid, parse_parent(&stat).with_context(|| format!("/proc/{pid}/stat: {stat}"))?);
    }
    Ok(found)
}

/// In a `stat` line, the state and the parent follow the process name, which may contain any character.
fn parse_parent(stat: &str) -> Option<u32> {
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(1)?.parse().ok()
}

fn with_descendants(roots: &[u32]) -> Result<Vec<u32>> {
    let parents = parents()?;
    let mut found: Vec<_> = roots.iter().copied().filter(|pid| parents.contains_key(pid)).collect();
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        let children = parents.iter().filter(|(pid, of)| **of == parent && !roots.contains(pid));
        found.extend(children.map(|(&pid, _)| pid));
        next += 1;
    }
    Ok(found)
}

fn pss_of(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/smaps_rollup");
    let text = fs::read_to_string(&path).with_context(|| path.clone())?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"));
    let kilobytes = line.and_then(|rest| rest.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    Ok(kilobytes.with_context(|| format!("{path} has no Pss"))? * 1024)
}
