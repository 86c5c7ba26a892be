//! Helpers for all crates that do I/O: supervised [`tasks`], the [`timer`], the [`memory`] budget, the [`log`],
//! [`mod@metrics`], a node's current [`faults`], token buckets for a [`rate_limit`], the table of [`pending_calls`], and
//! bounded readers of [`files`] and of a [`request_body`]. Nothing here knows a client protocol or the state machines.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod address;
pub mod descriptors;
pub mod faults;
pub mod files;
pub mod http_client;
pub mod latency;
pub mod linger;
pub mod log;
pub mod memory;
pub mod metrics;
pub mod nonblocking_writer;
pub mod offload;
pub mod pending_calls;
pub mod rate_limit;
pub mod request_body;
pub mod root_cas;
pub mod sanitize;
pub mod secret;
pub mod tasks;
pub mod timer;
pub mod wake_flag;
