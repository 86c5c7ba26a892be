//! Reads the CPU time and memory usage of processes from `/proc`.
use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result};

/// User and system CPU time of the processes and their descendants, in microseconds.
pub(crate) fn cpu_us(roots: &[u32]) -> Result<f64> {
    let all = processes()?;
    Ok(ticks_to_micros(with_descendants(&all, roots).iter().map(|pid| all[pid].ticks).sum()))
}

/// CPU time of this process alone, in microseconds.
pub(crate) fn own_cpu_us() -> Result<f64> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let own = parse_stat(&stat).with_context(|| format!("/proc/self/stat: {stat}"))?;
    Ok(ticks_to_micros(own.ticks))
}

fn ticks_to_micros(ticks: u64) -> f64 {
    ticks as f64 * 1e6 / rustix::param::clock_ticks_per_second() as f64
}

/// Proportional set size (PSS) of the processes and their descendants, in bytes.
pub(crate) fn pss_bytes(roots: &[u32]) -> Result<u64> {
    with_descendants(&processes()?, roots).iter().map(|&pid| pss_of(pid)).sum()
}

/// The one-minute load average.
pub(crate) fn load() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().and_then(|value| value.parse().ok()).unwrap_or(f64::NAN)
}

struct Process {
    parent: u32,
    ticks: u64,
}

fn processes() -> Result<BTreeMap<u32, Process>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
        // The process may have exited in the meantime.
        let Ok(stat) = fs::read_to_string(format!("/proc/{pid}/stat")) else { continue };
        found.insert(pid, parse_stat(&stat).with_context(|| format!("/proc/{pid}/stat: {stat}"))?);
    }
    Ok(found)
}

/// Parses a `stat` line. Fields 3 and up follow the process name, which may contain any character.
fn parse_stat(stat: &str) -> Option<Process> {
    let fields: Vec<_> = stat.rsplit_once(')')?.1.split_ascii_whitespace().collect();
    let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    // The process's own time, plus that of its reaped children.
    let ticks = number(14)? + number(15)? + number(16)? + number(17)?;
    Some(Process { parent: number(4)?.try_into().ok()?, ticks })
}

fn with_descendants(all: &BTreeMap<u32, Process>, roots: &[u32]) -> Vec<u32> {
    let mut found: Vec<_> = roots.iter().copied().filter(|pid| all.contains_key(pid)).collect();
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        found.extend(
            all.iter()
                .filter(|(pid, process_info)| process_info.parent == parent && !roots.contains(pid))
                .map(|(&pid, _)| pid),
        );
        next += 1;
    }
    found
}

fn pss_of(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/smaps_rollup");
    let text = fs::read_to_string(&path).with_context(|| path.clone())?;
    let line = text.lines().find_map(|line| line.strip_prefix("Pss:"));
    let kilobytes = line.and_then(|rest| rest.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    Ok(kilobytes.with_context(|| format!("{path} has no Pss"))? * 1024)
}
