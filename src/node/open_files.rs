//! Raises the open file limit (`RLIMIT_NOFILE`). Each connection needs one file descriptor, and the default soft limit
//! is usually only 1,024.
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use orbweb_gateway::ConnectionLimits;

/// The maximum number of files reserved for the node itself: sockets and liveness connections to peers, and the
/// runtime's pipes. With a small limit, an eighth of it is reserved, but never less than [`RESERVED_MIN`].
const RESERVED_MAX: u64 = 1024;
const RESERVED_MIN: u64 = 64;
/// Files for client sockets that don't count as connections: HTTP connections, and those being rejected.
const UNCOUNTED_SOCKETS_MAX: u64 = 8192 + 16;
/// The ceiling to use if the hard limit is unlimited. On macOS that means `OPEN_MAX`, and higher values are refused.
const UNLIMITED_FALLBACK: u64 = if cfg!(target_os = "macos") { 10_240 } else { u64::MAX };

/// Raises the open file limit as far as `connections_max` clients need and the system allows. Returns the number of
/// files available to clients. The Redis and Workerman ports get `port_connections_max` files, but at most a
/// quarter.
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

/// Returns the limit raised to what is needed and allowed. Never lowers it, because the operator may have set it higher
/// on purpose.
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
