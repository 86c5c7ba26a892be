//! The metrics of this process. On systems other than Linux, the OS reports neither the open files nor the resident
//! memory.
use std::fs;

use rustix::process::{Resource, getrlimit};

use super::{Encoder, Metrics, counter, gauge};
use crate::log;

/// The metrics of this process.
#[derive(Debug)]
pub struct ProcessMetrics;

impl Metrics for ProcessMetrics {
    fn encode(&self, encoder: &mut Encoder<'_>) {
        crate::metrics! { encoder,
            /// Log lines that couldn't be written. Any: the log's disk is full, or the program that reads the log has
            /// exited or is too slow
            "orbweb_log_lines_lost" => counter(log::lines_lost()),
            /// Tasks that panicked because of a bug in Orbweb. Any: report the thread.panicked event from the log
            "orbweb_task_panics" => counter(log::panics()),
        }
        if let Some(bytes) = resident_bytes() {
            crate::metrics! { encoder,
                /// Resident memory of the process in bytes. Above orbweb_memory_max: lower memory_max
                "orbweb_memory_resident" => gauge(bytes),
            }
        }
        if let Some(count) = files_open() {
            crate::metrics! { encoder,
                /// Open files of the process; each client uses one. Near orbweb_files_max: raise the limit, or add
                /// nodes
                "orbweb_files_open" => gauge(count),
            }
        }
        if let Some(limit) = files_max() {
            crate::metrics! { encoder,
                /// Open file limit of the process. Below the expected number of clients: raise the limit
                "orbweb_files_max" => gauge(limit),
            }
        }
    }
}

/// Returns the number of open files. Since Linux 6.2, it is the size of the directory. On older kernels the entries are
/// counted, which takes a few milliseconds with very many connections.
fn files_open() -> Option<u64> {
    const FD_DIR: &str = "/proc/self/fd";
    match fs::metadata(FD_DIR).ok()?.len() {
        0 => Some(fs::read_dir(FD_DIR).ok()?.count() as u64),
        count => Some(count),
    }
}

/// Returns the open file limit, or `None` if it is unlimited.
fn files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Returns the resident memory of the process in bytes.
fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kilobytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kilobytes << 10)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_os_reports_open_files_and_resident_memory() {
        let before = files_open().expect("Linux reports it");
        let files: Vec<_> = (0..50).map(|_| fs::File::open("/proc/self/stat")).collect();
        assert!(
            files_open().expect("Linux reports it") >= before.max(50),
            "{before} before {} more",
            files.len()
        );
        assert!(files_max().is_none_or(|max| max > before));
        assert!(resident_bytes().expect("Linux reports it") > 1 << 20);
    }
}
