//! Logs errors of PHP processes, limited to one line a minute for each kind, so that nobody can fill the disk.
use std::net::IpAddr;

use tracing::field::display;

use orbweb_gateway::excerpt;
use orbweb_runtime::log::{LogThrottle, ThrottledLine};

/// The kind of an error. Each kind has its own rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PhpErrorKind {
    /// A connection limit was reached.
    ConnectionLimit,
    /// A connection didn't identify itself in time.
    AuthTimeout,
    /// A wrong secret key, or none.
    WrongSecret,
    /// The input is neither a GatewayWorker frame nor a Register line.
    Malformed,
    /// Two workers have the same name.
    DuplicateWorker,
    /// The response to a query would be too large.
    ResponseTooLarge,
    /// A command that can't be parsed or executed. The connection stays open.
    InvalidCommand,
    /// A message that can't be encoded for clients. The connection stays open.
    InvalidMessage,
}

/// The remote host, if it is known, and the reason.
type Detail = (Option<IpAddr>, String);

/// A rate-limited log of errors of PHP processes.
#[derive(Debug)]
pub(super) struct ErrorLog(LogThrottle<PhpErrorKind, Detail>);

impl Default for ErrorLog {
    fn default() -> Self {
        Self(LogThrottle::unbounded())
    }
}

impl ErrorLog {
    pub(super) fn record(
        &mut self,
        kind: PhpErrorKind,
        from: Option<IpAddr>,
        reason: impl FnOnce() -> String,
    ) {
        if let Some(line) = self.0.record_with(&kind, || (from, excerpt(reason()))) {
            log(kind, line);
        }
    }

    /// Logs how many errors were suppressed since the last line of each kind. Call it periodically.
    pub(super) fn flush(&mut self) {
        for (kind, line) in self.0.flush() {
            log(*kind, line);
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
        let directory = tempfile::tempdir().expect("a directory");
        let log = directory.path().join("log");
        let writer = File::create(&log).expect("a writable directory");
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
        let _guard = orbweb_testing::log_capture::start(subscriber);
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
