//! Longer timeouts for the requests of one task. Many application processes can neither handle an error nor use
//! another node, so their requests wait through an outage, as they would for a remote Redis.
use std::cell::Cell;
use std::time::Duration;

use orbweb_delivery::event::RequestKind;
use orbweb_protocol::peer::{OperationBody, Query};

tokio::task_local! {
    static TIMEOUT_MS: Cell<u64>;
}

/// Runs a future that may call [`set_timeout`]. The tasks that it spawns have the usual timeout.
pub fn with_own_timeout<F: Future>(future: F) -> impl Future<Output = F::Output> {
    TIMEOUT_MS.scope(Cell::new(0), future)
}

/// Sets the timeout of this task's next requests. A short one stands for the usual timeout.
///
/// # Panics
/// Outside [`with_own_timeout`].
pub fn set_timeout(timeout: Duration) {
    TIMEOUT_MS.with(|current| current.set(timeout.as_millis() as u64));
}

/// The timeout of the calling task; 0 for the usual one.
pub fn current_timeout_ms() -> u64 {
    TIMEOUT_MS.try_with(Cell::get).unwrap_or(0)
}

/// Adds a timeout to a request that reads or writes values. A wait for members ends by its usual timeout.
pub(super) fn apply(timeout_ms: u64, kind: RequestKind) -> RequestKind {
    match kind {
        kind if timeout_ms == 0 => kind,
        RequestKind::Operation(body @ OperationBody::Values(_)) => {
            RequestKind::OperationWithTimeout(body, timeout_ms)
        }
        RequestKind::Read(Query::Values(query)) if !query.is_wait() => {
            RequestKind::ReadWithTimeout(Query::Values(query), timeout_ms)
        }
        kind => kind,
    }
}
