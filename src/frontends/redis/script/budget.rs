//! The instruction and CPU time budget of one script attempt. An exhausted budget stays exhausted, so a script can't
//! catch that error.
use std::cell::Cell;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// Maximum number of Lua instructions. A typical lock script needs about twenty.
pub const SCRIPT_INSTRUCTIONS_MAX: usize = 2_000_000;
/// Maximum Lua heap size. It allows the largest value, an argument of that size, and a copy.
pub const SCRIPT_MEMORY_BYTES_MAX: usize = 48 << 20;
/// Maximum CPU time, for scripts with few but expensive instructions.
pub(super) const CPU_TIME_MAX: Duration = Duration::from_secs(1);

/// The remaining budget of a script attempt. It must be used on one thread only.
pub(super) struct ScriptBudget {
    instructions_left: Cell<usize>,
    started_at: Instant,
    cpu_time_at_start: Duration,
    cpu_time_max: Duration,
}

impl ScriptBudget {
    pub(super) fn new(cpu_time_max: Duration) -> Self {
        Self {
            instructions_left: Cell::new(SCRIPT_INSTRUCTIONS_MAX),
            started_at: Instant::now(),
            cpu_time_at_start: cpu_time(),
            cpu_time_max,
        }
    }

    /// Charges instructions. Fails if the script must stop.
    pub(super) fn spend(&self, instructions: usize) -> mlua::Result<()> {
        self.instructions_left.update(|left| left.saturating_sub(instructions));
        // Check the monotonic clock first, because it needs no system call.
        if self.started_at.elapsed() > self.cpu_time_max
            && cpu_time().saturating_sub(self.cpu_time_at_start) > self.cpu_time_max
        {
            self.exhaust();
        }
        if self.is_exhausted() { Err(mlua::Error::runtime("the script must stop")) } else { Ok(()) }
    }

    /// Runs a pattern search, and charges one instruction for each of its steps.
    pub(super) fn spend_steps<T>(&self, search: impl FnOnce(&mut usize) -> T) -> mlua::Result<T> {
        let mut left = self.instructions_left.get();
        let found = search(&mut left);
        self.instructions_left.set(left);
        self.spend(0).map(|()| found)
    }

    /// Forces the script to stop.
    pub(super) fn exhaust(&self) {
        self.instructions_left.set(0);
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.instructions_left.get() == 0
    }
}

/// The error of a script that has exhausted its budget.
pub(super) fn exhausted_error() -> String {
    let seconds = CPU_TIME_MAX.as_secs();
    format!(
        "ERR the script needs more than {SCRIPT_INSTRUCTIONS_MAX} instructions or {seconds} s; nothing was written"
    )
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
