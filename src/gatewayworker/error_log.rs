//! Logs what PHP processes do wrong: a line a minute for each kind, so that nobody can fill the disk.
use std::collections::BTreeMap;
use std::net::IpAddr;

use tracing::field::display;

use crate::gateway::{LogThrottle, ThrottledLine, excerpt};

/// What was wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PhpErrorKind {
    /// There was no place for a connection.
    ConnectionLimit,
    /// A connection said nothing that tells who it is.
    AuthTimeout,
    /// A wrong secret key, or none.
    WrongSecret,
    /// Neither frames nor lines as PHP writes them.
    Malformed,
    /// Two workers have one name.
    DuplicateWorker,
    /// The answer to a question would be too long.
    ResponseTooLarge,
    /// A command that can't be understood or done. Its connection stays.
    InvalidCommand,
    /// A message that clients can't get. Its connection stays.
    InvalidMessage,
}

/// The host that did it, if it is known, and why it is wrong.
type Detail = (Option<IpAddr>, String);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct ErrorLog {
    limiters: BTreeMap<PhpErrorKind, LogThrottle<Detail>>,
}

impl ErrorLog {
    pub(super) fn record(
        &mut self,
        kind: PhpErrorKind,
        from: Option<IpAddr>,
        reason: impl FnOnce() -> String,
    ) {
        let limiter = self.limiters.entry(kind).or_default();
        if let Some(line) = limiter.record(|| (from, excerpt(reason()))) {
            log(kind, line);
        }
    }

    /// Tells how many came behind the last lines. To be called now and then.
    pub(super) fn flush(&mut self) {
        for (kind, limiter) in &mut self.limiters {
            if let Some(line) = limiter.flush() {
                log(*kind, line);
            }
        }
    }
}

fn log(kind: PhpErrorKind, ThrottledLine { count, detail: (from, reason) }: ThrottledLine<Detail>) {
    let from = from.map(|from| display(from.to_canonical()));
    match kind {
        PhpErrorKind::InvalidCommand => {
            tracing::info!(from, reason, count, "gatewayworker.command_refused")
        }
        PhpErrorKind::InvalidMessage => {
            tracing::warn!(from, reason, count, "gatewayworker.message_dropped")
        }
        _ => tracing::warn!(from, reason, count, "gatewayworker.refused"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{File, read_to_string};
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn many_wrong_keys_produce_two_log_lines() {
        let directory = tempfile::tempdir().expect("a folder");
        let log = directory.path().join("log");
        let writer = File::create(&log).expect("a writable folder");
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
        let _guard = crate::log_capture::start(subscriber);
        let (mut errors, host) = (ErrorLog::default(), Some(IpAddr::from([10, 0, 0, 7])));
        for n in 0..3000 {
            errors.record(PhpErrorKind::WrongSecret, host, || format!("wrong key {n}"));
            errors.flush();
        }
        tokio::time::advance(Duration::from_secs(60)).await;
        errors.flush();
        let log = read_to_string(&log).expect("a log");
        let lines: Vec<&str> = log.lines().collect();
        assert_eq!(lines.len(), 2, "{log}");
        assert!(lines[0].ends_with(r#"from=10.0.0.7 reason="wrong key 0" count=1"#), "{log}");
        assert!(lines[1].ends_with(" count=2999"), "{log}");
    }
}
