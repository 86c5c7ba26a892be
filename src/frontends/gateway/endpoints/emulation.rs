//! The emulation endpoint of the Centrifuge protocol. A client that receives through a streaming response sends its
//! commands here, in separate POST requests. A request may reach any node, which forwards the commands to the node that
//! has the connection.
use std::borrow::Cow;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bytes::Bytes;
use serde::Deserialize;
use tokio::sync::oneshot;

use super::preflight;
use super::streaming::{bad_request, is_protobuf, refuse_body};
use crate::forwarding::{BODY_BYTES_MAX, ForwardedCommands, parse_node};
use crate::frontend::Frontend;
use crate::origin::with_cors;
use crate::refused_request::RefusedRequest;
use crate::socket::Listener;
use orbweb_centrifuge::{EmulationRequest, message_len};
use orbweb_runtime::request_body::{self, BodyError};

/// The path to which SDKs send commands.
const PATH: &str = "/emulation";
/// The key of the commands in a JSON request, and their field tag in a Protobuf request.
const DATA_KEY: &[u8] = b"\"data\"";
const DATA_TAG: u8 = 3 << 3 | 2;

/// A JSON request, as SDKs send it.
#[derive(Debug, Deserialize)]
struct JsonRequest<'a> {
    #[serde(borrow)]
    node: Cow<'a, str>,
    #[serde(borrow)]
    session: Cow<'a, str>,
    #[serde(borrow)]
    data: Cow<'a, str>,
}

/// The node and session of the [`EmulationAddress`](crate::forwarding::EmulationAddress), and the commands.
type ParsedRequest = (String, String, Bytes);

fn parse_request(protobuf: bool, body: &[u8]) -> Result<ParsedRequest, RefusedRequest> {
    if protobuf {
        let EmulationRequest { node, session, data } =
            EmulationRequest::decode(body).map_err(bad_request)?;
        return Ok((node.into(), session.into(), Bytes::copy_from_slice(data)));
    }
    let parsed = serde_json::from_slice(body).map_err(|error| bad_request(error.to_string()));
    let JsonRequest { node, session, data } = parsed?;
    Ok((node.into(), session.into(), data.into_owned().into()))
}

/// Parses a truncated request as one without commands. SDKs write the address before the commands.
fn parse_truncated_request(protobuf: bool, prefix: &[u8]) -> Option<ParsedRequest> {
    if !protobuf {
        let end = prefix.windows(DATA_KEY.len()).position(|window| window == DATA_KEY)?;
        return parse_request(protobuf, &[&prefix[..end], DATA_KEY, b":\"\"}"].concat()).ok();
    }
    let mut end = 0;
    while *prefix.get(end)? != DATA_TAG {
        end += 1 + message_len(&prefix[end + 1..]);
    }
    parse_request(protobuf, &prefix[..end]).ok()
}

/// The route of the emulation endpoint.
pub(super) fn routes<L: Listener>(frontend: &Arc<Frontend<L>>) -> Router {
    let handler = post(handle::<L>).options(preflight::<L, ()>);
    Router::new().route(PATH, handler.with_state((frontend.clone(), ())))
}

async fn handle<L: Listener>(
    State((frontend, ())): State<(Arc<Frontend<L>>, ())>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    if let Err(refused) = frontend.check_host_and_origin(&head.headers) {
        return refused.respond(&frontend.stats.refusals);
    }
    let response = match deliver(&frontend, is_protobuf(&head.headers), body).await {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(refused) => refused.respond(&frontend.stats.refusals),
    };
    with_cors(&head.headers, response)
}

async fn deliver<L: Listener>(
    frontend: &Frontend<L>,
    protobuf: bool,
    body: Body,
) -> Result<(), RefusedRequest> {
    let tracker = frontend.rules.load().memory.incoming_tracker();
    let read = request_body::read_up_to(body, BODY_BYTES_MAX, tracker).await;
    let (body, is_complete) = read.map_err(refuse_body)?;
    let too_long = || refuse_body(BodyError::TooLarge(BODY_BYTES_MAX));
    let (node, session, commands) = match is_complete {
        true => parse_request(protobuf, &body)?,
        false => parse_truncated_request(protobuf, &body).ok_or_else(too_long)?,
    };
    if is_complete && commands.is_empty() {
        return Err(bad_request("the request has no commands"));
    }
    let refused =
        |status, message: &str| RefusedRequest { status, cause: None, message: message.to_owned() };
    let gone = || refused(StatusCode::NOT_FOUND, "this connection is closed: reconnect");
    let (node, client) = parse_node(&node).ok_or_else(gone)?;
    let session = session.parse().map_err(|_| gone())?;
    let forwarded = ForwardedCommands { client, session, commands };
    let accepted = match node == frontend.forwarder.local_node() {
        true => {
            let (ack, accepted) = oneshot::channel();
            let ack = Box::new(|accepted| {
                // An error means that the request was cancelled.
                let _cancelled = ack.send(accepted);
            });
            (frontend.command_sink)(forwarded, ack);
            accepted.await.ok()
        }
        false => frontend.forwarder.forward(node, forwarded).await,
    };
    match accepted {
        Some(true) if is_complete => Ok(()),
        // SDKs ignore this response. They notice when the connection closes.
        Some(true) => Err(too_long()),
        Some(false) => Err(gone()),
        None => Err(refused(StatusCode::GATEWAY_TIMEOUT, "the connection's node didn't respond")),
    }
}
