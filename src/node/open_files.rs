//! The limit of open files. Each connection needs one file, and a process may usually open only
//! 1,024 unless it asks for more.
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::gateway::ConnectionLimits;

/// Maximum number of files kept for the node itself: sockets and lifelines between nodes, pipes of
/// its runtime. If the limit is small, an eighth of it is kept, but never less than [`RESERVED_MIN`].
const RESERVED_MAX: u64 = 1024;
const RESERVED_MIN: u64 = 64;
/// Files for clients that don't count as connections: they speak HTTP, or are turned away.
const UNCOUNTED_SOCKETS_MAX: u64 = 8192 + 16;
/// The files that a process may have if its hard limit names no number.
/// macOS means its `OPEN_MAX`, and refuses more.
const UNLIMITED_FALLBACK: u64 = if cfg!(target_os = "macos") { 10_240 } else { u64::MAX };

/// Raises the limit of open files as far as `connections_max` clients need it and the system
/// allows. Returns how many files are for clients. The connections at the ports for `processes` get up to a quarter.
pub(super) fn raise_limit_for_clients(connections_max: u32, port_connections_max: u64) -> usize {
    let limit = getrlimit(Resource::Nofile);
    let needed =
        u64::from(connections_max) + port_connections_max + UNCOUNTED_SOCKETS_MAX + RESERVED_MAX;
    let raised = raised_limit(limit, needed);
    let files = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => raised.current,
        Err(error) => {
            tracing::warn!(%error, ?limit, "files.limit_not_raised");
            limit.current
        }
    };
    let files = files.unwrap_or(u64::MAX);
    usize::try_from(
        (files - reserved_files(files)).saturating_sub(port_connections_max.min(files / 4)),
    )
    .unwrap_or(usize::MAX)
}

/// Warns if there are too few files for `connections_max` clients.
pub(super) fn warn_if_too_low(limits: &ConnectionLimits, connections_max: u32) {
    if limits.limited_by_files {
        tracing::warn!(
            connections_max,
            reachable = limits.connections_max,
            remedy =
                "raise the hard limit of open files (LimitNOFILE, --ulimit nofile, ulimit -Hn)",
            "files.few"
        );
    }
}

/// Raises a limit to what is wanted and allowed. It never lowers one, because the operator had
/// reasons to set it higher.
fn raised_limit(limit: Rlimit, needed: u64) -> Rlimit {
    let hard_limit = limit.maximum.unwrap_or(UNLIMITED_FALLBACK);
    let current = limit.current.map(|current| current.max(needed.min(hard_limit)));
    Rlimit { current, ..limit }
}

fn reserved_files(files: u64) -> u64 {
    (files / 8).clamp(RESERVED_MIN, RESERVED_MAX).min(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_is_raised_as_far_as_needed_and_allowed() {
        let raised = |current, maximum| raised_limit(Rlimit { current, maximum }, 5_000).current;
        assert_eq!(raised(Some(1_024), Some(1_000_000)), Some(5_000));
        assert_eq!(raised(Some(1_024), None), Some(5_000));
        assert_eq!(raised(Some(1_024), Some(4_096)), Some(4_096));
        assert_eq!(raised(Some(20_000), Some(20_000)), Some(20_000));
        assert_eq!(raised(None, None), None);
    }

    #[test]
    fn the_node_reserves_files_for_itself() {
        assert_eq!([40, 256, 1_024, 100_000].map(reserved_files), [40, 64, 128, 1_024]);
    }
}
