//! Counts client refusals by cause, and logs why. The log gets one line per cause and minute, so that operators see the
//! reason and no client can fill the disk. Distinct errors within a cause, such as different token errors, get a few
//! extra lines. `incidents` keeps recent incidents by user, and `descriptions.rs` has the texts for operators.
use std::fmt::Display;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::Span;

use orbweb_runtime::log::{LogThrottle, ThrottledLine, span};
use orbweb_runtime::tasks::lock;

mod descriptions;
mod incidents;

pub use incidents::Incident;
use incidents::Incidents;

/// Maximum length of a logged detail, parts of which are client input.
const DETAIL_BYTES_MAX: usize = 500;

macro_rules! causes {
    ($(#[doc = $doc:literal] $name:ident = $label:literal),+ $(,)?) => {
        /// Why a client or one of its requests was refused.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Cause { $(#[doc = $doc] $name),+ }

        impl Cause {
            const ALL: &[Self] = &[$(Self::$name),+];

            /// The label of the cause in the log.
            pub const fn label(self) -> &'static str {
                match self { $(Self::$name => $label),+ }
            }

            /// The name of its counter.
            const fn counter_name(self) -> &'static str {
                match self { $(Self::$name => concat!("refused_", $label)),+ }
            }
        }
    };
}

causes! {
    /// The origin of a web page isn't allowed.
    Origin = "origin",
    /// A protocol variant that this node doesn't support.
    Protocol = "protocol",
    /// Not a WebSocket handshake, or a malformed one.
    Handshake = "handshake",
    /// The URL and headers of a request are too large.
    Head = "head",
    /// The node has reached its connection limit.
    Connections = "connections",
    /// The node has reached its open file limit.
    Files = "files",
    /// The node has reached its limit of concurrent HTTP requests.
    Requests = "requests",
    /// The node is overloaded with new connections.
    Busy = "busy",
    /// The `accept` system call failed.
    Accept = "accept",
    /// TLS on a plaintext port, plaintext on a TLS port, or a failed TLS handshake.
    Tls = "tls",
    /// No credentials, and anonymous clients aren't allowed.
    NoToken = "no_token",
    /// The token isn't a JWT.
    TokenForm = "token_form",
    /// The token was signed with another secret or key.
    TokenSecret = "token_secret",
    /// The server API has revoked the token.
    TokenRevoked = "token_revoked",
    /// The key that signed the token must be fetched first.
    TokenKey = "token_key",
    /// The token was signed with another algorithm.
    TokenAlgorithm = "token_algorithm",
    /// A claim of the token has a wrong type or value.
    TokenClaim = "token_claim",
    /// The token has expired, or isn't valid yet.
    TokenTime = "token_time",
    /// An unknown app key, or a signature that doesn't match the app's secret.
    App = "app",
    /// Invalid WebSocket framing, or a message that is too long.
    Framing = "framing",
    /// A malformed command.
    Command = "command",
    /// A channel whose namespace isn't configured.
    UnknownChannel = "unknown_channel",
    /// An operation that the configuration doesn't permit.
    Permission = "permission",
    /// A method or feature that isn't available.
    NotAvailable = "not_available",
    /// No GatewayWorker worker is connected.
    NoWorker = "no_worker",
    /// The owner of a user's record or of a server-side subscription didn't serve in time.
    Session = "session",
    /// No connect command arrived in time.
    Stale = "stale",
    /// The client is a slow consumer.
    Slow = "slow",
    /// The client doesn't respond to pings.
    Silent = "silent",
    /// The node is out of memory for client input, stored data or unread output.
    Memory = "memory",
    /// More commands, publications or bytes than are allowed.
    Rate = "rate",
    /// A user has reached the connection limit.
    UserConnections = "user_connections",
    /// A client address has reached the connection limit.
    AddressConnections = "address_connections",
    /// A user exceeds a rate limit for connects, commands or publications.
    UserRate = "user_rate",
    /// A client address exceeds a rate limit for connects, commands or publications.
    AddressRate = "address_rate",
    /// A namespace's rate limit is exceeded.
    NamespaceRate = "namespace_rate",
}

/// Counts refusals and logs them.
#[derive(Debug)]
pub struct Refusals {
    /// The number of refusals, indexed by cause.
    counts: Vec<AtomicU64>,
    throttle: Mutex<LogThrottle<Cause, Sample>>,
    incidents: Incidents,
    /// The options that subscribers asked for in vain, by channel.
    channel_incidents: Incidents,
    /// Throttles the log lines about these options.
    unset_options: Mutex<LogThrottle>,
    /// Throttles the log lines about JWT claims that have no effect.
    unused_claims: Mutex<LogThrottle>,
    /// The error patterns that have been logged, for any user.
    error_patterns: Mutex<LogThrottle>,
}

