//! Commands that the node refuses: operators learn which ones it lacks, and a client that retries without a pause is
//! slowed down.
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::ports::{PortRow, PortSeat};
use crate::tasks::lock;

/// Unknown commands that get a label and a line in the log of their own.
const NAMES_MAX: usize = 64;
/// The longest of their names.
const NAME_BYTES_MAX: usize = 32;
/// The label of all others.
const OTHER: &str = "other";
/// In the long run, a client is refused at most once in this time.
const REFUSAL_INTERVAL: Duration = Duration::from_millis(10);
/// So many refusals may follow each other without a pause.
const REFUSALS_AT_ONCE: u32 = 200;

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct UnknownCommandLabel {
    command: String,
}

/// The commands that clients have sent and the node lacks.
#[derive(Debug, Default)]
pub(super) struct UnknownCommands {
    calls: Family<UnknownCommandLabel, Counter>,
    logged: Mutex<BTreeSet<String>>,
}

impl UnknownCommands {
    pub(super) fn new(registry: &mut Registry) -> Self {
        let unknown = Self::default();
        let help = "Commands of Redis that clients have sent and this node lacks";
        registry.register("orbweb_redis_unknown_commands", help, unknown.calls.clone());
        unknown
    }

    /// Counts a command, and logs it if it is the first of its name.
    pub(super) fn note(&self, name: &str, seat: &PortSeat) {
        let is_word = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"|_-.".contains(&byte));
        let mut logged = lock(&self.logged);
        let has_label = is_word && (logged.len() < NAMES_MAX || logged.contains(name));
        let command = if has_label { name } else { OTHER };
        if logged.insert(command.to_owned()) {
            let PortRow { name: client, library, address, .. } = seat.row();
            tracing::warn!(command, client, library, address, "redis.unknown_command");
        }
        self.calls.get_or_create(&UnknownCommandLabel { command: command.to_owned() }).inc();
    }
}

/// How often one client was refused of late.
#[derive(Debug, Default)]
pub(super) struct RefusalPace {
    /// When all its refusals would be over, if each took its interval.
    over_at: Option<Instant>,
    pause: Option<Duration>,
}

impl RefusalPace {
    pub(super) fn count(&mut self) {
        let now = Instant::now();
        let over_at = self.over_at.map_or(now, |at| at.max(now)) + REFUSAL_INTERVAL;
        self.over_at = Some(over_at);
        self.pause = (over_at - now).checked_sub(REFUSAL_INTERVAL * REFUSALS_AT_ONCE);
    }

    /// How long its next command must wait.
    pub(super) fn take_pause(&mut self) -> Option<Duration> {
        self.pause.take()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_is_refused_all_the_time_waits() {
        let (mut pace, began) = (RefusalPace::default(), Instant::now());
        for _ in 0..REFUSALS_AT_ONCE + 100 {
            pace.count();
            advance(pace.take_pause().unwrap_or_default()).await;
        }
        assert_eq!(began.elapsed(), Duration::from_secs(1));
        advance(Duration::from_secs(1)).await;
        pace.count();
        assert_eq!(pace.take_pause(), None);
    }
}
