//! The fuzzed code: readers of bytes and texts from clients, peers and operators. Each target reads an
//! input as the product does, and panics if something doesn't hold that must hold for every input.
mod commands;
mod cores;
mod gossip;
mod lifelines;
mod links;
mod messages;
mod names;
mod payloads;
mod resp;
mod seeds;
mod settings;
#[path = "../../support/timing.rs"]
mod timing;
mod tokens;
mod websocket;
mod workerman;

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::mutate::InputFormat;

/// CPU time that one input may take, without optimisation. Sound inputs take milliseconds; work that
/// grows faster than its input gets here.
const INPUT_CPU_MAX: Duration = Duration::from_secs(4);

/// Resident memory of the process after any input.
#[cfg(target_os = "linux")]
const MEMORY_KB_MAX: u64 = 1 << 20;

/// A reader and what to feed it with.
pub(crate) struct Target {
    /// Its name in tests and for `.ci/fuzz`.
    pub(crate) name: &'static str,
    /// Reads an input and returns its outcome. Inputs with a new outcome are worth changing again.
    run: fn(&[u8]) -> u64,
    /// Inputs to begin with.
    pub(crate) seeds: fn() -> Vec<Vec<u8>>,
    /// The kind of its inputs.
    pub(crate) form: InputFormat,
}

impl Target {
    /// Runs it on an input. Panics also if that takes too much memory or, with `ORBWEB_TIMING=1`, too long.
    pub(crate) fn run(&self, input: &[u8]) -> u64 {
        let before = cpu_time();
        let outcome = (self.run)(input);
        let elapsed = cpu_time().saturating_sub(before);
        timing::assert_within(
            INPUT_CPU_MAX,
            elapsed,
            format_args!("an input of {} bytes", input.len()),
        );
        // Filling so much memory takes longer than this.
        #[cfg(target_os = "linux")]
        if elapsed > Duration::from_millis(20) {
            assert!(resident_kb() < MEMORY_KB_MAX, "fills memory with {} bytes", input.len());
        }
        outcome
    }
}

fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
}

#[cfg(target_os = "linux")]
fn resident_kb() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux has it");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).expect("a number")
}

/// All targets.
pub(crate) const TARGETS: &[Target] = &[
    Target {
        name: "websocket",
        run: websocket::run,
        seeds: websocket::seeds,
        form: InputFormat::Bytes,
    },
    Target {
        name: "commands",
        run: commands::run,
        seeds: commands::seeds,
        form: InputFormat::Text,
    },
    Target {
        name: "messages",
        run: messages::run,
        seeds: messages::seeds,
        form: InputFormat::Bytes,
    },
    Target {
        name: "payloads",
        run: payloads::run,
        seeds: payloads::seeds,
        form: InputFormat::Text,
    },
    Target { name: "tokens", run: tokens::run, seeds: tokens::seeds, form: InputFormat::Text },
    Target { name: "names", run: names::run, seeds: names::seeds, form: InputFormat::Text },
    Target {
        name: "settings",
        run: settings::run,
        seeds: settings::seeds,
        form: InputFormat::Text,
    },
    Target { name: "gossip", run: gossip::run, seeds: gossip::seeds, form: InputFormat::Text },
    Target { name: "links", run: links::run, seeds: links::seeds, form: InputFormat::MessagePack },
    Target {
        name: "lifelines",
        run: lifelines::run,
        seeds: lifelines::seeds,
        form: InputFormat::Bytes,
    },
    Target { name: "cores", run: cores::run, seeds: cores::seeds, form: InputFormat::MessagePack },
    Target {
        name: "workerman",
        run: workerman::run,
        seeds: workerman::seeds,
        form: InputFormat::Text,
    },
    Target { name: "resp", run: resp::run, seeds: resp::seeds, form: InputFormat::Text },
];

/// The target of this name.
pub(crate) fn find(name: &str) -> &'static Target {
    let found = TARGETS.iter().find(|target| target.name == name);
    found.unwrap_or_else(|| panic!("no fuzz target is named {name:?}"))
}

/// An outcome as a number.
fn outcome(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// How large a number is, for outcomes. Otherwise each number would be a new outcome.
fn size_bucket(number: usize) -> u32 {
    usize::BITS - number.leading_zeros()
}
