//! The simulated clocks of nodes. They follow the runtime's paused clock, but each machine can have its own drift and
//! offset.
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use orbweb::node::Clocks;
use orbweb_protocol::time::Millis;
use tokio::time::Instant;

/// The number of clocks. Fifteen machines have their own, and all others share the last one.
pub(crate) const MACHINES: usize = 16;
/// The uptime of each machine at the start of a run.
const UPTIME: Duration = Duration::from_secs(3_600);
/// The Unix time at the start of a run.
const START_UNIX_TIME: Duration = Duration::from_secs(1_800_000_000);

static STARTED_AT: OnceLock<Instant> = OnceLock::new();
/// The drift of each machine's monotonic clock, in parts per thousand.
static DRIFT_PER_MILLE: [AtomicI64; MACHINES] = [const { AtomicI64::new(0) }; MACHINES];
/// The offset of each machine's wall clock, in milliseconds.
static WALL_OFFSET_MS: [AtomicI64; MACHINES] = [const { AtomicI64::new(0) }; MACHINES];
/// Clocks are function pointers and can't capture state, so each machine has its own functions.
static CLOCKS: [Clocks; MACHINES] = [
    machine_clocks::<0>(),
    machine_clocks::<1>(),
    machine_clocks::<2>(),
    machine_clocks::<3>(),
    machine_clocks::<4>(),
    machine_clocks::<5>(),
    machine_clocks::<6>(),
    machine_clocks::<7>(),
    machine_clocks::<8>(),
    machine_clocks::<9>(),
    machine_clocks::<10>(),
    machine_clocks::<11>(),
    machine_clocks::<12>(),
    machine_clocks::<13>(),
    machine_clocks::<14>(),
    machine_clocks::<15>(),
];

/// The virtual time since the start of the run. The first call marks the start, and must be made on the run's runtime.
pub(crate) fn elapsed() -> Duration {
    STARTED_AT.get_or_init(Instant::now).elapsed()
}

/// [`elapsed`] in milliseconds, the resolution of virtual time.
pub(crate) fn now_ms() -> u64 {
    elapsed().as_millis() as u64
}

/// The clocks of a machine.
pub(crate) fn clocks(machine: usize) -> Clocks {
    CLOCKS[machine.min(MACHINES - 1)]
}

/// Sets the drift of a machine's monotonic clock in parts per thousand; a negative drift makes it slow. Call it before
/// anything runs on the machine, because a monotonic clock must not jump.
pub(crate) fn set_drift(machine: usize, drift_per_mille: i64) {
    DRIFT_PER_MILLE[machine].store(drift_per_mille, Ordering::Relaxed);
}

/// Sets the offset of a machine's wall clock; a negative offset puts it behind.
pub(crate) fn set_wall_offset(machine: usize, offset_ms: i64) {
    WALL_OFFSET_MS[machine].store(offset_ms, Ordering::Relaxed);
}

const fn machine_clocks<const MACHINE: usize>() -> Clocks {
    Clocks { monotonic: || monotonic(MACHINE, elapsed()), wall: || wall(MACHINE, elapsed()) }
}

fn monotonic(machine: usize, elapsed: Duration) -> Millis {
    let per_mille = 1_000 + DRIFT_PER_MILLE[machine].load(Ordering::Relaxed);
    let measured = elapsed.as_millis() as u64 * per_mille.unsigned_abs() / 1_000;
    Millis(UPTIME.as_millis() as u64 + measured)
}

fn wall(machine: usize, elapsed: Duration) -> Duration {
    let offset_ms = WALL_OFFSET_MS[machine].load(Ordering::Relaxed);
    let (exact, offset) =
        (START_UNIX_TIME + elapsed, Duration::from_millis(offset_ms.unsigned_abs()));
    if offset_ms < 0 { exact - offset } else { exact + offset }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_and_offset_affect_only_their_own_machine() {
        set_drift(3, 100);
        set_wall_offset(3, -60_000);
        let later = Duration::from_secs(10);
        let measured = [3, 4]
            .map(|machine| monotonic(machine, later).since(monotonic(machine, Duration::ZERO)));
        assert_eq!(measured, [11_000, 10_000]);
        assert_eq!(wall(4, later) - wall(3, later), Duration::from_secs(60));
    }
}
