//! Orbweb: several processes of one binary form a cluster for realtime messaging. `docs/contributing/architecture.md`
//! is the map of all crates. This crate is the program:
//!
//! - [`cli`]: the command line, with a file for each command.
//! - [`node`]: the composition root. It connects the crates, and runs a node's background tasks.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod cli;
pub mod node;
