//! Runs CPU-bound work, such as Lua, on blocking threads, so that it doesn't delay the tasks of the calling thread.
use std::cell::Cell;

use tokio::task::{JoinError, spawn_blocking};

thread_local! {
    static IS_DISABLED: Cell<bool> = const { Cell::new(false) };
}

/// Makes the tasks of this thread do such work themselves. A simulation needs that: other threads would finish in a
/// different order in each run.
pub fn disable_offloading() {
    IS_DISABLED.set(true);
}

/// Fails if the work panics.
pub async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if IS_DISABLED.get() { Ok(work()) } else { spawn_blocking(work).await }
}
