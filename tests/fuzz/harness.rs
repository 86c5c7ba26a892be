//! Runs a target on mutations of its seeds. The same random seed gives the same inputs on any machine. An input that
//! causes a panic is shrunk and printed.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `ORBWEB_FUZZ_SCALE` | multiplies the number of inputs per target; default 1 |
//! | `ORBWEB_FUZZ_SEED` | the random seed; default 1 |
//! | `ORBWEB_FUZZ_INPUT` | one input to run instead: its bytes in hexadecimal, or `@` and a file |
//! | `ORBWEB_TIMING` | with 1, an input also fails if it takes too much CPU time |
use std::cell::RefCell;
use std::collections::HashSet;
use std::env;
use std::fmt::Write as _;
use std::fs;
use std::panic::{self, AssertUnwindSafe};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Once};
use std::thread;
use std::time::{Duration, Instant};

use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::mutate::mutate;
use crate::targets::Target;

/// An input that still runs after this long counts as a hang.
const HANG_TIMEOUT: Duration = Duration::from_secs(600);
/// The maximum size of the corpus: the inputs that are kept because they had a new outcome.
const CORPUS_BYTES_MAX: usize = 64 << 20;
/// The limits on runs and time for shrinking a failing input.
const SHRINK_RUNS_MAX: u32 = 5_000;
const SHRINK_TIMEOUT: Duration = Duration::from_secs(20);
/// How many characters of an input are shown as text.
const SHOWN_CHARS_MAX: usize = 300;
/// The longest input that is printed in hexadecimal. Longer ones are only saved to a file.
const PRINTED_BYTES_MAX: usize = 2_048;

thread_local! {
    /// The message of this thread's last panic, while a target runs on it.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    static CAPTURE_PANICS: RefCell<bool> = const { RefCell::new(false) };
}

/// Runs a target, configured by the environment variables.
pub(crate) fn run(target: &'static Target) {
    install_panic_hook();
    if let Some(input) = from_env("ORBWEB_FUZZ_INPUT", read_input) {
        println!("{}: an input of {} bytes", target.name, input.len());
        target.run(&input);
        return;
    }
    let iterations = default_iterations(target)
        * from_env("ORBWEB_FUZZ_SCALE", |text| text.parse().ok()).unwrap_or(1);
    let seed = from_env("ORBWEB_FUZZ_SEED", |text| text.parse().ok()).unwrap_or(1);
    println!("{}: {iterations} inputs with ORBWEB_FUZZ_SEED={seed}", target.name);
    let added = fuzz(target, seed, iterations);
    println!("{}: {added} inputs had a new outcome", target.name);
}

/// How many mutated inputs `cargo test` tries: about a second of work without optimisation.
fn default_iterations(target: &Target) -> usize {
    match target.name {
        "websocket" | "messages" | "cores" => 250,
        "settings" | "resp" => 600,
        "tokens" | "names" | "links" => 4_000,
        "payloads" | "gossip" | "lifelines" => 10_000,
        "workerman" => 20_000,
        _ => 1_000,
    }
}

fn from_env<T>(name: &str, read: impl Fn(&str) -> Option<T>) -> Option<T> {
    let text = env::var(name).ok()?;
    Some(read(&text).unwrap_or_else(|| panic!("{name} is invalid: {text:?}")))
}

fn read_input(text: &str) -> Option<Vec<u8>> {
    if let Some(path) = text.strip_prefix('@') {
        return fs::read(path).ok();
    }
    let digits = text.as_bytes().chunks(2);
    digits.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}

/// Runs the target on its seeds, then on `iterations` mutations. Returns how many inputs had a new outcome.
fn fuzz(target: &'static Target, seed: u64, iterations: usize) -> usize {
    let current_input = Arc::new(Mutex::new((Instant::now(), Vec::new())));
    spawn_watchdog(target, &current_input);
    let mut rng = StdRng::seed_from_u64(seed);
    let mut corpus = (target.seeds)();
    assert!(!corpus.is_empty(), "{} has no seeds", target.name);
    let mut seen = HashSet::new();
    let seeds = corpus.len();
    let mut bytes_left = CORPUS_BYTES_MAX;
    for count in 0..seeds + iterations {
        let input = match corpus[..seeds].get(count) {
            Some(seed) => seed.clone(),
            None => {
                let (one, other) = (corpus.choose(&mut rng), corpus.choose(&mut rng));
                let (one, other) = one.zip(other).expect("there are seeds");
                mutate(one, other, target.form, &mut rng)
            }
        };
        *current_input.lock().expect("the watchdog doesn't panic") =
            (Instant::now(), input.clone());
        match try_run(target, &input) {
            Ok(outcome) if seen.insert(outcome) && input.len() <= bytes_left => {
                bytes_left -= input.len();
                corpus.push(input);
            }
            Ok(_) => {}
            Err(failure) => report(target, &input, &failure),
        }
    }
    current_input.lock().expect("the watchdog doesn't panic").1.clear();
    corpus.len() - seeds
}

