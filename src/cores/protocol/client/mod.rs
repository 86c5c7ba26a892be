//! Frames of the Centrifuge client protocol v2: commands of clients, and replies and pushes to them. The
//! gateway reads and writes them. The code here knows no connections and no rules.
mod answer;
pub mod command;
mod decimal;
mod delta;
pub mod fields;
mod filter;
pub mod frame;
mod json;
mod protobuf;
pub mod reply;
mod writer;

pub use command::{Command, Method};
pub use delta::changes;
pub use filter::{Filter, FilterNode};
pub use frame::{Commands, Unread, binary_commands, commands};
pub use protobuf::{Emulation, byte_fields, first_message, message_len};
pub use reply::{
    ClientReply, ConnectResult, Content, Format, PublicationFields, Push, SubscribeResult,
};

#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests;
