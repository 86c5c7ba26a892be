//! Post: commands that come in requests of their own, because their client receives by a feed. Such a request may
//! reach any node. The node that holds the client's connection gets the commands.
use std::borrow::Cow;
use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::oneshot;

use super::door::{Door, RefusedRequest, preflight};
use super::feeds::{BODY_BYTES_MAX, is_protobuf, unread, wrong};
use super::pages::readable;
use super::socket::Listener;
use crate::intake::{self, UnreadBody};
use crate::protocol::client::{Emulation, message_len};
use crate::protocol::ids::{ClientId, Incarnation, NodeName};

/// The path to which SDKs send commands.
const PATH: &str = "/emulation";
/// The name of the commands in a request of JSON, and the byte before them in one of Protobuf.
const DATA_NAME: &[u8] = b"\"data\"";
const DATA_TAG: u8 = 3 << 3 | 2;

/// Commands for a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostedCommands {
    /// The connection.
    pub client: ClientId,
    /// The secret that its connect reply told the client. Its last 16 bits name the shard.
    pub session: ClientId,
    /// The commands, as the client sent them. Empty if they were too long: the connection is closed then, as one
    /// over WebSocket is.
    pub commands: Bytes,
}

/// Hears whether a connection has taken its commands.
pub type Receipt = Box<dyn FnOnce(bool) + Send>;

/// Takes letters for the connections of a node.
pub type Letterbox = Arc<dyn Fn(PostedCommands, Receipt) + Send + Sync>;

/// Brings letters to other nodes.
#[async_trait]
pub trait Courier: Send + Sync {
    /// This node. Connect replies name it, so that letters find their way back.
    fn here(&self) -> Incarnation;
    /// Returns whether the connection took the commands; `None` if the node didn't answer in time.
    async fn carry(&self, to: Incarnation, letter: PostedCommands) -> Option<bool>;
}

/// The address of a connection for commands by post. A connect reply tells it, and the client repeats it in each
/// request.
#[derive(Debug)]
pub(super) struct Address {
    /// Node and connection.
    pub(super) node: String,
    /// See [`PostedCommands::session`].
    pub(super) session: ClientId,
}

impl Address {
    pub(super) fn new(
        (name, here): (&NodeName, Incarnation),
        client: ClientId,
        session: ClientId,
    ) -> Self {
        // The name is for people.
        Self { node: format!("{name}:{here}:{client}"), session }
    }
}

/// Reads the `node` of an [`Address`].
fn place(node: &str) -> Option<(Incarnation, ClientId)> {
    let mut parts = node.rsplitn(3, ':');
    let client = parts.next()?.parse().ok()?;
    Some((parts.next()?.parse().ok()?, client))
}

/// A request as SDKs send it.
#[derive(Debug, Deserialize)]
struct Posted<'a> {
    #[serde(borrow)]
    node: Cow<'a, str>,
    #[serde(borrow)]
    session: Cow<'a, str>,
    #[serde(borrow)]
    data: Cow<'a, str>,
}

/// A request: node and session of the [`Address`], and the commands.
type Opened = (String, String, Bytes);

/// Reads a request.
fn open(protobuf: bool, body: &[u8]) -> Result<Opened, RefusedRequest> {
    if protobuf {
        let Emulation { node, session, data } = Emulation::read(body).map_err(wrong)?;
        return Ok((node.into(), session.into(), Bytes::copy_from_slice(data)));
    }
    let posted = serde_json::from_slice(body).map_err(|error| wrong(error.to_string()));
    let Posted { node, session, data } = posted?;
    Ok((node.into(), session.into(), data.into_owned().into()))
}

/// Reads a request of which only the beginning is there, as one without commands. SDKs write the address before
/// the commands.
fn open_beginning(protobuf: bool, beginning: &[u8]) -> Option<Opened> {
    if !protobuf {
        let end = beginning.windows(DATA_NAME.len()).position(|part| part == DATA_NAME)?;
        return open(protobuf, &[&beginning[..end], DATA_NAME, b":\"\"}"].concat()).ok();
    }
    let mut end = 0;
    while *beginning.get(end)? != DATA_TAG {
        end += 1 + message_len(&beginning[end + 1..]);
    }
    open(protobuf, &beginning[..end]).ok()
}

/// The route for letters.
pub(super) fn routes<L: Listener>(door: &Arc<Door<L>>) -> Router {
    let take = post(take::<L>).options(preflight::<L, ()>);
    Router::new().route(PATH, take.with_state((door.clone(), ())))
}

async fn take<L: Listener>(
    State((door, ())): State<(Arc<Door<L>>, ())>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    if let Err(refused) = door.check_page(&head.headers) {
        return refused.answer(&door.stats.refusals);
    }
    let answer = match deliver(&door, is_protobuf(&head.headers), body).await {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(refused) => refused.answer(&door.stats.refusals),
    };
    readable(&head.headers, answer)
}

async fn deliver<L: Listener>(
    door: &Door<L>,
    protobuf: bool,
    body: Body,
) -> Result<(), RefusedRequest> {
    let meter = door.rules.load().memory.arriving();
    let read = intake::read_most(body, BODY_BYTES_MAX, meter).await;
    let (body, is_whole) = read.map_err(unread)?;
    let too_long = || unread(UnreadBody::TooLong(BODY_BYTES_MAX));
    let (node, session, commands) = match is_whole {
        true => open(protobuf, &body)?,
        false => open_beginning(protobuf, &body).ok_or_else(too_long)?,
    };
    if is_whole && commands.is_empty() {
        return Err(wrong("the request has no commands"));
    }
    let refused =
        |status, text: &str| RefusedRequest { status, cause: None, text: text.to_owned() };
    let gone = || refused(StatusCode::NOT_FOUND, "this connection is gone: connect again");
    let (node, client) = place(&node).ok_or_else(gone)?;
    let session = session.parse().map_err(|_| gone())?;
    let letter = PostedCommands { client, session, commands };
    let taken = match node == door.courier.here() {
        true => {
            let (receipt, taken) = oneshot::channel();
            let receipt = Box::new(|taken| {
                // An error means that the request has ended.
                let _gone = receipt.send(taken);
            });
            (door.letterbox)(letter, receipt);
            taken.await.ok()
        }
        false => door.courier.carry(node, letter).await,
    };
    match taken {
        Some(true) if is_whole => Ok(()),
        // SDKs ignore this answer. The connection's end tells them.
        Some(true) => Err(too_long()),
        Some(false) => Err(gone()),
        None => Err(refused(StatusCode::GATEWAY_TIMEOUT, "the node of this connection is silent")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_leads_back() {
        let (here, client, session) = (Incarnation(7), ClientId(8), ClientId(9));
        let name = "eu.n-1".parse().expect("a name");
        let address = Address::new((&name, here), client, session);
        assert_eq!(place(&address.node), Some((here, client)));
        assert!(address.node.starts_with("eu.n-1:"));
        for other in ["", "n1", "n1:7:8", &address.node[..60]] {
            assert_eq!(place(other), None, "{other}");
        }
    }
}
