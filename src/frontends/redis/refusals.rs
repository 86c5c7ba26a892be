//! Refused commands: reports unsupported ones to operators, and throttles clients that retry without backoff.
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use orbweb_ports::{ConnectionEntry, ConnectionInfo};
use orbweb_runtime::log::span;
use orbweb_runtime::tasks::lock;

/// Maximum number of unknown commands that get their own metric label and log entry.
const NAMES_MAX: usize = 64;
/// Maximum length of such a command name.
const NAME_BYTES_MAX: usize = 32;
/// The label of all other unknown commands.
const OTHER_LABEL: &str = "other";
/// The sustained rate limit: one refusal per client in this interval.
const REFUSAL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of refusals allowed in a burst, without delay.
const REFUSAL_BURST: u32 = 200;

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct UnknownCommandLabel {
    command: String,
}

/// Tracks the unsupported commands that clients have sent.
#[derive(Debug, Default)]
pub(super) struct UnknownCommands {
    calls: Family<UnknownCommandLabel, Counter>,
    logged: Mutex<BTreeSet<String>>,
}

impl UnknownCommands {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let unknown = Self::default();
        let help = "Calls of Redis commands that this node doesn't support";
        registry.register("orbweb_redis_unknown_commands", help, unknown.calls.clone());
        unknown
    }

    /// Counts a command, and logs the first occurrence of each name.
    pub(super) fn record(&self, name: &str, entry: &ConnectionEntry) {
        let is_valid_label = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"|_-.".contains(&byte));
        let mut logged = lock(&self.logged);
        let has_label = is_valid_label && (logged.len() < NAMES_MAX || logged.contains(name));
        let command = if has_label { name } else { OTHER_LABEL };
        if logged.insert(command.to_owned()) {
            let ConnectionInfo { name: client, library, address, .. } = entry.info();
            let _span = span::connection(&address).entered();
            tracing::warn!(command, client, library, address, "redis.unknown_command");
        }
        self.calls.get_or_create(&UnknownCommandLabel { command: command.to_owned() }).inc();
    }
}

/// A leaky-bucket rate limiter for the refusals of one client.
#[derive(Debug, Default)]
pub(super) struct RefusalThrottle {
    /// When the bucket will be empty, at one refusal per interval.
    drained_at: Option<Instant>,
    delay: Option<Duration>,
}

impl RefusalThrottle {
    pub(super) fn record(&mut self) {
        let now = Instant::now();
        let drained_at =
            self.drained_at.map_or(now, |previous| previous.max(now)) + REFUSAL_INTERVAL;
        self.drained_at = Some(drained_at);
        self.delay = (drained_at - now).checked_sub(REFUSAL_INTERVAL * REFUSAL_BURST);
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
        for _ in 0..REFUSAL_BURST + 100 {
            throttle.record();
            advance(throttle.take_delay().unwrap_or_default()).await;
        }
        assert_eq!(start.elapsed(), Duration::from_secs(1));
        advance(Duration::from_secs(1)).await;
        throttle.record();
        assert_eq!(throttle.take_delay(), None);
    }
}
