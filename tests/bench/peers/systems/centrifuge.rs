//! Clients that speak Centrifuge's protocol in JSON, to Orbweb or to any other server.
use anyhow::{Context as _, Result};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::{Step, token, upgrade};
use crate::frame::{Opcode, client_frame};
use crate::scenario::Member;

/// The start of a successful reply to `subscribe`. It ends with the first byte of the result.
const SUBSCRIBED: &[u8] = b"\"subscribe\":{";

/// The facts about a server that its clients need.
pub(crate) struct CentrifugeClients {
    pub(super) token_secret: String,
    /// The name of a channel is this prefix and the number of its room.
    pub(super) channel_prefix: &'static str,
}

/// A client's position in the history of its channel.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Position {
    epoch: String,
    offset: u64,
}

/// The result of `subscribe`.
#[derive(Deserialize, Default)]
#[serde(default)]
pub(crate) struct Subscribed {
    #[serde(flatten)]
    pub(crate) position: Position,
    recovered: bool,
    publications: Vec<IgnoredAny>,
}

impl CentrifugeClients {
    pub(super) fn channel(&self, room: usize) -> String {
        format!("{}{room}", self.channel_prefix)
    }

    /// The steps by which a client connects and subscribes. With a position, it recovers the later publications.
    pub(crate) fn handshake(&self, member: &Member, since: Option<&Position>) -> Result<Vec<Step>> {
        let (token, channel) =
            (token(&member.user, &self.token_secret)?, self.channel(member.room));
        let subscribe = match since {
            None => json!({"channel": channel}),
            Some(Position { epoch, offset }) => {
                json!({"channel": channel, "recover": true, "epoch": epoch, "offset": offset})
            }
        };
        let step = |message: Value, expect| Step {
            send: client_frame(Opcode::Text, message.to_string().as_bytes()).into(),
            expect,
        };
        Ok(vec![
            upgrade("/connection/websocket", None),
            step(json!({"id": 1, "connect": {"token": token}}), b"\"connect\":{"),
            step(json!({"id": 2, "subscribe": subscribe}), SUBSCRIBED),
        ])
    }

    pub(super) fn publish_frame(&self, member: &Member, sequence: usize, data: &[u8]) -> Vec<u8> {
        let (id, channel) = (command_id(sequence), self.channel(member.target_room));
        let prefix = format!(r#"{{"id":{id},"publish":{{"channel":"{channel}","data":"#);
        client_frame(Opcode::Text, &[prefix.as_bytes(), data, b"}}"].concat())
    }
}

/// The ID of a publish command. It is above the IDs of the handshake.
pub(super) fn command_id(sequence: usize) -> usize {
    sequence + 3
}

impl Subscribed {
    /// Parses the response to the last step of a handshake. Returns `None` if it is incomplete.
    pub(crate) fn parse(response: &[u8]) -> Result<Option<Self>> {
        let mut json = serde_json::Deserializer::from_slice(&response[SUBSCRIBED.len() - 1..]);
        match Self::deserialize(&mut json) {
            Err(error) if error.is_eof() => Ok(None),
            result => result.map(Some).with_context(|| {
                format!("a client received the invalid reply '{}'", response.escape_ascii())
            }),
        }
    }

    /// The number of publications in the reply, if the server says that these are all.
    pub(crate) fn recovered_publications(&self) -> u64 {
        if self.recovered { self.publications.len() as u64 } else { 0 }
    }
}
