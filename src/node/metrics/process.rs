//! The open files and resident memory of this process, as reported by the OS. On systems other than Linux, only the
//! file limit is available.
use std::fs;

use rustix::process::{Resource, getrlimit};

/// Returns the number of open files. Since Linux 6.2, it is the size of the directory. On older kernels the entries are
/// counted, which takes a few milliseconds with very many connections.
pub(super) fn files_open() -> Option<u64> {
    const FD_DIR: &str = "/proc/self/fd";
    match fs::metadata(FD_DIR).ok()?.len() {
        0 => Some(fs::read_dir(FD_DIR).ok()?.count() as u64),
        count => Some(count),
    }
}

/// Returns the open file limit, or `None` if it is unlimited.
pub(super) fn files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Returns the resident memory of the process in bytes.
pub(super) fn resident_bytes() -> Option<u64> {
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
