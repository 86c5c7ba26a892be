//! What one run of a script may use. Once it is over a limit, it stays so: a script can't catch that error.
use std::cell::Cell;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// Instructions of Lua. A lock needs about twenty.
pub const SCRIPT_INSTRUCTIONS_MAX: usize = 2_000_000;
/// Bytes in Lua: room for the longest value, an argument of that length and a copy.
pub const SCRIPT_MEMORY_BYTES_MAX: usize = 48 << 20;
/// Time on a processor, for scripts whose few instructions are costly.
pub(super) const CPU_TIME_MAX: Duration = Duration::from_secs(1);

/// See the module. It belongs to one thread.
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

    /// Pays for instructions. Fails if the script must stop.
    pub(super) fn spend(&self, instructions: usize) -> mlua::Result<()> {
        self.instructions_left.update(|left| left.saturating_sub(instructions));
        // The first clock costs no call of the kernel.
        if self.started_at.elapsed() > self.cpu_time_max
            && cpu_time().saturating_sub(self.cpu_time_at_start) > self.cpu_time_max
        {
            self.exhaust();
        }
        if self.is_exhausted() { Err(mlua::Error::runtime("the script must stop")) } else { Ok(()) }
    }

    /// Lets a search take steps, each of which costs an instruction.
    pub(super) fn spend_steps<T>(&self, search: impl FnOnce(&mut usize) -> T) -> mlua::Result<T> {
        let mut left = self.instructions_left.get();
        let found = search(&mut left);
        self.instructions_left.set(left);
        self.spend(0).map(|()| found)
    }

    /// Makes the script stop.
    pub(super) fn exhaust(&self) {
        self.instructions_left.set(0);
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.instructions_left.get() == 0
    }
}

/// The error of a script that has spent its budget.
pub(super) fn exhausted_error() -> String {
    let seconds = CPU_TIME_MAX.as_secs();
    format!(
        "ERR the script needs more than {SCRIPT_INSTRUCTIONS_MAX} instructions or {seconds} s; it has changed nothing"
    )
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
