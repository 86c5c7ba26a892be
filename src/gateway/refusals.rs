//! Counts refused clients by cause, and logs why. The log gets one line for each cause and minute, so that an
//! operator learns the reason and no client can fill the disk. Further mistakes of a cause, such as those in tokens,
//! have some lines more. `incidents` remembers what happened to which user, and `words` has the sentences.
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::log::Causes;
use crate::tasks::lock;

mod incidents;
mod minute;
mod words;

pub use incidents::Incident;
use incidents::Incidents;
pub use minute::{Line, Minute};

/// Longest detail that is logged: clients write parts of it.
const DETAIL_BYTES_MAX: usize = 500;

macro_rules! causes {
    ($(#[doc = $doc:literal] $name:ident = $word:literal),+ $(,)?) => {
        /// Why a client was refused something.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Cause { $(#[doc = $doc] $name),+ }

        impl Cause {
            const ALL: &[Self] = &[$(Self::$name),+];

            /// The cause as the log names it.
            pub const fn word(self) -> &'static str {
                match self { $(Self::$name => $word),+ }
            }

            /// The name of its counter.
            const fn counter(self) -> &'static str {
                match self { $(Self::$name => concat!("refused_", $word)),+ }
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
    unused: Mutex<Causes>,
    /// Which mistakes have had a line, whoever made them.
    mistakes: Mutex<Causes>,
}

#[derive(Debug, Default)]
struct CauseCount {
    count: AtomicU64,
    minute: Mutex<Minute<String>>,
}

fn log(cause: Cause, Line { count, detail }: Line<String>) {
    tracing::warn!(cause = cause.word(), count, ?detail, "client.refused");
}

/// The words for a mistake that are the same whoever makes it: without numbers, and without what is quoted.
fn mistake(cause: Cause, why: &str) -> String {
    let own: String = why.split('"').step_by(2).collect();
    let own = own.chars().filter(|letter| !letter.is_ascii_digit());
    excerpt(format!("{}: {}", cause.word(), own.collect::<String>()))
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
            unused: Mutex::default(),
            mistakes: Mutex::default(),
        }
    }
}

impl Refusals {
    /// Counts a refusal, and logs it unless the last line is too recent. `detail` says what is wrong and what
    /// would be right. It may quote the client: the log escapes it.
    pub fn note(&self, cause: Cause, detail: impl FnOnce() -> String) {
        self.noted(cause, detail);
    }

    /// The same. Returns whether it had a line.
    fn noted(&self, cause: Cause, detail: impl FnOnce() -> String) -> bool {
        let refused = &self.causes[cause as usize];
        refused.count.fetch_add(1, Ordering::Relaxed);
        let mut minute = lock(&refused.minute);
        let line = minute.note(|| excerpt(detail()));
        let has_line = line.is_some();
        line.into_iter().for_each(|line| log(cause, line));
        has_line
    }

    /// Counts and logs what was refused to a client of this user; empty = it is anonymous.
    pub fn note_of(&self, user: &str, cause: Cause, why: &str) {
        let detail = || match user {
            "" => why.to_owned(),
            user => format!("user {user}: {why}"),
        };
        let has_line = self.noted(cause, detail);
        let mut mistakes = lock(&self.mistakes);
        let count = mistakes.note(&mistake(cause, why));
        if let Some(count) = count.filter(|_| !has_line) {
            log(cause, Line { count, detail: excerpt(detail()) });
            let refused = &self.causes[cause as usize];
            lock(&refused.minute).pass(count);
        }
    }

    /// Logs a part of a token that has no effect. The client is let in without it.
    pub fn note_unused(&self, error: &str) {
        let mut unused = lock(&self.unused);
        if let Some(count) = unused.note(error) {
            tracing::warn!(count, error, "token.partly_used");
        }
    }

    /// Remembers what this node did to a client, for people who look for its user. `text` is the rest of a sentence that
    /// begins with the node's name.
    pub fn remember(&self, user: &str, text: impl FnOnce() -> String) {
        if !user.is_empty() {
            self.incidents.note(user, text());
        }
    }

    /// The latest incidents of a user at this node, the last one first.
    pub fn incidents(&self, user: &str) -> Vec<Incident> {
        self.incidents.of(user)
    }

