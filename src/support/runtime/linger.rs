//! Adaptive batching: a busy thread sleeps briefly before it polls for more work. It then handles everything that
//! arrived meanwhile in one batch, instead of being woken for each event. Network cards do the same with interrupt
//! coalescing.
use std::cell::Cell;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, LocalOptions, LocalRuntime};

/// How often a thread re-evaluates whether to linger.
const WINDOW: Duration = Duration::from_millis(50);
/// Delay before a thread tries lingering again after it found nothing to batch. A client may be waiting for each
/// response before it sends more, and lingering would slow it down.
const RETRY_DELAY: Duration = Duration::from_secs(1);

thread_local! {
    static ARRIVALS: Cell<u32> = const { Cell::new(0) };
}

/// Counts external events that arrived on this thread: readable client sockets and datagrams from peers.
pub fn record_arrivals(count: u32) {
    ARRIVALS.set(ARRIVALS.get().saturating_add(count));
}

/// Builds a single-threaded runtime whose thread sleeps for `linger` when that pays off. Zero disables lingering.
pub fn runtime(linger: Duration) -> io::Result<LocalRuntime> {
    let policy = LingerPolicy::new(linger, Instant::now());
    build_runtime((!linger.is_zero()).then(|| Arc::new(Mutex::new(policy))))
}

fn build_runtime(policy: Option<Arc<Mutex<LingerPolicy>>>) -> io::Result<LocalRuntime> {
    let mut builder = Builder::new_current_thread();
    builder.enable_all();
    if let Some(policy) = policy {
        builder.on_thread_park(move || {
            // Only this thread takes the lock, and a panic under it would have terminated the thread.
            let linger_time = |mut policy: MutexGuard<'_, LingerPolicy>| {
                policy.on_park(ARRIVALS.take(), Instant::now()).then_some(policy.linger)
            };
            if let Some(linger) = policy.lock().ok().and_then(linger_time) {
                std::thread::sleep(linger);
            }
        });
    }
    builder.build_local(LocalOptions::default())
}

/// Measures a thread's arrival rate and decides whether lingering pays off.
#[derive(Debug)]
struct LingerPolicy {
    linger: Duration,
    is_lingering: bool,
    /// When the current window started.
    window_start: Instant,
    /// Number of events that arrived in this window.
    arrivals: u32,
    /// How often the thread ran out of work in this window.
    parks: u32,
    /// The thread doesn't try to linger before this time.
    not_before: Instant,
}

impl LingerPolicy {
    fn new(linger: Duration, now: Instant) -> Self {
        Self {
            linger,
            is_lingering: false,
            window_start: now,
            arrivals: 0,
            parks: 0,
            not_before: now,
        }
    }

    /// Called when the thread runs out of work. `arrivals` is the number of events since the last call. Returns whether
    /// to linger.
    fn on_park(&mut self, arrivals: u32, now: Instant) -> bool {
        self.arrivals = self.arrivals.saturating_add(arrivals);
        self.parks += 1;
        let elapsed = now.duration_since(self.window_start);
        if elapsed >= WINDOW {
            // Lingering pays off only if the thread finds more than one event per wake-up, because a timer wake-up has
            // a cost, too.
            if self.is_lingering && u64::from(self.arrivals) * 4 < u64::from(self.parks) * 5 {
                self.is_lingering = false;
                self.not_before = now + RETRY_DELAY;
            } else if !self.is_lingering && now >= self.not_before {
                self.is_lingering = self.linger * self.arrivals * 2 >= elapsed * 3;
            }
            (self.window_start, self.arrivals, self.parks) = (now, 0, 0);
        }
        self.is_lingering
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINGER: Duration = Duration::from_micros(500);

    /// Simulates one second in which each of `senders` sends a message `delay` after the thread took its previous one.
    /// Returns the number of wake-ups and the number of messages sent.
    fn simulate_second(
        policy: &mut LingerPolicy,
        now: &mut Instant,
        senders: u32,
        delay: Duration,
    ) -> (u32, u32) {
        let end = *now + Duration::from_secs(1);
        let mut due: Vec<Instant> = (0..senders).map(|n| *now + delay * n / senders).collect();
        let (mut parks, mut sent) = (0, 0);
        let mut arrivals = 0;
        while *now < end {
            if policy.on_park(arrivals, *now) {
                *now += LINGER;
            }
            *now = (*now).max(*due.iter().min().unwrap());
            arrivals = 0;
            for due in due.iter_mut().filter(|due| **due <= *now) {
                *due = *now + delay;
                arrivals += 1;
            }
            (parks, sent) = (parks + 1, sent + arrivals);
        }
        (parks, sent)
    }

    #[test]
    fn a_thread_lingers_under_high_load_from_many_senders() {
        let mut now = Instant::now();
        let mut policy = LingerPolicy::new(LINGER, now);
        let millis = Duration::from_millis;
        let (parks, sent) = simulate_second(&mut policy, &mut now, 100, millis(100));
        assert_eq!(
            (parks, policy.is_lingering),
            (sent, false),
            "at 1,000 messages per second, each one wakes the thread"
        );
        let (parks, sent) = simulate_second(&mut policy, &mut now, 1_000, millis(100));
        assert!(policy.is_lingering && parks * 4 < sent, "{parks} wake-ups for {sent}");
        let (parks, sent) = simulate_second(&mut policy, &mut now, 100, millis(100));
        assert!(!policy.is_lingering && parks * 10 > sent * 9, "{parks} wake-ups for {sent}");
    }

    #[test]
    fn a_client_that_waits_for_each_response_is_hardly_slowed_down() {
        let mut now = Instant::now();
        let mut policy = LingerPolicy::new(LINGER, now);
        for _ in 0..3 {
            let (_, sent) = simulate_second(&mut policy, &mut now, 1, Duration::from_micros(100));
            assert!(sent > 9_500, "{sent} of 10,000");
        }
    }

    #[test]
    fn a_lingering_runtime_handles_every_message() {
        let policy = Arc::new(Mutex::new(LingerPolicy::new(LINGER, Instant::now())));
        let (tx, mut rx) = tokio::sync::mpsc::channel::<u32>(1);
        let sender_thread = std::thread::spawn(move || {
            let sent = (0..).take_while(|number| tx.blocking_send(*number).is_ok());
            sent.count()
        });
        build_runtime(Some(policy.clone())).unwrap().block_on(async {
            let (mut received, mut lingering) = (0, 0);
            while lingering < 100 {
                assert_eq!(rx.recv().await, Some(received));
                // Enough to make it linger.
                record_arrivals(10);
                received += 1;
                lingering += u32::from(policy.lock().unwrap().is_lingering);
            }
            drop(rx);
        });
        assert!(sender_thread.join().unwrap() >= 100);
    }
}