/// Aborts the process if an input hangs.
fn spawn_watchdog(target: &'static Target, current_input: &Arc<Mutex<(Instant, Vec<u8>)>>) {
    let current_input = Arc::downgrade(current_input);
    thread::spawn(move || {
        while let Some(current) = current_input.upgrade() {
            let (since, input) = current.lock().expect("the lock isn't poisoned").clone();
            if !input.is_empty() && since.elapsed() > HANG_TIMEOUT {
                eprintln!("{}", describe(target, &input, "this input hangs"));
                std::process::abort();
            }
            drop(current);
            thread::sleep(Duration::from_secs(1));
        }
    });
}

/// Returns the outcome of an input, or its panic message.
fn try_run(target: &Target, input: &[u8]) -> Result<u64, String> {
    CAPTURE_PANICS.set(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| target.run(input)));
    CAPTURE_PANICS.set(false);
    outcome.map_err(|_| PANIC.take().unwrap_or_default())
}

/// Captures the panics of targets, so that each is reported only once, after its input is shrunk.
fn install_panic_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let default_hook = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            match CAPTURE_PANICS.with_borrow(|capture| *capture) {
                true => PANIC.set(Some(info.to_string())),
                false => default_hook(info),
            }
        }));
    });
}

fn report(target: &Target, input: &[u8], failure: &str) {
    let shrunk = shrink(target, input);
    let shrunk_error = try_run(target, &shrunk).err().unwrap_or_default();
    panic!(
        "{}\nbefore shrinking, with {} bytes: {failure}",
        describe(target, &shrunk, &shrunk_error),
        input.len()
    );
}

/// Saves a failing input to a file, and returns a report with the command that reproduces the failure.
fn describe(target: &Target, input: &[u8], failure: &str) -> String {
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("fuzz");
    let path =
        directory.join(format!("{}-{:016x}", target.name, xxhash_rust::xxh3::xxh3_64(input)));
    let saved = fs::create_dir_all(&directory).and_then(|()| fs::write(&path, input));
    let hex = input.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    });
    let argument = match (input.len() <= PRINTED_BYTES_MAX, saved) {
        (true, _) => hex.clone(),
        (false, Ok(())) => format!("@{}", path.display()),
        (false, Err(error)) => format!("(not saved: {error})"),
    };
    let name = target.name;
    format!(
        "{name}: {failure}\nthe input: {}\nreproduce with: ORBWEB_FUZZ_INPUT={argument} cargo test --test fuzz {name} -- --exact",
        input.escape_ascii().to_string().chars().take(SHOWN_CHARS_MAX).collect::<String>(),
    )
}

/// Returns the smallest input found that still fails. It removes chunks, the largest first.
fn shrink(target: &Target, input: &[u8]) -> Vec<u8> {
    let (started_at, mut runs) = (Instant::now(), 0);
    let mut shrunk = input.to_vec();
    let mut length = shrunk.len().div_ceil(2);
    while length > 0 {
        let (mut at, before) = (0, shrunk.len());
        while at < shrunk.len() {
            runs += 1;
            if runs > SHRINK_RUNS_MAX || started_at.elapsed() > SHRINK_TIMEOUT {
                return shrunk;
            }
            let end = (at + length).min(shrunk.len());
            let candidate = [&shrunk[..at], &shrunk[end..]].concat();
            match try_run(target, &candidate) {
                Ok(_) => at = end,
                Err(_) => shrunk = candidate,
            }
        }
        // A chunk that was needed in an earlier pass may have become removable.
        if length > 1 || shrunk.len() == before {
            length /= 2;
        }
    }
    shrunk
}
