//! Parses frames from PHP into requests.
use serde::Deserialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use super::frame::{BodyFormat, Frame};
use super::json_arrays::{ArrayValues, JsonName};

/// A message with this among its uids is stored for none of them. To GatewayWorker, it is a uid without clients.
const TRANSIENT_UID: &[u8] = b"orbweb:transient";

/// A request in a frame from PHP.
#[derive(Debug, PartialEq)]
pub(super) enum PhpRequest<'a> {
    /// The first frame on a worker's persistent connection.
    WorkerHello(PhpHello),
    /// The first frame on a GatewayClient's connection, or on an additional connection of a worker.
    GatewayClientHello(PhpHello),
    /// A message for clients.
    Send(Recipients, PhpMessage<'a>),
    /// Sends the client a last message, if there is one, and closes its connection.
    Kick(u32, Option<PhpMessage<'a>>),
    /// Closes the client's connection at once.
    Destroy(u32),
    /// Changes a client's user, groups or session.
    Change(u32, ClientChange<'a>),
    /// Removes all members from the group.
    Ungroup(&'a [u8]),
    /// A request that expects a response.
    Query(PhpQuery<'a>),
}

/// The first frame of a PHP connection: the credentials with which a connection identifies itself.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct PhpHello {
    /// The worker's name and process index, such as `Chat:0`.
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
    /// The clients with these IDs.
    Listed(Vec<u32>),
    Users(Vec<JsonName>),
    Groups {
        groups: Vec<JsonName>,
        except: Vec<u32>,
    },
}

impl Recipients {
    /// Whether they are users whose inboxes may get the message.
    pub(super) fn are_inboxes(&self) -> bool {
        matches!(self, Self::Users(users) if users.iter().all(|user| user.as_ref() != TRANSIENT_UID))
    }
}

/// A message for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PhpMessage<'a> {
    pub(super) format: BodyFormat,
    pub(super) body: &'a [u8],
}

/// A change of a client's user, groups or session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientChange<'a> {
    BindUser(&'a [u8]),
    UnbindUser,
    Join(&'a [u8]),
    Leave(&'a [u8]),
    SetSession(&'a [u8]),
    UpdateSession(&'a [u8]),
}

/// A query from PHP. Its response is one serialized value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PhpQuery<'a> {
    /// The sessions of all clients.
    Sessions,
    SessionsOfGroup(&'a [u8]),
    Session(u32),
    IsOnline(u32),
    ClientsOfUser(&'a [u8]),
    ClientsOfUsers(Vec<JsonName>),
    CountOfGroup(&'a [u8]),
    CountsOfGroups(Vec<JsonName>),
    Groups,
    Select(Select),
}

/// A query for selected fields of the clients that match a filter.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Select {
    pub(super) fields: ArrayValues<SelectedField>,
    #[serde(rename = "where", default, deserialize_with = "condition")]
    pub(super) filter: Option<SelectFilter>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum SelectedField {
    Uid,
    Groups,
    Session,
}

/// Matches the clients that are in any of these lists.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct SelectFilter {
    pub(super) groups: ArrayValues<JsonName>,
    pub(super) uid: ArrayValues<JsonName>,
    #[serde(rename = "connection_id")]
    pub(super) clients: ArrayValues<u32>,
}

/// Deserializes the `where` filter. An empty array means all clients.
fn condition<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SelectFilter>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum FilterOrEmpty {
        Empty([(); 0]),
        Some(SelectFilter),
    }
    Ok(match Option::deserialize(deserializer)? {
        None | Some(FilterOrEmpty::Empty([])) => None,
        Some(FilterOrEmpty::Some(filter)) => Some(filter),
    })
}

/// Why a frame is skipped. A skipped query gets an empty response.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum RequestError {
    /// Later versions of GatewayWorker may have more commands.
    #[error("command {0} is unknown")]
    UnknownCommand(u8),
    #[error("command {command} has invalid JSON: {error}")]
    InvalidJson { command: u8, error: String },
}

impl RequestError {
    /// Whether PHP waits for a response.
    pub(super) fn expects_response(&self) -> bool {
        matches!(self, Self::InvalidJson { command: 16 | 25 | 28, .. })
    }
}

impl<'a> PhpRequest<'a> {
    pub(super) fn parse(frame: &Frame<'a>) -> Result<Self, RequestError> {
        let Frame { command, client, format, ext, body } = *frame;
        let message = PhpMessage { format, body };
        let change = |change| Ok(Self::Change(client, change));
        let query = |query| Ok(Self::Query(query));
        match command {
            5 => Ok(Self::Send(Recipients::One(client), message)),
            6 => Ok(Self::Send(broadcast_recipients(command, ext)?, message)),
            7 => {
                let is_empty =
                    format == BodyFormat::Serialized && body == orbweb_php::NULL || body.is_empty();
                Ok(Self::Kick(client, (!is_empty).then_some(message)))
            }
            8 => Ok(Self::Destroy(client)),
            9 => change(ClientChange::UpdateSession(ext)),
            10 => query(PhpQuery::Sessions),
            11 => query(PhpQuery::IsOnline(client)),
            12 => change(ClientChange::BindUser(ext)),
            13 => change(ClientChange::UnbindUser),
            14 => {
                let ArrayValues(users) = parse_json(command, ext)?;
                Ok(Self::Send(Recipients::Users(users), message))
            }
            15 => query(PhpQuery::ClientsOfUser(ext)),
            16 => query(PhpQuery::ClientsOfUsers(parse_json::<ArrayValues<_>>(command, ext)?.0)),
            20 => change(ClientChange::Join(ext)),
            21 => change(ClientChange::Leave(ext)),
            22 => {
                let GroupTargets { group, exclude } = parse_json(command, ext)?;
                Ok(Self::Send(Recipients::Groups { groups: group.0, except: exclude.0 }, message))
            }
            23 => query(PhpQuery::SessionsOfGroup(ext)),
            24 => query(PhpQuery::CountOfGroup(ext)),
            25 => query(PhpQuery::Select(parse_json(command, ext)?)),
            26 => query(PhpQuery::Groups),
            27 => Ok(Self::Ungroup(ext)),
            28 => query(PhpQuery::CountsOfGroups(parse_json::<ArrayValues<_>>(command, ext)?.0)),
            200 => Ok(Self::WorkerHello(parse_json(command, body)?)),
            202 => Ok(Self::GatewayClientHello(parse_json(command, body)?)),
            203 => query(PhpQuery::Session(client)),
            204 => change(ClientChange::SetSession(ext)),
            unknown => Err(RequestError::UnknownCommand(unknown)),
        }
    }
}

/// The JSON in the `ext` field of a frame that sends a message to groups.
#[derive(Deserialize)]
struct GroupTargets {
    group: ArrayValues<JsonName>,
    #[serde(default)]
    exclude: ArrayValues<u32>,
}

fn broadcast_recipients(command: u8, ext: &[u8]) -> Result<Recipients, RequestError> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct BroadcastTargets {
        connections: Option<ArrayValues<u32>>,
        exclude: ArrayValues<u32>,
    }
    let targets: BroadcastTargets =
        if ext.is_empty() { BroadcastTargets::default() } else { parse_json(command, ext)? };
    Ok(match targets.connections {
        Some(ArrayValues(listed)) => Recipients::Listed(listed),
        None => Recipients::All { except: targets.exclude.0 },
    })
}

fn parse_json<T: DeserializeOwned>(command: u8, json: &[u8]) -> Result<T, RequestError> {
    let parsed = serde_json::from_slice(json);
    parsed.map_err(|error| RequestError::InvalidJson { command, error: error.to_string() })
}

#[cfg(test)]
mod tests;
