//! Captures the log of one test while other tests run in the same process.
use std::sync::LazyLock;

use tracing::subscriber::{DefaultGuard, NoSubscriber};
use tracing::{Dispatch, Subscriber};

/// While a process has only one subscriber, `tracing` asks the thread that first reaches an event whether the event is
/// enabled, and caches the answer for all threads. With a second one, it asks all subscribers.
static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(NoSubscriber::default()));

/// Sends the events of this thread to `subscriber` until the guard is dropped.
pub(crate) fn start(subscriber: impl Subscriber + Send + Sync) -> DefaultGuard {
    LazyLock::force(&SECOND);
    tracing::subscriber::set_default(subscriber)
}
