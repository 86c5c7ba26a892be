//! The trace of a run: a fingerprint over all datagrams and client events, and a human-readable timeline.
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use xxhash_rust::xxh3::Xxh3;

use super::clock::now_ms;

/// How many of the timeline's last lines are kept. They show what led to a failure.
const LINES_MAX: usize = 400;

/// A handle to the trace, shared by all components of a run.
#[derive(Clone, Default)]
pub(crate) struct Trace(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    hash: Xxh3,
    datagrams: u64,
    lines: VecDeque<String>,
    /// The verbosity: nothing (0), the timeline (1), or all events (2).
    verbosity: u8,
}

impl Trace {
    pub(crate) fn new(verbosity: u8) -> Self {
        Self(Arc::new(Mutex::new(State { verbosity, ..State::default() })))
    }

    /// Adds a sent datagram to the fingerprint.
    pub(crate) fn record_datagram(&self, from: u32, to: u32, length: usize) {
        let mut state = self.lock();
        state.datagrams += 1;
        state.hash.update(&now_ms().to_le_bytes());
        state.hash.update(&from.to_le_bytes());
        state.hash.update(&to.to_le_bytes());
        state.hash.update(&(length as u32).to_le_bytes());
    }

    /// Adds an event to the fingerprint, but not to the timeline.
    pub(crate) fn log_verbose(&self, event: impl fmt::Display) {
        self.add(&event, 2);
    }

    /// Adds an event to the fingerprint and the timeline.
    pub(crate) fn log(&self, event: impl fmt::Display) {
        let line = self.add(&event, 1);
        let mut state = self.lock();
        if state.lines.len() == LINES_MAX {
            state.lines.pop_front();
        }
        state.lines.push_back(line);
    }

    fn add(&self, event: &impl fmt::Display, level: u8) -> String {
        let line = format!("{:>8} ms  {event}", now_ms());
        let mut state = self.lock();
        state.hash.update(line.as_bytes());
        if state.verbosity >= level {
            println!("{line}");
        }
        line
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.lock().hash.digest()
    }

    pub(crate) fn datagrams(&self) -> u64 {
        self.lock().datagrams
    }

    /// The last lines of the timeline; empty if they have already been printed.
    pub(crate) fn timeline(&self) -> String {
        let state = self.lock();
        if state.verbosity > 0 {
            return String::new();
        }
        state.lines.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
