//! Starts `orbweb` processes, and polls for conditions.
mod backends;
mod node;
mod process;

use std::thread::sleep;
use std::time::{Duration, Instant};

pub(crate) use backends::MockBackends;
pub(crate) use node::{API_KEY, MESH, Node, TOKEN_SECRET, cluster, cluster_with};
pub(crate) use process::Process;

/// How long a test waits for anything. Only a failing test waits this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// The initial and the maximum backoff between two polls of a log file or a node.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// Repeats `attempt` until it succeeds. After [`TIMEOUT`], returns its last error.
pub(crate) fn eventually<T>(attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    eventually_while(|| Ok(()), attempt)
}

/// Like [`eventually`], but fails as soon as `precondition` fails.
pub(crate) fn eventually_while<T>(
    precondition: impl Fn() -> anyhow::Result<()>,
    mut attempt: impl FnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    let mut backoff = BACKOFF_MIN;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => precondition()?,
            result => return result,
        }
        sleep(backoff);
        backoff = (2 * backoff).min(BACKOFF_MAX);
    }
}
