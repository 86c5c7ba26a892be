//! Unix signal handling. SIGTERM and SIGINT start a graceful shutdown, and a second one exits the process immediately.
//! SIGHUP reloads the configuration and never stops the node. SIGUSR2 restarts the node in place.
use std::io;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

/// A second SIGTERM within this time is a duplicate of the first. systemd sends two to a service with an `ExecStop`,
/// and a container's init may forward one that the node has already received.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(2);

/// The signal streams of a node.
#[derive(Debug)]
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    restart: Signal,
    stop_tracker: StopTracker,
}

/// The action that a signal requests from a running node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SignalRequest {
    Leave,
    Reload,
    Restart,
}

/// A signal that stops a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StopSignal {
    Terminate,
    Interrupt,
}

/// The first stop signal and its arrival time.
#[derive(Debug, Default)]
struct StopTracker(Option<(StopSignal, Instant)>);

impl StopTracker {
    /// Records a signal. Returns `true` for a second stop request, and `false` for the first one or a duplicate of it.
    fn record_is_second(&mut self, stop: StopSignal, now: Instant) -> bool {
        let Some((first, at)) = self.0 else {
            self.0 = Some((stop, now));
            return false;
        };
        let is_same = (first, stop) == (StopSignal::Terminate, StopSignal::Terminate);
        !is_same || now.duration_since(at) >= DUPLICATE_WINDOW
    }
}

impl Signals {
    /// Installs the handlers. From here on, these signals don't terminate the process.
    pub(super) fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            restart: signal(SignalKind::user_defined2())?,
            stop_tracker: StopTracker::default(),
        })
    }

    /// Waits for the next signal. Cancel-safe.
    pub(super) async fn next(&mut self) -> SignalRequest {
        tokio::select! {
            stop = recv_stop(&mut self.terminate, &mut self.interrupt) => {
                self.stop_tracker.record_is_second(stop, Instant::now());
                SignalRequest::Leave
            }
            _ = self.hangup.recv() => SignalRequest::Reload,
            _ = self.restart.recv() => SignalRequest::Restart,
        }
    }

    /// Waits for a stop signal while the node is starting or restarting. Cancel-safe.
    pub(super) async fn wait_for_stop(&mut self) {
        while self.next().await != SignalRequest::Leave {}
    }

    /// Waits for a second stop request while the node is leaving.
    pub(super) async fn wait_for_second_stop(mut self) {
        loop {
            let stop = recv_stop(&mut self.terminate, &mut self.interrupt).await;
            if self.stop_tracker.record_is_second(stop, Instant::now()) {
                return;
            }
        }
    }
}

async fn recv_stop(terminate: &mut Signal, interrupt: &mut Signal) -> StopSignal {
    tokio::select! {
        _ = terminate.recv() => StopSignal::Terminate,
        _ = interrupt.recv() => StopSignal::Interrupt,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the last of these signals, each with its time in milliseconds, counts as a second request.
    fn is_second(signals: &[(StopSignal, u64)]) -> bool {
        let (mut stop_tracker, start) = (StopTracker::default(), Instant::now());
        let timed = signals.iter().map(|(stop, at)| (*stop, start + Duration::from_millis(*at)));
        timed.fold(false, |_, (stop, at)| stop_tracker.record_is_second(stop, at))
    }

    #[test]
    fn only_a_quickly_repeated_sigterm_counts_as_a_duplicate() {
        use StopSignal::{Interrupt, Terminate};
        assert!(!is_second(&[(Terminate, 0)]));
        assert!(!is_second(&[(Terminate, 0), (Terminate, 1_999)]));
        assert!(!is_second(&[(Terminate, 0), (Terminate, 10), (Terminate, 1_999)]));
        assert!(is_second(&[(Terminate, 0), (Terminate, 1_000), (Terminate, 2_000)]));
        assert!(is_second(&[(Interrupt, 0), (Interrupt, 10)]));
        assert!(is_second(&[(Terminate, 0), (Interrupt, 10)]));
        assert!(is_second(&[(Interrupt, 0), (Terminate, 10)]));
    }
}