/// One refusal that may be logged. It keeps the span of its connection, because its line can be delayed.
#[derive(Debug, Clone)]
struct Sample {
    detail: String,
    span: Span,
}

impl PartialEq for Sample {
    fn eq(&self, other: &Self) -> bool {
        self.detail == other.detail
    }
}

fn log(cause: Cause, ThrottledLine { count, detail: sample }: ThrottledLine<Sample>) {
    let Sample { detail, span } = sample;
    tracing::warn!(parent: &span, cause = cause.label(), count, ?detail, "client.refused");
}

/// Normalizes an error message so that it is the same for all clients: removes digits and quoted strings.
fn error_pattern(cause: Cause, reason: &str) -> String {
    let unquoted: String = reason.split('"').step_by(2).collect();
    let unquoted = unquoted.chars().filter(|c| !c.is_ascii_digit());
    excerpt(format!("{}: {}", cause.label(), unquoted.collect::<String>()))
}

/// Truncates untrusted input to the length that may be logged.
pub fn excerpt(mut detail: String) -> String {
    detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
    detail
}

impl Default for Refusals {
    fn default() -> Self {
        Self {
            counts: Cause::ALL.iter().map(|_| AtomicU64::new(0)).collect(),
            throttle: Mutex::new(LogThrottle::unbounded()),
            incidents: Incidents::default(),
            channel_incidents: Incidents::default(),
            unset_options: Mutex::default(),
            unused_claims: Mutex::default(),
            error_patterns: Mutex::default(),
        }
    }
}

impl Refusals {
    /// Counts a refusal, and logs it unless the last line is too recent. `detail` says what is wrong and what is
    /// expected. It may quote the client: the log escapes it.
    pub fn record(&self, cause: Cause, detail: impl FnOnce() -> String) {
        self.record_and_log(cause, || Sample { detail: excerpt(detail()), span: Span::current() });
    }

    /// Like [`Self::record`], but returns whether a line was logged.
    fn record_and_log(&self, cause: Cause, sample: impl FnOnce() -> Sample) -> bool {
        self.counts[cause as usize].fetch_add(1, Ordering::Relaxed);
        let line = lock(&self.throttle).record_with(&cause, sample);
        line.map(|line| log(cause, line)).is_some()
    }

    /// Counts and logs a refusal for a client of this user; an empty `user` is anonymous.
    pub fn record_for_user(&self, client: impl Display, user: &str, cause: Cause, reason: &str) {
        let detail = || match user {
            "" => reason.to_owned(),
            user => format!("user {user}: {reason}"),
        };
        let sample = || Sample { detail: excerpt(detail()), span: span::client(&client) };
        let was_logged = self.record_and_log(cause, sample);
        let mut patterns = lock(&self.error_patterns);
        let count = patterns.record(&error_pattern(cause, reason));
        if let Some(count) = count.filter(|_| !was_logged) {
            log(cause, ThrottledLine { count, detail: sample() });
            lock(&self.throttle).discount(&cause, count);
        }
    }

    /// Logs a JWT claim that has no effect. The client is admitted without it.
    pub fn log_unused_claim(&self, error: &str) {
        let mut unused = lock(&self.unused_claims);
        if let Some(count) = unused.record(error) {
            tracing::warn!(count, error, "token.partly_used");
        }
    }

    /// Logs that a subscriber doesn't get what it asked for because of a setting, and records that for operators who
    /// look up the user or the channel. `wanted` is a noun, such as "deltas".
    pub(crate) fn record_unmet_request(
        &self,
        user: &str,
        channel: &str,
        wanted: &str,
        setting: &str,
    ) {
        if let Some(count) = lock(&self.unset_options).record(setting) {
            tracing::warn!(count, channel, wanted, setting, "subscription.partly_served");
        }
        let text =
            |subscriber| format!("gave {subscriber} no {wanted} in {channel}: see `{setting}`");
        self.channel_incidents.record(channel, text("a subscriber"));
        self.record_incident(user, || text(user));
    }

    /// The recent incidents of a channel on this node, newest first.
    pub fn channel_incidents(&self, channel: &str) -> Vec<Incident> {
        self.channel_incidents.about(channel)
    }

    /// Records what this node did to a client, for operators who look up its user. `text` completes a sentence that
    /// starts with the node's name.
    pub fn record_incident(&self, user: &str, text: impl FnOnce() -> String) {
        if !user.is_empty() {
            self.incidents.record(user, text());
        }
    }

