//! Coverage-guided fuzzing of the targets with libFuzzer. `.ci/fuzz` builds it with `--cfg fuzzing` and runs it.
//! Without that flag, it does nothing.
//!
//! `ORBWEB_FUZZ_TARGET` names the target. Its seeds are written to the directory `ORBWEB_FUZZ_SEEDS`.
#![cfg_attr(fuzzing, no_main)]

#[cfg(fuzzing)]
mod mutate;
#[cfg(fuzzing)]
mod targets;

#[cfg(fuzzing)]
mod guided {
    use std::sync::LazyLock;
    use std::{env, fs};

    use libfuzzer_sys::{fuzz_mutator, fuzz_target, fuzzer_mutate};
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom as _;
    use rand::{Rng as _, SeedableRng as _};

    use crate::mutate::mutate;
    use crate::targets::{Target, find};

    static TARGET: LazyLock<&Target> =
        LazyLock::new(|| find(&env::var("ORBWEB_FUZZ_TARGET").expect("ORBWEB_FUZZ_TARGET is set")));
    static SEEDS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| (TARGET.seeds)());

    fn write_seeds() {
        let Ok(folder) = env::var("ORBWEB_FUZZ_SEEDS") else { return };
        for (number, seed) in SEEDS.iter().enumerate() {
            fs::write(format!("{folder}/seed-{number}"), seed).expect("a writable seed directory");
        }
    }

    fuzz_target!(init: write_seeds(), |input: &[u8]| {
        TARGET.run(input);
    });

    // Half of the mutations come from libFuzzer, which knows the operands of traced comparisons.
    fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
        let mut rng = StdRng::seed_from_u64(seed.into());
        if rng.random() {
            return fuzzer_mutate(data, size, max_size);
        }
        let other = SEEDS.choose(&mut rng).expect("there are seeds");
        let mut changed = mutate(&data[..size], other, TARGET.form, &mut rng);
        changed.truncate(max_size);
        data[..changed.len()].copy_from_slice(&changed);
        changed.len()
    });
}

#[cfg(not(fuzzing))]
fn main() {}
