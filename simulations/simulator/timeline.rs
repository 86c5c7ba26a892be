//! The timeline of a state machine run: a fingerprint of every frame and log line, and the last lines for the failure
//! report. The world shares it with the reporting code, which outlives the world.
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;

use xxhash_rust::xxh3::Xxh3;

/// The number of lines that are kept. The cause of a failure is at the end.
const LINES_MAX: usize = 300;

/// A shared handle to the timeline of a run.
#[derive(Clone, Default)]
pub struct Timeline(Rc<RefCell<Inner>>);

#[derive(Default)]
struct Inner {
    hash: Xxh3,
    lines: VecDeque<String>,
    /// The verbosity: nothing (0), the lines (1), or also every frame (2).
    verbosity: u8,
}

impl Timeline {
    pub fn new(verbosity: u8) -> Self {
        Self(Rc::new(RefCell::new(Inner { verbosity, ..Inner::default() })))
    }

    /// Adds a line.
    pub fn log(&self, now: u64, event: impl fmt::Display) {
        let line = format!("{now:>8} {event}");
        let mut inner = self.0.borrow_mut();
        inner.hash.update(line.as_bytes());
        if inner.verbosity > 0 {
            println!("{line}");
        }
        if inner.lines.len() == LINES_MAX {
            inner.lines.pop_front();
        }
        inner.lines.push_back(line);
    }

    /// Adds the `parts` of an arriving frame to the fingerprint.
    pub fn record_frame(&self, now: u64, parts: &[&[u8]], in_flight: &dyn fmt::Debug) {
        let mut inner = self.0.borrow_mut();
        inner.hash.update(&now.to_le_bytes());
        for part in parts {
            inner.hash.update(part);
        }
        if inner.verbosity > 1 {
            println!("{now:>8} {in_flight:?}");
        }
    }

    pub fn fingerprint(&self) -> u64 {
        self.0.borrow().hash.digest()
    }

    /// The last lines; none if they have been printed already.
    pub fn tail(&self) -> String {
        let inner = self.0.borrow();
        if inner.verbosity > 0 {
            return String::new();
        }
        inner.lines.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
    }
}
