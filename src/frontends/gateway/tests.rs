//! Tests the gateway as its clients see it, with real handshakes, frames and shards. The state machines are fake.
mod control_commands;
mod event_source;
#[expect(dead_code, reason = "the tests of Pusher use the rest")]
mod fake_core;
mod filters;
pub(crate) mod harness;
mod hooks;
mod http_streams;
mod incomplete_requests;
mod limits;
mod memory;
mod pings;
mod protobuf;
mod protocol;
mod receipts;
mod records;
mod recovery;
mod reload;
mod request_heads;
mod settings;
mod slow_consumers;
mod streams;
mod tcp;
mod tokens;