    /// Logs a line for each cause whose minute is over, if refusals came behind its last line. A shard calls
    /// this several times a minute.
    pub fn tell_rest(&self) {
        for (cause, refused) in Cause::ALL.iter().zip(&self.causes) {
            let mut minute = lock(&refused.minute);
            if let Some(line) = minute.rest() {
                log(*cause, line);
            }
        }
    }

    /// Every cause as the log names it, with the number of its refusals.
    pub fn by_cause(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.causes.iter().map(|refused| refused.count.load(Ordering::Relaxed));
        Cause::ALL.iter().map(|cause| cause.word()).zip(counts)
    }

    /// The mistake in words, by the name that the log gives the cause.
    pub fn fault(cause: &str) -> &'static str {
        let known = Cause::ALL.iter().find(|known| known.word() == cause);
        known.map_or("", |known| known.fault())
    }

    /// The last detail that was noted of a cause; empty if there is none.
    pub fn detail(&self, cause: &str) -> String {
        let known = Cause::ALL.iter().position(|known| known.word() == cause);
        let Some(refused) = known.and_then(|at| self.causes.get(at)) else { return String::new() };
        let minute = lock(&refused.minute);
        minute.last().cloned().unwrap_or_default()
    }

    /// The number of refusals for each cause, under the names that metrics use.
    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.causes.iter().map(|refused| refused.count.load(Ordering::Relaxed));
        Cause::ALL.iter().map(|cause| cause.counter()).zip(counts)
    }

    /// The help text of a counter, by its name in metrics.
    pub fn help(counter: &str) -> Option<String> {
        let cause = Cause::ALL.iter().find(|cause| cause.counter() == counter)?;
        let (fault, advice) = (cause.fault(), cause.advice());
        Some(format!("Times that a client was refused something because {fault}. {advice}"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::minute::LOG_EVERY;
    use super::*;

    /// The text of the last line of a cause, and how many refusals came behind it.
    fn last_line(refusals: &Refusals, cause: Cause) -> (String, u64) {
        let minute = refusals.causes[cause as usize].minute.lock().expect("no panic");
        (minute.before.clone().unwrap_or_default(), minute.count)
    }

    #[tokio::test(start_paused = true)]
    async fn one_line_a_cause_and_minute_is_logged() {
        let refusals = Refusals::default();
        for n in 0..100 {
            refusals.note(Cause::Origin, || n.to_string());
        }
        refusals.note(Cause::Rate, || "other".to_owned());
        assert_eq!(last_line(&refusals, Cause::Origin), ("0".to_owned(), 99));
        assert_eq!(last_line(&refusals, Cause::Rate), ("other".to_owned(), 0));
        refusals.tell_rest();
        assert_eq!(last_line(&refusals, Cause::Origin).1, 99, "its minute isn't over");
        tokio::time::advance(LOG_EVERY).await;
        refusals.tell_rest();
        assert_eq!(last_line(&refusals, Cause::Origin).1, 0);
        let counts: Vec<_> = refusals.counts().filter(|(_, count)| *count > 0).collect();
        assert_eq!(counts, [("refused_origin", 100), ("refused_rate", 1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_mistake_in_tokens_has_a_line_at_once_and_a_flood_has_few() {
        let refusals = Refusals::default();
        let counted = |why: &str| {
            refusals.note_of("alice", Cause::TokenClaim, why);
            last_line(&refusals, Cause::TokenClaim).1
        };
        // A mistake that had a line isn't counted for the next one.
        assert_eq!(counted("exp was 5 s ago"), 0);
        assert_eq!(counted("aud is \"one\", and must be \"app\""), 0);
        assert_eq!(counted("exp was 7 s ago"), 1);
        assert_eq!(counted("aud is \"other\", and must be \"app\""), 2);
        let mut left = 0;
        for letter in b'a'..=b'z' {
            left = counted(&char::from(letter).to_string());
        }
        assert_eq!(left, 2 + 26 - 8);
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_fail_in_two_ways_are_both_explained() {
        let refusals = Refusals::default();
        let mut lines = Vec::new();
        for second in 0..200 {
            let why = if second % 2 == 1 || second < 20 { "sub" } else { "exp" };
            refusals.note(Cause::TokenClaim, || why.to_owned());
            refusals.tell_rest();
            lines.push(last_line(&refusals, Cause::TokenClaim).0);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        lines.dedup();
        assert_eq!(lines, ["sub", "exp", "sub", "exp"]);
    }
}
