//! The clocks of a node. Its caller chooses them.
use rustix::time::{ClockId, clock_gettime};

use crate::protocol::time::{Millis, WallClock, wall_time};

/// The clocks that a node reads, beside the timers of its runtime.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// For the cores: monotonic, and it also counts the time while the machine is suspended.
    pub monotonic: fn() -> Millis,
    /// For credentials, for display, and to tell the starts of a node apart.
    pub wall: WallClock,
}

impl Clocks {
    /// The clocks of the machine.
    pub fn system() -> Self {
        Self { monotonic: since_boot, wall: wall_time }
    }
}

/// The clock that also runs while the machine is suspended.
#[cfg(target_os = "linux")]
const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// On macOS, the monotonic clock is that one.
#[cfg(not(target_os = "linux"))]
const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Milliseconds since the machine started.
fn since_boot() -> Millis {
    let time = clock_gettime(BOOT_CLOCK);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    Millis(seconds * 1_000 + u64::try_from(time.tv_nsec).unwrap_or(0) / 1_000_000)
}
