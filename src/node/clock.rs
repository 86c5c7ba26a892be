//! The clocks of a node, injected by its caller.
use rustix::time::{ClockId, clock_gettime};

use orbweb_protocol::time::{Millis, WallClock, wall_time};

/// The clocks that a node reads in addition to the timers of its runtime.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// The clock of the state machines. It is monotonic, and keeps counting while the machine is suspended.
    pub monotonic: fn() -> Millis,
    /// The wall clock, used for credentials, for display, and to distinguish the incarnations of a node.
    pub wall: WallClock,
}

impl Clocks {
    /// Returns the system clocks.
    pub fn system() -> Self {
        Self { monotonic: since_boot, wall: wall_time }
    }
}

/// The clock that keeps counting while the machine is suspended.
#[cfg(target_os = "linux")]
const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// On macOS, the monotonic clock does that.
#[cfg(not(target_os = "linux"))]
const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Returns the milliseconds since boot.
fn since_boot() -> Millis {
    let time = clock_gettime(BOOT_CLOCK);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    Millis(seconds * 1_000 + u64::try_from(time.tv_nsec).unwrap_or(0) / 1_000_000)
}
