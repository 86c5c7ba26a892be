//! A clock for tests with real sockets on one thread. It counts the idle iterations of the runtime, not real time, so
//! no timeout fires because the test waited for a CPU. Tokio's paused clock alone isn't enough: it jumps to the next
//! timeout while the response is still in a socket.
use std::time::{Duration, Instant};

/// How far the clock advances each time the runtime polls its sockets with nothing else to do.
const STEP: Duration = Duration::from_millis(1);
/// After this many steps the thread lets real time catch up, because the kernel needs real time to deliver packets.
const STEPS_PER_SLEEP: u32 = 10;

/// Makes the clock of a `#[tokio::test(start_paused = true)]` advance in steps. Further calls change nothing.
pub fn start() {
    tokio::spawn(async {
        loop {
            let started_at = Instant::now();
            for _ in 0..STEPS_PER_SLEEP {
                tokio::time::sleep(STEP).await;
            }
            std::thread::sleep((STEP * STEPS_PER_SLEEP).saturating_sub(started_at.elapsed()));
        }
    });
}
