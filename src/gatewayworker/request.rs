//! Reads the requests in frames from PHP.
use serde::Deserialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use super::frame::{Form, Frame};
use super::lists::{Named, Values};

/// A request in a frame from PHP.
#[derive(Debug, PartialEq)]
pub(super) enum PhpRequest<'a> {
    /// A worker introduces itself on its lasting connection.
    Worker(PhpHello),
    /// Another connection of a worker or a GatewayClient introduces itself.
    Caller(PhpHello),
    /// A message for clients.
    Send(Recipients, PhpMessage<'a>),
    /// Sends the client the last words, if there are any, and ends its connection.
    Kick(u32, Option<PhpMessage<'a>>),
    /// Ends the client's connection at once.
    Destroy(u32),
    /// Changes what is known of a client.
    Change(u32, ClientChange<'a>),
    /// All members leave the group.
    Ungroup(&'a [u8]),
    /// Wants an answer.
    Question(PhpQuestion<'a>),
}

/// How a connection introduces itself.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct PhpHello {
    /// The worker's name and number.
    #[serde(default)]
    pub(super) worker_key: String,
    #[serde(default)]
    pub(super) secret_key: String,
}

/// The clients that get a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Recipients {
    One(u32),
    All {
        except: Vec<u32>,
    },
    /// The clients with these numbers.
    Listed(Vec<u32>),
    Users(Vec<Named>),
    Groups {
        groups: Vec<Named>,
        except: Vec<u32>,
    },
}

/// A message for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PhpMessage<'a> {
    pub(super) form: Form,
    pub(super) body: &'a [u8],
}

/// A change of what is known of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientChange<'a> {
    BindUser(&'a [u8]),
    UnbindUser,
    Join(&'a [u8]),
    Leave(&'a [u8]),
    SetSession(&'a [u8]),
    UpdateSession(&'a [u8]),
}

/// Each is answered with one value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PhpQuestion<'a> {
    /// The sessions of all clients.
    Sessions,
    SessionsOfGroup(&'a [u8]),
    Session(u32),
    IsOnline(u32),
    ClientsOfUser(&'a [u8]),
    ClientsOfUsers(Vec<Named>),
    CountOfGroup(&'a [u8]),
    CountsOfGroups(Vec<Named>),
    Groups,
    Select(Select),
}

/// A question for some fields of some clients.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Select {
    pub(super) fields: Values<SelectedField>,
    #[serde(rename = "where", default, deserialize_with = "condition")]
    pub(super) which: Option<Which>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum SelectedField {
    Uid,
    Groups,
    Session,
}

/// The clients that fit any of these lists.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct Which {
    pub(super) groups: Values<Named>,
    pub(super) uid: Values<Named>,
    #[serde(rename = "connection_id")]
    pub(super) clients: Values<u32>,
}

/// An empty array means all clients.
fn condition<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Which>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum WhichOrEmpty {
        Empty([(); 0]),
        Some(Which),
    }
    Ok(match Option::deserialize(deserializer)? {
        None | Some(WhichOrEmpty::Empty([])) => None,
        Some(WhichOrEmpty::Some(which)) => Some(which),
    })
}

/// A frame that is skipped. A question among them gets an empty answer.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum Misfit {
    /// Later versions may have more commands.
    #[error("command {0} is unknown")]
    Unknown(u8),
    #[error("command {command} has JSON that can't be read: {error}")]
    Json { command: u8, error: String },
}

impl Misfit {
    /// Whether PHP waits for an answer.
    pub(super) fn wants_answer(&self) -> bool {
        matches!(self, Self::Json { command: 16 | 25 | 28, .. })
    }
}

impl<'a> PhpRequest<'a> {
    pub(super) fn read(frame: &Frame<'a>) -> Result<Self, Misfit> {
        let Frame { command, client, form, ext, body } = *frame;
        let message = PhpMessage { form, body };
        let change = |change| Ok(Self::Change(client, change));
        let question = |question| Ok(Self::Question(question));
        match command {
            5 => Ok(Self::Send(Recipients::One(client), message)),
            6 => Ok(Self::Send(to_all(command, ext)?, message)),
            7 => {
                let none = form == Form::Value && body == b"N;" || body.is_empty();
                Ok(Self::Kick(client, (!none).then_some(message)))
            }
            8 => Ok(Self::Destroy(client)),
            9 => change(ClientChange::UpdateSession(ext)),
            10 => question(PhpQuestion::Sessions),
            11 => question(PhpQuestion::IsOnline(client)),
            12 => change(ClientChange::BindUser(ext)),
            13 => change(ClientChange::UnbindUser),
            14 => {
                let Values(users) = json(command, ext)?;
                Ok(Self::Send(Recipients::Users(users), message))
            }
            15 => question(PhpQuestion::ClientsOfUser(ext)),
            16 => question(PhpQuestion::ClientsOfUsers(json::<Values<_>>(command, ext)?.0)),
            20 => change(ClientChange::Join(ext)),
            21 => change(ClientChange::Leave(ext)),
            22 => {
                let Groups { group, exclude } = json(command, ext)?;
                Ok(Self::Send(Recipients::Groups { groups: group.0, except: exclude.0 }, message))
            }
            23 => question(PhpQuestion::SessionsOfGroup(ext)),
            24 => question(PhpQuestion::CountOfGroup(ext)),
            25 => question(PhpQuestion::Select(json(command, ext)?)),
            26 => question(PhpQuestion::Groups),
            27 => Ok(Self::Ungroup(ext)),
            28 => question(PhpQuestion::CountsOfGroups(json::<Values<_>>(command, ext)?.0)),
            200 => Ok(Self::Worker(json(command, body)?)),
            202 => Ok(Self::Caller(json(command, body)?)),
            203 => question(PhpQuestion::Session(client)),
            204 => change(ClientChange::SetSession(ext)),
            unknown => Err(Misfit::Unknown(unknown)),
        }
    }
}

#[derive(Deserialize)]
struct Groups {
    group: Values<Named>,
    #[serde(default)]
    exclude: Values<u32>,
}

fn to_all(command: u8, ext: &[u8]) -> Result<Recipients, Misfit> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct BroadcastTargets {
        connections: Option<Values<u32>>,
        exclude: Values<u32>,
    }
    let limits: BroadcastTargets =
        if ext.is_empty() { BroadcastTargets::default() } else { json(command, ext)? };
    Ok(match limits.connections {
        Some(Values(listed)) => Recipients::Listed(listed),
        None => Recipients::All { except: limits.exclude.0 },
    })
}

fn json<T: DeserializeOwned>(command: u8, json: &[u8]) -> Result<T, Misfit> {
    let read = serde_json::from_slice(json);
    read.map_err(|error| Misfit::Json { command, error: error.to_string() })
}

#[cfg(test)]
mod tests;
