//! Refused commands: reports unsupported ones to operators, and throttles clients that retry without backoff.
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use orbweb_ports::{ConnectionEntry, ConnectionInfo};
use orbweb_runtime::log::span;
use orbweb_runtime::metrics::{Counter, register};
use orbweb_runtime::rate_limit::{Rate, TokenBucket};
use orbweb_runtime::tasks::lock;

/// The unsupported commands of Redis and its common modules. Only these get their own metric label and log entry: any
/// other word may be a password that somebody typed in the wrong place.
const KNOWN_COMMANDS: &str = include_str!("refusals/known_commands.txt");
/// The label of all other unknown commands.
const OTHER_LABEL: &str = "other";
/// A client that is refused more often than this is delayed.
const REFUSAL_RATE: Rate = Rate::per_second(100);

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct UnknownCommandLabel {
    command: &'static str,
}

orbweb_runtime::metrics! {
    /// The metrics of unsupported commands. Clones share the same values.
    #[derive(Clone, Debug, Default)]
    struct UnknownCommandStats {
        /// Calls of Redis commands that this node doesn't support.
        "orbweb_redis_unknown_commands" => calls: Family<UnknownCommandLabel, Counter>,
    }
}

/// Tracks the unsupported commands that clients have sent.
#[derive(Debug, Default)]
pub(super) struct UnknownCommands {
    stats: UnknownCommandStats,
    logged: Mutex<BTreeSet<&'static str>>,
}

impl UnknownCommands {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let unknown = Self::default();
        register(registry, unknown.stats.clone());
        unknown
    }

    /// Counts a command, and logs the first occurrence of each name.
    pub(super) fn record(&self, name: &str, entry: &ConnectionEntry) {
        let known = KNOWN_COMMANDS.split_ascii_whitespace().find(|known| *known == name);
        let command = known.unwrap_or(OTHER_LABEL);
        if lock(&self.logged).insert(command) {
            let ConnectionInfo { name: client, library, address, .. } = entry.info();
            let _span = span::connection(&address).entered();
            tracing::warn!(command, client, library, address, "redis.unknown_command");
        }
        self.stats.calls.get_or_create(&UnknownCommandLabel { command }).add(1);
    }
}

/// Delays a client that exceeds [`REFUSAL_RATE`].
#[derive(Debug, Default)]
pub(super) struct RefusalThrottle {
    bucket: TokenBucket,
    /// Stored, so that accepted commands don't read the clock.
    delay: Option<Duration>,
}

impl RefusalThrottle {
    /// Counts a refusal. `started_at` is the start of the service.
    pub(super) fn record(&mut self, started_at: Instant) {
        let now_ns = started_at.elapsed().as_nanos() as u64;
        self.bucket.take(now_ns, REFUSAL_RATE);
        self.delay = self.bucket.delay(now_ns, REFUSAL_RATE);
    }

    /// Returns how long the client's next command must wait.
    pub(super) fn take_delay(&mut self) -> Option<Duration> {
        self.delay.take()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_is_constantly_refused_is_throttled() {
        let (mut throttle, start) = (RefusalThrottle::default(), Instant::now());
        // The burst is 200.
        for _ in 0..300 {
            throttle.record(start);
            advance(throttle.take_delay().unwrap_or_default()).await;
        }
        assert_eq!(start.elapsed(), Duration::from_secs(1));
        advance(Duration::from_secs(1)).await;
        throttle.record(start);
        assert_eq!(throttle.take_delay(), None);
    }
}
