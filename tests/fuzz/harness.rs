//! Runs a target on inputs that are made from its seeds, the same ones for the same seed on any
//! machine. An input on which it panics is shrunk and printed.
//!
//! | variable | meaning |
//! | --- | --- |
//! | `ORBWEB_FUZZ_SCALE` | multiplies the number of inputs of each target; 1 unless given |
//! | `ORBWEB_FUZZ_SEED` | which inputs are made; 1 unless given |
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

/// An input that still runs after this long never ends.
const INPUT_TIME_MAX: Duration = Duration::from_secs(600);
/// How many bytes of inputs are kept because they led to something new.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// How many runs may be spent on making a failing input smaller, and for how long.
const SHRINK_RUNS: u32 = 5_000;
const SHRINK_TIME: Duration = Duration::from_secs(20);
/// How many letters of an input are shown as text.
const SHOWN_MAX: usize = 300;
/// Longest input that is printed in hexadecimal; longer ones are in their file alone.
const PRINTED_BYTES_MAX: usize = 2_048;

thread_local! {
    /// The message of this thread's last panic, while a target runs on it.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    static QUIET: RefCell<bool> = const { RefCell::new(false) };
}

/// Runs a target as the environment says.
pub(crate) fn run(target: &'static Target) {
    keep_panics();
    if let Some(input) = given("ORBWEB_FUZZ_INPUT", read_input) {
        println!("{}: an input of {} bytes", target.name, input.len());
        target.run(&input);
        return;
    }
    let inputs = inputs(target) * given("ORBWEB_FUZZ_SCALE", |text| text.parse().ok()).unwrap_or(1);
    let seed = given("ORBWEB_FUZZ_SEED", |text| text.parse().ok()).unwrap_or(1);
    println!("{}: {inputs} inputs with ORBWEB_FUZZ_SEED={seed}", target.name);
    let kept = search(target, seed, inputs);
    println!("{}: {kept} inputs did something new", target.name);
}

/// How many mutated inputs `cargo test` tries: about a second of work without optimisation.
fn inputs(target: &Target) -> usize {
    match target.name {
        "websocket" | "messages" | "cores" => 250,
        "settings" | "resp" => 600,
        "tokens" | "names" | "links" => 4_000,
        "payloads" | "gossip" | "lifelines" => 10_000,
        "workerman" => 20_000,
        _ => 1_000,
    }
}

fn given<T>(name: &str, read: impl Fn(&str) -> Option<T>) -> Option<T> {
    let text = env::var(name).ok()?;
    Some(read(&text).unwrap_or_else(|| panic!("{name} can't be read: {text:?}")))
}

fn read_input(text: &str) -> Option<Vec<u8>> {
    if let Some(path) = text.strip_prefix('@') {
        return fs::read(path).ok();
    }
    let digits = text.as_bytes().chunks(2);
    digits.map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}

/// Runs the target's seeds, and then `inputs` mutations. Returns how many inputs had a new outcome.
fn search(target: &'static Target, seed: u64, inputs: usize) -> usize {
    let watched = Arc::new(Mutex::new((Instant::now(), Vec::new())));
    watch(target, &watched);
    let mut rng = StdRng::seed_from_u64(seed);
    let mut pool = (target.seeds)();
    assert!(!pool.is_empty(), "{} has no seeds", target.name);
    let mut seen = HashSet::new();
    let seeds = pool.len();
    let mut room = KEPT_BYTES_MAX;
    for count in 0..seeds + inputs {
        let input = match pool[..seeds].get(count) {
            Some(seed) => seed.clone(),
            None => {
                let (one, other) = (pool.choose(&mut rng), pool.choose(&mut rng));
                let (one, other) = one.zip(other).expect("there are seeds");
                mutate(one, other, target.form, &mut rng)
            }
        };
        *watched.lock().expect("the watch doesn't panic") = (Instant::now(), input.clone());
        match attempt(target, &input) {
            Ok(outcome) if seen.insert(outcome) && input.len() <= room => {
                room -= input.len();
                pool.push(input);
            }
            Ok(_) => {}
            Err(fault) => report(target, &input, &fault),
        }
    }
    watched.lock().expect("the watch doesn't panic").1.clear();
    pool.len() - seeds
}

/// Ends the process when an input never ends.
fn watch(target: &'static Target, watched: &Arc<Mutex<(Instant, Vec<u8>)>>) {
    let watched = Arc::downgrade(watched);
    thread::spawn(move || {
        while let Some(current) = watched.upgrade() {
            let (since, input) = current.lock().expect("nothing panics with it").clone();
            if !input.is_empty() && since.elapsed() > INPUT_TIME_MAX {
                eprintln!("{}", describe(target, &input, "this input never ends"));
                std::process::abort();
            }
            drop(current);
            thread::sleep(Duration::from_secs(1));
        }
    });
}

/// The outcome of an input, or its failure.
fn attempt(target: &Target, input: &[u8]) -> Result<u64, String> {
    QUIET.set(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| target.run(input)));
    QUIET.set(false);
    outcome.map_err(|_| PANIC.take().unwrap_or_default())
}

/// Panics of targets are reported once, when their input has been shrunk.
fn keep_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| match QUIET.with_borrow(|quiet| *quiet) {
            true => PANIC.set(Some(info.to_string())),
            false => usual(info),
        }));
    });
}

fn report(target: &Target, input: &[u8], fault: &str) {
    let small = shrink(target, input);
    let again = attempt(target, &small).err().unwrap_or_default();
    panic!(
        "{}\nas first found, in {} bytes: {fault}",
        describe(target, &small, &again),
        input.len()
    );
}

/// Says what is wrong with an input, keeps it in a file, and says how to run it again.
fn describe(target: &Target, input: &[u8], fault: &str) -> String {
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("fuzz");
    let path = folder.join(format!("{}-{:016x}", target.name, xxhash_rust::xxh3::xxh3_64(input)));
    let kept = fs::create_dir_all(&folder).and_then(|()| fs::write(&path, input));
    let hex = input.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    });
    let given = match (input.len() <= PRINTED_BYTES_MAX, kept) {
        (true, _) => hex.clone(),
        (false, Ok(())) => format!("@{}", path.display()),
        (false, Err(error)) => format!("(not kept: {error})"),
    };
    let name = target.name;
    format!(
        "{name}: {fault}\nthe input: {}\nagain by: ORBWEB_FUZZ_INPUT={given} cargo test --test fuzz {name} -- --exact",
        input.escape_ascii().to_string().chars().take(SHOWN_MAX).collect::<String>(),
    )
}

/// The smallest input found that still fails: parts are left out, the large ones first.
fn shrink(target: &Target, input: &[u8]) -> Vec<u8> {
    let (began, mut runs) = (Instant::now(), 0);
    let mut small = input.to_vec();
    let mut length = small.len().div_ceil(2);
    while length > 0 {
        let (mut at, before) = (0, small.len());
        while at < small.len() {
            runs += 1;
            if runs > SHRINK_RUNS || began.elapsed() > SHRINK_TIME {
                return small;
            }
            let end = (at + length).min(small.len());
            let less = [&small[..at], &small[end..]].concat();
            match attempt(target, &less) {
                Ok(_) => at = end,
                Err(_) => small = less,
            }
        }
        // A part that was needed before may not be now.
        if length > 1 || small.len() == before {
            length /= 2;
        }
    }
    small
}
