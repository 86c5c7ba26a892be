//! The timeline of a state machine run: a fingerprint of every frame and log line, and the last lines for the failure
//! report. The world shares it with the reporting code, which outlives the world.
use std::cell::RefCell;
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;

use xxhash_rust::xxh3::Xxh3;

use super::network::InFlightFrame;

/// The number of lines that are kept. The cause of a failure is at the end.
const LINES_MAX: usize = 300;

/// A shared handle to the timeline of a run.
#[derive(Clone, Default)]
pub(crate) struct Timeline(Rc<RefCell<Inner>>);

#[derive(Default)]
struct Inner {
    hash: Xxh3,
    lines: VecDeque<String>,
    /// The verbosity: nothing (0), the lines (1), or also every frame (2).
    verbosity: u8,
}

impl Timeline {
    pub(crate) fn new(verbosity: u8) -> Self {
        Self(Rc::new(RefCell::new(Inner { verbosity, ..Inner::default() })))
    }

    /// Adds a line.
    pub(crate) fn log(&self, now: u64, event: impl fmt::Display) {
        let line = format!("{now:>8} {event}");
        let mut inner = self.0.borrow_mut();
        inner.hash.update(line.as_bytes());
        if inner.verbosity > 0 {
            print(&line);
        }
        if inner.lines.len() == LINES_MAX {
            inner.lines.pop_front();
        }
        inner.lines.push_back(line);
    }

    /// Adds an arriving frame to the fingerprint.
    pub(super) fn record_frame(&self, now: u64, in_flight: &InFlightFrame) {
        let mut inner = self.0.borrow_mut();
        inner.hash.update(&now.to_le_bytes());
        inner.hash.update(&in_flight.from.0.to_le_bytes());
        inner.hash.update(&in_flight.to.0.to_le_bytes());
        inner.hash.update(&[in_flight.lane as u8]);
        inner.hash.update(in_flight.bytes());
        if inner.verbosity > 1 {
            print(&format!("{now:>8} {in_flight:?}"));
        }
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.0.borrow().hash.digest()
    }

    /// The last lines; none if they have been printed already.
    pub(crate) fn tail(&self) -> String {
        let inner = self.0.borrow();
        if inner.verbosity > 0 {
            return String::new();
        }
        inner.lines.iter().flat_map(|line| [line.as_str(), "\n"]).collect()
    }
}

#[expect(clippy::print_stdout, reason = "`--trace` prints to the terminal")]
fn print(line: &str) {
    println!("{line}");
}
