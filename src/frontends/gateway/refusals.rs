//! Counts client refusals by cause, and logs why. The log gets one line per cause and minute, so that operators see the
//! reason and no client can fill the disk. Distinct errors within a cause, such as different token errors, get a few
//! extra lines. `incidents` keeps recent incidents by user, and `descriptions.rs` has the texts for operators.
use std::fmt::Display;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::Span;

use orbweb_runtime::log::{LogRateLimiter, span};
use orbweb_runtime::tasks::lock;

mod descriptions;
mod incidents;
mod log_throttle;

pub use incidents::Incident;
use incidents::Incidents;
pub use log_throttle::{LogThrottle, ThrottledLine};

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
    causes: Vec<CauseCount>,
    incidents: Incidents,
    unused_claims: Mutex<LogRateLimiter>,
    /// The error patterns that have been logged, for any user.
    error_patterns: Mutex<LogRateLimiter>,
}

#[derive(Debug, Default)]
struct CauseCount {
    count: AtomicU64,
    throttle: Mutex<LogThrottle<Sample>>,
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
        let causes = Cause::ALL.iter().map(|_| CauseCount::default()).collect();
        Self {
            causes,
            incidents: Incidents::default(),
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
        let entry = &self.causes[cause as usize];
        entry.count.fetch_add(1, Ordering::Relaxed);
        let mut throttle = lock(&entry.throttle);
        let line = throttle.record(sample);
        let was_logged = line.is_some();
        line.into_iter().for_each(|line| log(cause, line));
        was_logged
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
            let entry = &self.causes[cause as usize];
            lock(&entry.throttle).discount(count);
        }
    }

    /// Logs a part of a token that has no effect. The client is admitted without it.
    pub fn log_unused_claim(&self, error: &str) {
        let mut unused = lock(&self.unused_claims);
        if let Some(count) = unused.record(error) {
            tracing::warn!(count, error, "token.partly_used");
        }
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
        self.incidents.for_user(user)
    }

    /// Logs a line for each cause that has suppressed refusals and whose interval has elapsed. A shard calls this
    /// several times per minute.
    pub fn flush_log(&self) {
        for (cause, entry) in Cause::ALL.iter().zip(&self.causes) {
            let mut throttle = lock(&entry.throttle);
            if let Some(line) = throttle.flush() {
                log(*cause, line);
            }
        }
    }

    /// The log label of each cause, with its number of refusals.
    pub fn by_cause(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.causes.iter().map(|entry| entry.count.load(Ordering::Relaxed));
        Cause::ALL.iter().map(|cause| cause.label()).zip(counts)
    }

    /// The description of the cause with this log label.
    pub fn description(cause: &str) -> &'static str {
        let known = Cause::ALL.iter().find(|known| known.label() == cause);
        known.map_or("", |known| known.description())
    }

    /// The last recorded detail of a cause; empty if there is none.
    pub fn last_detail(&self, cause: &str) -> String {
        let known = Cause::ALL.iter().position(|known| known.label() == cause);
        let Some(entry) = known.and_then(|at| self.causes.get(at)) else { return String::new() };
        let throttle = lock(&entry.throttle);
        throttle.last_detail().map(|sample| sample.detail.clone()).unwrap_or_default()
    }

    /// The number of refusals for each cause, under the names that metrics use.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.causes.iter().map(|entry| entry.count.load(Ordering::Relaxed));
        Cause::ALL.iter().map(|cause| cause.counter_name()).zip(counts)
    }

    /// The help text of a counter, by its name in metrics.
    pub fn help(counter: &str) -> Option<String> {
        let cause = Cause::ALL.iter().find(|cause| cause.counter_name() == counter)?;
        let (description, advice) = (cause.description(), cause.advice());
        Some(format!("Client requests refused because {description}. {advice}"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::log_throttle::LOG_INTERVAL;
    use super::*;

    /// The detail of a cause's last log line, and the number of refusals since.
    fn last_line(refusals: &Refusals, cause: Cause) -> (String, u64) {
        let throttle = refusals.causes[cause as usize].throttle.lock().expect("no panic");
        let detail = throttle.previous_detail.clone().map(|sample| sample.detail);
        (detail.unwrap_or_default(), throttle.count)
    }

    #[tokio::test(start_paused = true)]
    async fn one_line_is_logged_per_cause_and_minute() {
        let refusals = Refusals::default();
        for n in 0..100 {
            refusals.record(Cause::Origin, || n.to_string());
        }
        refusals.record(Cause::Rate, || "other".to_owned());
        assert_eq!(last_line(&refusals, Cause::Origin), ("0".to_owned(), 99));
        assert_eq!(last_line(&refusals, Cause::Rate), ("other".to_owned(), 0));
        refusals.flush_log();
        assert_eq!(last_line(&refusals, Cause::Origin).1, 99, "the interval hasn't elapsed");
        tokio::time::advance(LOG_INTERVAL).await;
        refusals.flush_log();
        assert_eq!(last_line(&refusals, Cause::Origin).1, 0);
        let counts: Vec<_> = refusals.counts().filter(|(_, count)| *count > 0).collect();
        assert_eq!(counts, [("refused_origin", 100), ("refused_rate", 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_distinct_token_error_is_logged_immediately_and_a_flood_is_throttled() {
        let refusals = Refusals::default();
        let suppressed_after = |reason: &str| {
            refusals.record_for_user("c1", "alice", Cause::TokenClaim, reason);
            last_line(&refusals, Cause::TokenClaim).1
        };
        // An error that was logged doesn't count toward the next line.
        assert_eq!(suppressed_after("exp was 5 s ago"), 0);
        assert_eq!(suppressed_after("aud is \"one\", and must be \"app\""), 0);
        assert_eq!(suppressed_after("exp was 7 s ago"), 1);
        assert_eq!(suppressed_after("aud is \"other\", and must be \"app\""), 2);
        let mut suppressed = 0;
        for c in b'a'..=b'z' {
            suppressed = suppressed_after(&char::from(c).to_string());
        }
        assert_eq!(suppressed, 2 + 26 - 8);
    }

    #[tokio::test(start_paused = true)]
    async fn two_different_errors_of_one_cause_are_both_logged() {
        let refusals = Refusals::default();
        let mut lines = Vec::new();
        for second in 0..200 {
            let reason = if second % 2 == 1 || second < 20 { "sub" } else { "exp" };
            refusals.record(Cause::TokenClaim, || reason.to_owned());
            refusals.flush_log();
            lines.push(last_line(&refusals, Cause::TokenClaim).0);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        lines.dedup();
        assert_eq!(lines, ["sub", "exp", "sub", "exp"]);
    }
}
