//! Frames of the Centrifuge client protocol v2: client commands, and the server's replies and pushes (unsolicited
//! messages). The gateway decodes and encodes them. The code here has no connection state and no session logic.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod command;
mod decimal;
mod delta;
pub mod fields;
mod filter;
pub mod frame;
mod json;
mod large_reply;
mod protobuf;
pub mod reply;
mod writer;

pub use command::{Command, MalformedCommand, Method};
pub use delta::compute_delta;
pub use filter::{Filter, FilterError, FilterNode};
pub use frame::{Commands, json_commands, protobuf_commands};
pub use protobuf::{EmulationRequest, byte_fields, first_message, message_len};
pub use reply::{
    ClientReply, ConnectResult, Content, Format, PublicationFields, Push, SubscribeResult,
};

#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests;
