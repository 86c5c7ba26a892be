//! The fuzz targets: parsers of input from clients, peers and operators. Each target parses an input as production code
//! does, and panics if an invariant is violated.
mod commands;
mod cores;
mod gossip;
mod lifelines;
mod links;
mod messages;
mod names;
mod payloads;
mod php;
mod resp;
mod seeds;
mod settings;
mod tokens;
mod websocket;
mod workerman;

use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::mutate::InputFormat;

/// The CPU time limit per input, in an unoptimised build. Normal inputs take milliseconds; the limit catches
/// superlinear work.
const INPUT_CPU_MAX: Duration = Duration::from_secs(4);

/// The limit on the resident memory of the process after any input.
#[cfg(target_os = "linux")]
const MEMORY_KB_MAX: u64 = 1 << 20;

/// A fuzz target and its seeds.
pub(crate) struct Target {
    /// Its name in tests and for `.ci/fuzz`.
    pub(crate) name: &'static str,
    /// Parses an input and returns a hash of its outcome. Inputs with a new outcome are added to the corpus.
    run: fn(&[u8]) -> u64,
    /// Returns the initial corpus.
    pub(crate) seeds: fn() -> Vec<Vec<u8>>,
    /// Decides how inputs are mutated.
    pub(crate) form: InputFormat,
}

impl Target {
    /// Runs the target on an input. Also panics if that takes too much memory or, with `ORBWEB_TIMING=1`, too long.
    pub(crate) fn run(&self, input: &[u8]) -> u64 {
        let before = cpu_time();
        let outcome = (self.run)(input);
        let elapsed = cpu_time().saturating_sub(before);
        orbweb_testing::timing::assert_within(
            INPUT_CPU_MAX,
            elapsed,
            format_args!("an input of {} bytes", input.len()),
        );
        // A faster run can't have filled that much memory.
        #[cfg(target_os = "linux")]
        if elapsed > Duration::from_millis(20) {
            assert!(
                resident_kb() < MEMORY_KB_MAX,
                "an input of {} bytes exceeds the memory limit",
                input.len()
            );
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
    let status = std::fs::read_to_string("/proc/self/status").expect("/proc is mounted");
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
    Target { name: "php", run: php::run, seeds: php::seeds, form: InputFormat::Text },
    Target { name: "resp", run: resp::run, seeds: resp::seeds, form: InputFormat::Text },
];

/// Returns the target with this name.
pub(crate) fn find(name: &str) -> &'static Target {
    let found = TARGETS.iter().find(|target| target.name == name);
    found.unwrap_or_else(|| panic!("no fuzz target is named {name:?}"))
}

/// Hashes an outcome.
fn outcome(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Maps a number to its power-of-two bucket. Otherwise each number would be a new outcome.
fn size_bucket(number: usize) -> u32 {
    usize::BITS - number.leading_zeros()
}
