//! Captures the log of one test while other tests run in the same process.
use std::sync::LazyLock;

use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Subscriber};

/// While a process has only one subscriber, `tracing` decides whether an event is enabled on the thread that first
/// reaches it, and caches the result for all threads. With a second subscriber, it consults all of them.
static SECOND_SUBSCRIBER: LazyLock<Dispatch> =
    LazyLock::new(|| Dispatch::new(NoSubscriber::default()));

/// Sends the events of this thread to `subscriber` until the guard is dropped.
pub fn start(subscriber: impl Subscriber + Send + Sync) -> DefaultGuard {
    LazyLock::force(&SECOND_SUBSCRIBER);
    tracing::subscriber::set_default(subscriber)
}
