//! Tests that run the `orbweb` program as real processes, on loopback, without root or any other program.
//!
//! They must pass on a busy machine. So every listener binds port 0, a test waits for events and never for a fixed
//! time, and nothing is asserted about speed.
#![cfg(unix)]

mod clients;
mod harness;

mod check;
mod demo;
mod failover;
mod listeners;
mod releases;
