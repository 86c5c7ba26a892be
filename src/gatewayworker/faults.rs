//! Logs what PHP processes do wrong: a line a minute for each kind, so that nobody can fill the disk.
use std::collections::BTreeMap;
use std::net::IpAddr;

use tracing::field::display;

use crate::gateway::{Line, Minute, excerpt};

/// What was wrong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PhpFault {
    /// There was no place for a connection.
    Place,
    /// A connection said nothing that tells who it is.
    Silent,
    /// A wrong secret key, or none.
    Secret,
    /// Neither frames nor lines as PHP writes them.
    Form,
    /// Two workers have one name.
    Name,
    /// The answer to a question would be too long.
    Answer,
    /// A command that can't be understood or done. Its connection stays.
    Command,
    /// A message that clients can't get. Its connection stays.
    Message,
}

/// The host that did it, if it is known, and why it is wrong.
type Detail = (Option<IpAddr>, String);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Faults {
    minutes: BTreeMap<PhpFault, Minute<Detail>>,
}

impl Faults {
    pub(super) fn note(
        &mut self,
        fault: PhpFault,
        from: Option<IpAddr>,
        reason: impl FnOnce() -> String,
    ) {
        let minute = self.minutes.entry(fault).or_default();
        if let Some(line) = minute.note(|| (from, excerpt(reason()))) {
            log(fault, line);
        }
    }

    /// Tells how many came behind the last lines. To be called now and then.
    pub(super) fn tell_rest(&mut self) {
        for (fault, minute) in &mut self.minutes {
            if let Some(line) = minute.rest() {
                log(*fault, line);
            }
        }
    }
}

fn log(fault: PhpFault, Line { count, detail: (from, reason) }: Line<Detail>) {
    let from = from.map(|from| display(from.to_canonical()));
    match fault {
        PhpFault::Command => tracing::info!(from, reason, count, "gatewayworker.command_refused"),
        PhpFault::Message => tracing::warn!(from, reason, count, "gatewayworker.message_dropped"),
        _ => tracing::warn!(from, reason, count, "gatewayworker.refused"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{File, read_to_string};
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn many_wrong_keys_are_two_lines() {
        let folder = tempfile::tempdir().expect("a folder");
        let log = folder.path().join("log");
        let writer = File::create(&log).expect("a writable folder");
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(writer).finish();
        let _guard = crate::log_capture::start(subscriber);
        let (mut faults, host) = (Faults::default(), Some(IpAddr::from([10, 0, 0, 7])));
        for n in 0..3000 {
            faults.note(PhpFault::Secret, host, || format!("wrong key {n}"));
            faults.tell_rest();
        }
        tokio::time::advance(Duration::from_secs(60)).await;
        faults.tell_rest();
        let log = read_to_string(&log).expect("a log");
        let lines: Vec<&str> = log.lines().collect();
        assert_eq!(lines.len(), 2, "{log}");
        assert!(lines[0].ends_with(r#"from=10.0.0.7 reason="wrong key 0" count=1"#), "{log}");
        assert!(lines[1].ends_with(" count=2999"), "{log}");
    }
}