    /// The recent incidents of a user on this node, newest first.
    pub fn incidents(&self, user: &str) -> Vec<Incident> {
        self.incidents.about(user)
    }

    /// Logs a line for each cause that has suppressed refusals and whose interval has elapsed. A shard calls this
    /// several times per minute.
    pub fn flush_log(&self) {
        for (cause, line) in lock(&self.throttle).flush() {
            log(*cause, line);
        }
    }

    /// The log label of each cause, with its number of refusals.
    pub fn by_cause(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        Cause::ALL.iter().map(|cause| cause.label()).zip(counts)
    }

    /// The description of the cause with this log label.
    pub fn description(cause: &str) -> &'static str {
        let known = Cause::ALL.iter().find(|known| known.label() == cause);
        known.map_or("", |known| known.description())
    }

    /// The last recorded detail of a cause; empty if there is none.
    pub fn last_detail(&self, cause: &str) -> String {
        let known = Cause::ALL.iter().find(|known| known.label() == cause);
        let throttle = lock(&self.throttle);
        let sample = known.and_then(|cause| throttle.last_detail(cause));
        sample.map(|sample| sample.detail.clone()).unwrap_or_default()
    }

    /// The number of refusals for each cause, under the names that metrics use.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        Cause::ALL.iter().map(|cause| cause.counter_name()).zip(counts)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use orbweb_testing::log_capture;

    /// Waits until the next lines are due, and returns their causes and counts.
    async fn next_lines(refusals: &Refusals) -> Vec<(Cause, u64)> {
        tokio::time::advance(Duration::from_secs(60)).await;
        lock(&refusals.throttle).flush().map(|(cause, line)| (*cause, line.count)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn one_line_is_logged_per_cause_and_minute() {
        let refusals = Refusals::default();
        let is_logged = |cause, detail| {
            refusals.record_and_log(cause, || Sample { detail, span: Span::none() })
        };
        let logged = (0..100).filter(|n| is_logged(Cause::Origin, n.to_string()));
        assert_eq!(logged.collect::<Vec<_>>(), [0]);
        assert!(is_logged(Cause::Rate, "other".to_owned()));
        assert_eq!(refusals.last_detail("rate"), "other");
        refusals.flush_log();
        assert_eq!(next_lines(&refusals).await, [(Cause::Origin, 99)]);
        let counts: Vec<_> = refusals.counts().filter(|(_, count)| *count > 0).collect();
        assert_eq!(counts, [("refused_origin", 100), ("refused_rate", 1)]);
        refusals.record(Cause::Origin, String::new);
        tokio::time::advance(Duration::from_secs(60)).await;
        refusals.flush_log();
        assert!(next_lines(&refusals).await.is_empty(), "the flush has logged it");
    }

    #[tokio::test(start_paused = true)]
    async fn each_distinct_token_error_is_logged_immediately_and_a_flood_is_throttled() {
        let errors = [
            "exp was 5 s ago",
            "aud is \"one\", and must be \"app\"",
            "exp was 7 s ago",
            "aud is \"other\", and must be \"app\"",
        ];
        let flood = ('a'..='z').map(String::from);
        let reasons: Vec<_> = errors.map(String::from).into_iter().chain(flood).collect();
        // An error that was logged doesn't count toward the next line.
        for (sent, suppressed) in [(1, 0), (2, 0), (3, 1), (4, 2), (4 + 26, 2 + 26 - 8)] {
            let refusals = Refusals::default();
            for reason in &reasons[..sent] {
                refusals.record_for_user("c1", "alice", Cause::TokenClaim, reason);
            }
            let count: u64 = next_lines(&refusals).await.iter().map(|(_, count)| count).sum();
            assert_eq!(count, suppressed, "after {sent} errors");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_delayed_refusal_names_the_client_of_its_detail() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let writer = file.reopen().expect("an open file");
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
        let _guard = log_capture::start(subscriber);
        let refusals = Refusals::default();
        for client in ["a", "b"] {
            span::client(client).in_scope(|| refusals.record(Cause::Rate, || client.to_owned()));
        }
        tokio::time::advance(Duration::from_secs(60)).await;
        span::client("other").in_scope(|| refusals.flush_log());
        let log = std::fs::read_to_string(file.path()).expect("a log");
        assert_eq!(log.lines().count(), 2, "{log}");
        for (line, client) in log.lines().zip(["a", "b"]) {
            assert!(line.contains(&format!(" connection{{client={client}}}: ")), "{line}");
            assert!(line.ends_with(&format!(" detail={client:?}")), "{line}");
        }
    }
}
