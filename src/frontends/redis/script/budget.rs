//! The instruction and CPU time budget of one script attempt. An exhausted budget stays exhausted, so a script can't
//! catch that error.
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::kill::{KILLABLE_AFTER, KillFlag};
use crate::resp::Resp;
use orbweb_protocol::value::SCRIPT_CHANGE_BYTES_MAX;
use orbweb_runtime::memory::MemoryBudget;

/// The end of the error of a script that was aborted at a limit.
const ABORTED: &str = "; nothing was written";
/// Once a script has used a key that wasn't loaded, it runs this many more instructions to find others.
const SPECULATIVE_INSTRUCTIONS: usize = 200_000;

/// The limits of one run of a script.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ScriptLimits {
    /// A typical lock script needs about twenty.
    pub(super) instructions: usize,
    /// The other writes of its slot wait meanwhile, and must not time out.
    pub(super) cpu_time: Duration,
    /// For the Lua heap, and again for the values that it reads and writes.
    pub(crate) memory_bytes: usize,
}

impl ScriptLimits {
    /// The least memory: it allows the largest value, an argument of that size, and a copy.
    pub(super) const MEMORY_BYTES_MIN: usize = 48 << 20;

    pub(crate) fn for_node(memory: &MemoryBudget) -> Self {
        let memory_bytes = usize::try_from(memory.max() / 8).unwrap_or(usize::MAX);
        Self {
            instructions: 100_000_000,
            cpu_time: Duration::from_secs(20),
            memory_bytes: memory_bytes.clamp(Self::MEMORY_BYTES_MIN, SCRIPT_CHANGE_BYTES_MAX / 2),
        }
    }

    /// The error of a script that has exhausted its budget.
    pub(super) fn time_error(&self) -> Resp {
        limit_error(format_args!(
            "needs more than {} instructions or {} s",
            self.instructions,
            self.cpu_time.as_secs()
        ))
    }

    pub(super) fn memory_error(&self) -> Resp {
        limit_error(format_args!("needs more than {} bytes", self.memory_bytes))
    }
}

/// The error of a script that is aborted at a limit.
pub(super) fn limit_error(cause: std::fmt::Arguments<'_>) -> Resp {
    Resp::error(format!("ERR the script {cause}{ABORTED}"))
}

/// The text of a reply, if it is such an error.
pub(super) fn as_limit_error(reply: &Resp) -> Option<&str> {
    let Resp::Error(text) = reply else { return None };
    text.strip_prefix("ERR the script ")?.strip_suffix(ABORTED)
}

/// The remaining budget of the script that runs on this thread.
pub(super) struct ScriptBudget {
    instructions_left: Cell<usize>,
    /// When the script exceeds its CPU time at the earliest, and the thread's CPU time at that limit.
    deadline: Cell<Option<(Instant, Duration)>>,
    killable_at: Cell<Option<Instant>>,
    kill_flag: RefCell<Option<KillFlag>>,
}

impl ScriptBudget {
    pub(super) fn unlimited() -> Self {
        Self {
            instructions_left: Cell::new(usize::MAX),
            deadline: Cell::new(None),
            killable_at: Cell::new(None),
            kill_flag: RefCell::default(),
        }
    }

    /// Starts the budget of the next script.
    pub(super) fn reset(&self, limits: ScriptLimits) {
        self.instructions_left.set(limits.instructions);
        self.killable_at.set(Some(Instant::now() + KILLABLE_AFTER));
        let earliest = Instant::now().checked_add(limits.cpu_time);
        self.deadline.set(earliest.map(|it| (it, cpu_time().saturating_add(limits.cpu_time))));
    }

    /// Charges instructions. Fails if the script must stop.
    pub(super) fn spend(&self, instructions: usize) -> mlua::Result<()> {
        self.instructions_left.update(|left| left.saturating_sub(instructions));
        let now = Instant::now();
        if self.killable_at.get().is_some_and(|at| now > at)
            && self.kill_flag.borrow_mut().get_or_insert_with(KillFlag::register).is_set()
        {
            self.exhaust();
        }

        // Check the monotonic clock first, because it needs no system call.
        if self.deadline.get().is_some_and(|(at, cpu)| now > at && cpu_time() > cpu) {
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

    /// Lets a script whose result is discarded run a little longer.
    pub(super) fn limit_to_speculation(&self) {
        self.instructions_left.update(|left| left.min(SPECULATIVE_INSTRUCTIONS));
    }

    /// Call this when the script has ended. Returns whether it was killed.
    pub(super) fn finish(&self) -> bool {
        self.kill_flag.take().is_some_and(|flag| flag.is_set())
    }

    /// Forces the script to stop.
    pub(super) fn exhaust(&self) {
        self.instructions_left.set(0);
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.instructions_left.get() == 0
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}
