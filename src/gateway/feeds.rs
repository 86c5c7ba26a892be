//! Feeds: HTTP answers without end, by which clients receive that can't use WebSocket. A feed begins with the
//! client's connect command. Its further commands come in requests of their own; see [`super::post`].
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;

use super::bookmark::Bookmark;
use super::door::{Door, RefusedRequest, UrlParameters, address, exit, preflight, text};
use super::farewell::wants_events;
use super::pages::readable;
use super::refusals::Cause;
use super::shard::Arrival;
use super::socket::Listener;
use super::wire::{Wire, connect_command};
use super::ws::MESSAGE_BYTES_MAX;
use crate::intake::{self, UnreadBody};
use crate::protocol::client::Format;

/// The paths of feeds: HTTP streaming, server-sent events, and these for clients that only receive.
const PATHS: [(&str, Wire); 3] = [
    ("/connection/http_stream", Wire::Lines),
    ("/connection/sse", Wire::Events),
    (ONE_WAY_EVENTS_PATH, Wire::OneWayEvents),
];
/// The path for the `EventSource` of a browser.
pub(super) const ONE_WAY_EVENTS_PATH: &str = "/connection/uni_sse";
/// The content type of server-sent events.
pub(super) const EVENTS: &str = "text/event-stream";
/// The header in which an `EventSource` that comes back names the last event that it got.
const LAST_EVENT_ID: &str = "last-event-id";
/// The content type of Protobuf, as SDKs send it.
const PROTOBUF: &str = "application/octet-stream";
/// Longest body of a request. Commands that come by post are a text in JSON, where each quote and each backslash
/// takes two bytes. The rest is for the address.
pub(super) const BODY_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX + 1024;

/// The routes for feeds.
pub(super) fn routes<L: Listener>(door: &Arc<Door<L>>) -> Router {
    PATHS.into_iter().fold(Router::new(), |routes, (path, wire)| {
        let open = get(open::<L>).post(open::<L>).options(preflight::<L, Wire>);
        routes.route(path, open.with_state((door.clone(), wire)))
    })
}

/// Answers a request for a feed.
async fn open<L: Listener>(
    State((door, wire)): State<(Arc<Door<L>>, Wire)>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let wire = match wire {
        Wire::Lines if is_protobuf(&head.headers) => Wire::Lengths,
        wire => wire,
    };
    if let Err(refused) = door.check_page(&head.headers) {
        return door.refuse(refused);
    }
    if head.method == Method::HEAD {
        // It asks what there is, and wants none of it.
        return readable(&head.headers, beginning(wire));
    }
    match accept(&door, wire, &head, body).await {
        Ok(arrival) => {
            let answer = readable(&head.headers, beginning(wire));
            door.let_in(exit::<L>(&head.extensions), answer, arrival).await
        }
        Err(refused) => {
            // An SDK that gets no stream tries another way.
            let events = wire == Wire::OneWayEvents && wants_events(&head.headers);
            readable(&head.headers, door.refuse_to(events, refused))
        }
    }
}

/// The client's connect command: the body of its request, or a parameter if it can't send a body.
async fn first_words<L: Listener>(
    door: &Door<L>,
    head: &Parts,
    body: Body,
) -> Result<Option<Bytes>, RefusedRequest> {
    match head.method {
        Method::POST => {
            let meter = door.rules.load().memory.arriving();
            let read = intake::read(body, BODY_BYTES_MAX, meter).await;
            Ok(Some(read.map_err(unread)?).filter(|words| !words.is_empty()))
        }
        _ => Ok(UrlParameters::of(&head.uri).cf_connect.map(Bytes::from)),
    }
}

/// Whether the body of a request is Protobuf.
pub(super) fn is_protobuf(headers: &HeaderMap) -> bool {
    text(headers, header::CONTENT_TYPE) == PROTOBUF
}

/// Refuses a request whose body wasn't read to its end.
pub(super) fn unread(why: UnreadBody) -> RefusedRequest {
    let (status, cause) = match why {
        UnreadBody::Late => (StatusCode::REQUEST_TIMEOUT, Cause::Stale),
        UnreadBody::CutOff => (StatusCode::BAD_REQUEST, Cause::Command),
        UnreadBody::TooLong(_) => (StatusCode::PAYLOAD_TOO_LARGE, Cause::Rate),
        UnreadBody::NoMemory => (StatusCode::SERVICE_UNAVAILABLE, Cause::Memory),
    };
    RefusedRequest::new(status, cause, why.to_string())
}

pub(super) fn wrong(why: impl Into<String>) -> RefusedRequest {
    RefusedRequest::new(StatusCode::BAD_REQUEST, Cause::Command, why)
}

/// Lets a client in when its request is whole. Its address is counted first.
async fn accept<L: Listener>(
    door: &Door<L>,
    wire: Wire,
    head: &Parts,
    body: Body,
) -> Result<Arrival, RefusedRequest> {
    let from = address(&head.extensions);
    let allowance = door.count(from)?;
    let words = first_words(door, head, body).await?;
    let is_text = wire.format() == Format::Json;
    let commands = match words {
        Some(words) if is_text && std::str::from_utf8(&words).is_err() => {
            return Err(wrong("the request isn't UTF-8"));
        }
        // Without a token, the client may still be let in as an anonymous one.
        words if wire.is_one_way() => {
            connect_command(words.as_deref().unwrap_or(b"{}")).map_err(wrong)?
        }
        Some(commands) => commands,
        None => {
            return Err(wrong("send the connect command as the body of a POST, or as cf_connect"));
        }
    };
    let place = door.take_place()?;
    let UrlParameters { user: query_user, last_event_id, .. } = UrlParameters::of(&head.uri);
    let rules = door.rules.load();
    let headers = rules.hooks.keep(&head.headers, from);
    let bookmark = (wire == Wire::OneWayEvents).then(|| {
        // A browser that comes back repeats its address, and has got more since.
        let id = head.headers.get(LAST_EVENT_ID).map(HeaderValue::as_bytes);
        let id = id.or(last_event_id.as_deref().map(str::as_bytes));
        Box::new(Bookmark::new(id, &rules.memory))
    });
    Ok(Arrival { commands, query_user, headers, bookmark, ..Arrival::new(wire, place, allowance) })
}

/// The head of a feed. The end of the connection ends it.
fn beginning(wire: Wire) -> Response {
    let kind = match wire {
        Wire::Lines => "application/x-ndjson",
        Wire::Lengths => PROTOBUF,
        _ => EVENTS,
    };
    let headers = [
        (header::CONTENT_TYPE.as_str(), kind),
        (header::CONNECTION.as_str(), "close"),
        // Proxies that keep or pack parts of an answer would delay messages.
        (header::CACHE_CONTROL.as_str(), "no-store, no-transform"),
        ("x-accel-buffering", "no"),
    ];
    (headers, Body::empty()).into_response()
}
