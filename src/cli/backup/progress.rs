//! Prints the progress of a long command to standard error.
use std::time::{Duration, Instant};

use orbweb_runtime::log::print_stderr;

/// Lines become rarer with time, from the first of these intervals to the second.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

pub(in crate::cli) struct Progress {
    activity: &'static str,
    started_at: Instant,
    /// `None` before the first line.
    printed_at: Option<Instant>,
}

impl Progress {
    pub(in crate::cli) fn new(activity: &'static str) -> Self {
        Self { activity, started_at: Instant::now(), printed_at: None }
    }

    /// Records that `done` of `total` units are finished, which contained this many entries. A pipe has no total.
    pub(in crate::cli) fn update(&mut self, done: u64, total: Option<u64>, entries: u64) {
        let interval = (self.started_at.elapsed() / 10).clamp(INTERVAL_MIN, INTERVAL_MAX);
        if self.printed_at.is_none_or(|at| at.elapsed() >= interval) {
            self.printed_at = Some(Instant::now());
            let percent = total.map(|total| format!("{} %, ", 100 * done / total.max(1)));
            let (activity, percent) = (self.activity, percent.unwrap_or_default());
            print_stderr(&format!("{activity}: {percent}entries: {entries}"));
        }
    }
}
