//! The memory available to this process: the smallest of its cgroup limits and the machine's physical memory. It is
//! read once, at startup.
use std::fs;
use std::path::{Path, PathBuf};

/// Bytes available to the process.
pub(super) fn available() -> u64 {
    let machine = physical_memory();
    let own_cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroup_limit(Path::new("/sys/fs/cgroup"), &own_cgroups)
        .map_or(machine, |limit| limit.min(machine))
}

#[cfg(target_os = "linux")]
fn physical_memory() -> u64 {
    let machine = rustix::system::sysinfo();
    (machine.totalram as u64).saturating_mul(u64::from(machine.mem_unit))
}

/// macOS exposes this only through a C API and the `sysctl` program. If that fails, a small machine is assumed.
#[cfg(not(target_os = "linux"))]
fn physical_memory() -> u64 {
    const FALLBACK_BYTES: u64 = 4 << 30;
    let output = std::process::Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output();
    let output = output.ok().and_then(|output| String::from_utf8(output.stdout).ok());
    output.and_then(|bytes| bytes.trim().parse().ok()).unwrap_or(FALLBACK_BYTES)
}

/// The smallest limit of the cgroups in `own_cgroups` and of their ancestors. `own_cgroups` has the format of
/// `/proc/self/cgroup`. If a container mounts only its own cgroup, the named directory is missing, and the limit is at
/// the root.
fn cgroup_limit(root: &Path, own_cgroups: &str) -> Option<u64> {
    let limits = own_cgroups.lines().filter_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next()?, parts.next()?.trim_start_matches('/'));
        let (mount, files) = match controllers {
            // Above `memory.high`, the kernel throttles the process until it hardly runs.
            "" => (root.to_owned(), &["memory.max", "memory.high"][..]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (root.join("memory"), &["memory.limit_in_bytes"][..])
            }
            _ => return None,
        };
        let dirs = Path::new(path).ancestors();
        // "max" stands for no limit. It isn't a number, so it is skipped.
        let limit = |path: PathBuf| fs::read_to_string(path).ok()?.trim().parse().ok();
        let paths = dirs.flat_map(|it| files.iter().map(move |file| it.join(file)));
        paths.filter_map(|path| limit(mount.join(path))).min()
    });
    limits.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cgroups(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            fs::write(path, text).expect("a file");
        }
        root
    }

    #[test]
    fn the_smallest_limit_in_the_hierarchy_applies() {
        let root = cgroups(&[
            ("memory.max", "max\n"),
            ("pod/memory.max", "1000\n"),
            ("pod/app/memory.max", "2000\n"),
        ]);
        assert_eq!(cgroup_limit(root.path(), "0::/pod/app\n"), Some(1_000));
        assert_eq!(cgroup_limit(root.path(), "0::/\n"), None);
    }

    #[test]
    fn memory_high_counts_like_memory_max() {
        let root = cgroups(&[("app/memory.max", "2000\n"), ("app/memory.high", "1000\n")]);
        assert_eq!(cgroup_limit(root.path(), "0::/app\n"), Some(1_000));
    }

    #[test]
    fn cgroup_v1_is_supported() {
        let root = cgroups(&[("memory/memory.limit_in_bytes", "3000\n")]);
        let own_cgroups = "9:name=systemd:/\n4:cpu,memory:/docker/abc\n0::/\n";
        assert_eq!(
            cgroup_limit(root.path(), own_cgroups),
            Some(3_000),
            "the container sees only its own"
        );
        assert_eq!(cgroup_limit(root.path(), "1:cpu:/\n"), None);
        assert_eq!(cgroup_limit(root.path(), ""), None);
    }

    #[test]
    fn every_machine_has_memory() {
        assert!(available() > 1 << 20);
    }
}
