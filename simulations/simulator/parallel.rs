//! Executes runs in parallel, one per thread. The report does not depend on the number of threads.
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread;

use anyhow::bail;

/// The first run that failed, in submission order.
pub struct FailedRun<S> {
    pub scenario: S,
    pub seed: u64,
    pub error: anyhow::Error,
}

/// Executes all runs on `threads` threads. Calls `on_success` with the result of each passing run, in any order. Starts
/// no more runs after a failure.
pub fn run_all<S: Copy + Send, T: Send>(
    threads: usize,
    runs: impl Iterator<Item = (u64, S)> + Send,
    run: impl Fn(S, u64) -> anyhow::Result<T> + Sync,
    mut on_success: impl FnMut(T),
) -> Result<(), FailedRun<S>> {
    let (runs, stop) = (Mutex::new(runs.enumerate()), AtomicBool::new(false));
    let (sender, results) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..threads {
            let (sender, runs, run, stop) = (sender.clone(), &runs, &run, &stop);
            scope.spawn(move || {
                let next = || match stop.load(Ordering::Relaxed) {
                    true => None,
                    false => runs.lock().unwrap_or_else(PoisonError::into_inner).next(),
                };
                while let Some((number, (seed, scenario))) = next() {
                    let run = AssertUnwindSafe(|| run(scenario, seed));
                    let result =
                        panic::catch_unwind(run).unwrap_or_else(|_| bail!("the run panicked"));
                    stop.fetch_or(result.is_err(), Ordering::Relaxed);
                    if sender.send((number, scenario, seed, result)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        let mut first: Option<(usize, FailedRun<S>)> = None;
        for (number, scenario, seed, result) in results {
            match result {
                Ok(result) => on_success(result),
                Err(error) if first.as_ref().is_none_or(|(other, _)| number < *other) => {
                    first = Some((number, FailedRun { scenario, seed, error }));
                }
                Err(_) => {}
            }
        }
        first.map_or(Ok(()), |(_, failed)| Err(failed))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_failure_is_reported_and_all_earlier_runs_complete() {
        let runs = || (0..1_000).map(|seed| (seed, "a scenario"));
        let run = |_, seed: u64| match seed % 50 {
            17 => bail!("{seed} is bad"),
            18 => panic!("{seed} panics"),
            _ => Ok(seed),
        };
        for threads in [1, 2, 8] {
            let mut passed = Vec::new();
            let failed = run_all(threads, runs(), run, |seed| passed.push(seed)).err();
            let failed = failed.expect("17 fails");
            assert_eq!((failed.seed, failed.error.to_string()), (17, "17 is bad".into()));
            assert!((0..17).all(|seed| passed.contains(&seed)), "{passed:?}");
            assert!(passed.len() < 500, "runs continued after the failure: {}", passed.len());
        }
        let mut passed = 0;
        assert!(run_all(3, runs(), |_, _| Ok(()), |()| passed += 1).is_ok());
        assert_eq!(passed, 1_000);
    }
}
