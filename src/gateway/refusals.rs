//! Counts refused clients by cause, and logs why. The log gets one line for each cause and minute, so that an
//! operator learns the reason and no client can fill the disk. Further mistakes of a cause, such as those in tokens,
//! have some lines more. `incidents` remembers what happened to which user, and `descriptions` has the sentences.
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::log::LogRateLimiter;
use crate::tasks::lock;

mod descriptions;
mod incidents;
mod log_throttle;

pub use incidents::Incident;
use incidents::Incidents;
pub use log_throttle::{LogThrottle, ThrottledLine};

/// Longest detail that is logged: clients write parts of it.
const DETAIL_BYTES_MAX: usize = 500;

macro_rules! causes {
    ($(#[doc = $doc:literal] $name:ident = $label:literal),+ $(,)?) => {
        /// Why a client was refused something.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Cause { $(#[doc = $doc] $name),+ }

        impl Cause {
            const ALL: &[Self] = &[$(Self::$name),+];

            /// The cause as the log names it.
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
    /// A web page of an origin that isn't allowed.
    Origin = "origin",
    /// A form of the protocol that this node doesn't speak.
    Protocol = "protocol",
    /// Not a WebSocket handshake, or a broken one.
    Handshake = "handshake",
    /// A request whose address and headers are too long.
    Head = "head",
    /// The node has as many connections as it may have.
    Connections = "connections",
    /// The node has as many connections as it may have open files.
    Files = "files",
    /// The node has as many HTTP requests as there is room for.
    Requests = "requests",
    /// The node is behind with clients that connect.
    Busy = "busy",
    /// The system failed to accept a client.
    Accept = "accept",
    /// TLS where none is spoken, none where it is, or a handshake that fails.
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
    /// The token's time is over, or hasn't come.
    TokenTime = "token_time",
    /// An app whose key is unknown, or a signature that isn't made with its secret.
    App = "app",
    /// Broken WebSocket framing, or a message that is too long.
    Framing = "framing",
    /// A command that can't be understood.
    Command = "command",
    /// A channel whose namespace isn't configured.
    UnknownChannel = "unknown_channel",
    /// Something that the configuration doesn't allow.
    Permission = "permission",
    /// A method or a feature that isn't there.
    NotAvailable = "not_available",
    /// No worker of GatewayWorker is connected.
    NoWorker = "no_worker",
    /// No connect command came in time.
    Stale = "stale",
    /// The client reads too slowly.
    Slow = "slow",
    /// The client doesn't answer pings.
    Silent = "silent",
    /// The node has no memory for more that clients send, have it keep, or haven't read.
    Memory = "memory",
    /// More commands, publications or bytes than are allowed.
    Rate = "rate",
    /// A user has as many connections as one may have.
    UserConnections = "user_connections",
    /// A client address has as many connections as one may have.
    AddressConnections = "address_connections",
    /// A user connects too often, or sends too much.
    UserRate = "user_rate",
    /// A client address connects too often, or sends too much.
    AddressRate = "address_rate",
    /// Too much is sent to a namespace.
    NamespaceRate = "namespace_rate",
}

/// Counts refusals and logs them.
#[derive(Debug)]
pub struct Refusals {
    causes: Vec<CauseCount>,
    incidents: Incidents,
    unused_claims: Mutex<LogRateLimiter>,
    /// Which mistakes have had a line, whoever made them.
    error_patterns: Mutex<LogRateLimiter>,
}

#[derive(Debug, Default)]
struct CauseCount {
    count: AtomicU64,
    throttle: Mutex<LogThrottle<String>>,
}

fn log(cause: Cause, ThrottledLine { count, detail }: ThrottledLine<String>) {
    tracing::warn!(cause = cause.label(), count, ?detail, "client.refused");
}

/// The words for a mistake that are the same whoever makes it: without numbers, and without what is quoted.
fn error_pattern(cause: Cause, reason: &str) -> String {
    let unquoted: String = reason.split('"').step_by(2).collect();
    let unquoted = unquoted.chars().filter(|c| !c.is_ascii_digit());
    excerpt(format!("{}: {}", cause.label(), unquoted.collect::<String>()))
}

/// The beginning of a text from outside, as long as the log may have it.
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
    /// Counts a refusal, and logs it unless the last line is too recent. `detail` says what is wrong and what
    /// would be right. It may quote the client: the log escapes it.
    pub fn record(&self, cause: Cause, detail: impl FnOnce() -> String) {
        self.record_and_log(cause, detail);
    }

    /// The same. Returns whether it had a line.
    fn record_and_log(&self, cause: Cause, detail: impl FnOnce() -> String) -> bool {
        let entry = &self.causes[cause as usize];
        entry.count.fetch_add(1, Ordering::Relaxed);
        let mut throttle = lock(&entry.throttle);
        let line = throttle.record(|| excerpt(detail()));
        let was_logged = line.is_some();
        line.into_iter().for_each(|line| log(cause, line));
        was_logged
    }

    /// Counts and logs what was refused to a client of this user; empty = it is anonymous.
    pub fn record_for_user(&self, user: &str, cause: Cause, reason: &str) {
        let detail = || match user {
            "" => reason.to_owned(),
            user => format!("user {user}: {reason}"),
        };
        let was_logged = self.record_and_log(cause, detail);
        let mut patterns = lock(&self.error_patterns);
        let count = patterns.record(&error_pattern(cause, reason));
        if let Some(count) = count.filter(|_| !was_logged) {
            log(cause, ThrottledLine { count, detail: excerpt(detail()) });
            let entry = &self.causes[cause as usize];
            lock(&entry.throttle).discount(count);
        }
    }

    /// Logs a part of a token that has no effect. The client is let in without it.
    pub fn log_unused_claim(&self, error: &str) {
        let mut unused = lock(&self.unused_claims);
        if let Some(count) = unused.record(error) {
            tracing::warn!(count, error, "token.partly_used");
        }
    }

    /// Remembers what this node did to a client, for people who look for its user. `text` is the rest of a sentence that
    /// begins with the node's name.
    pub fn record_incident(&self, user: &str, text: impl FnOnce() -> String) {
        if !user.is_empty() {
            self.incidents.record(user, text());
        }
    }

    /// The latest incidents of a user at this node, the last one first.
    pub fn incidents(&self, user: &str) -> Vec<Incident> {
        self.incidents.for_user(user)
    }

    /// Logs a line for each cause whose minute is over, if refusals came behind its last line. A shard calls
    /// this several times a minute.
    pub fn flush_log(&self) {
        for (cause, entry) in Cause::ALL.iter().zip(&self.causes) {
            let mut throttle = lock(&entry.throttle);
            if let Some(line) = throttle.flush() {
                log(*cause, line);
            }
        }
    }

    /// Every cause as the log names it, with the number of its refusals.
    pub fn by_cause(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.causes.iter().map(|entry| entry.count.load(Ordering::Relaxed));
        Cause::ALL.iter().map(|cause| cause.label()).zip(counts)
    }

    /// The mistake in words, by the name that the log gives the cause.
    pub fn description(cause: &str) -> &'static str {
        let known = Cause::ALL.iter().find(|known| known.label() == cause);
        known.map_or("", |known| known.description())
    }

    /// The last detail that was noted of a cause; empty if there is none.
    pub fn last_detail(&self, cause: &str) -> String {
        let known = Cause::ALL.iter().position(|known| known.label() == cause);
        let Some(entry) = known.and_then(|at| self.causes.get(at)) else { return String::new() };
        let throttle = lock(&entry.throttle);
        throttle.last_detail().cloned().unwrap_or_default()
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
        Some(format!("Times that a client was refused something because {description}. {advice}"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::log_throttle::LOG_INTERVAL;
    use super::*;

    /// The text of the last line of a cause, and how many refusals came behind it.
    fn last_line(refusals: &Refusals, cause: Cause) -> (String, u64) {
        let throttle = refusals.causes[cause as usize].throttle.lock().expect("no panic");
        (throttle.previous_detail.clone().unwrap_or_default(), throttle.count)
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
        assert_eq!(last_line(&refusals, Cause::Origin).1, 99, "its minute isn't over");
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
            refusals.record_for_user("alice", Cause::TokenClaim, reason);
            last_line(&refusals, Cause::TokenClaim).1
        };
        // A mistake that had a line isn't counted for the next one.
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
