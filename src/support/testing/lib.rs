//! Helpers for the tests of all crates. No program depends on this crate.
#![forbid(unsafe_code)]

pub mod jwt;
pub mod log_capture;
pub mod stepped_clock;
pub mod timing;
