//! The parts that the simulations of state machines and of nodes share.
//!
//! - [`options`] selects the seeds, [`runner`] and [`parallel`] execute them, and [`replay`] says how to repeat one.
//! - [`timeline`] logs a run, and [`outcome`] has its statistics.
//! - [`disk`] is the simulated disk.
//! - [`linearizable`] and [`positions`] are the checkers that all kinds of simulations use.
#![expect(clippy::print_stdout, reason = "the report of a run goes to the terminal")]
#![expect(missing_docs, reason = "only the two programs beside it use this crate")]

pub mod disk;
pub mod linearizable;
pub mod options;
pub mod outcome;
pub mod parallel;
pub mod positions;
pub mod replay;
pub mod runner;
pub mod timeline;
