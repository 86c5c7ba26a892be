//! The clocks that nodes are started with. They show the runtime's paused clock, but those of a machine may
//! run at another rate and be off.
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use orbweb::node::Clocks;
use orbweb::protocol::time::Millis;
use tokio::time::Instant;

/// How many clocks there are: fifteen machines have their own, and all others share the last one.
pub(crate) const MACHINES: usize = 16;
/// How long the machine has run when a run begins.
const UPTIME: Duration = Duration::from_secs(3_600);
/// When a run begins, since 1970.
const START_UNIX_TIME: Duration = Duration::from_secs(1_800_000_000);

static STARTED_AT: OnceLock<Instant> = OnceLock::new();
/// For each machine: by how many per mille its monotonic clock is fast.
static DRIFT_PER_MILLE: [AtomicI64; MACHINES] = [const { AtomicI64::new(0) }; MACHINES];
/// For each machine: how many milliseconds its wall clock is ahead.
static WALL_OFFSET_MS: [AtomicI64; MACHINES] = [const { AtomicI64::new(0) }; MACHINES];
/// Clocks are plain functions, so each machine has its own.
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

/// Virtual time since the run began. The first call, on the run's runtime, begins it.
pub(crate) fn elapsed() -> Duration {
    STARTED_AT.get_or_init(Instant::now).elapsed()
}

/// The same in milliseconds; virtual time is no finer.
pub(crate) fn now_ms() -> u64 {
    elapsed().as_millis() as u64
}

/// The clocks of a machine.
pub(crate) fn clocks(machine: usize) -> Clocks {
    CLOCKS[machine.min(MACHINES - 1)]
}

/// Makes a machine's monotonic clock fast by so many per mille, slow if negative. Only before the machine
/// runs anything, because such a clock doesn't jump.
pub(crate) fn set_drift(machine: usize, drift_per_mille: i64) {
    DRIFT_PER_MILLE[machine].store(drift_per_mille, Ordering::Relaxed);
}

/// Sets a machine's wall clock so many milliseconds ahead, behind if negative.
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
