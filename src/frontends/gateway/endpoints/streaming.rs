//! The HTTP streaming and server-sent events transports, for clients that can't use WebSocket. The client receives
//! through a long-lived streaming response. The opening request has the connect command; later commands arrive in
//! separate requests, see [`super::emulation`].
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;

use super::{UrlParameters, hijack_handle, preflight, request_address};
use crate::connection::ClientSetup;
use crate::forwarding::BODY_BYTES_MAX;
use crate::frontend::Frontend;
use crate::headers::header_str;
use crate::hijack::encode_head;
use crate::origin::with_cors;
use crate::overload::{EVENT_STREAM, UNI_SSE_PATH, is_event_source};
use crate::refusals::Cause;
use crate::refused_request::RefusedRequest;
use crate::socket::Listener;
use crate::sse_cursor::SseCursor;
use crate::wire::{WireFormat, connect_command};
use orbweb_centrifuge::Format;
use orbweb_runtime::request_body::{self, BodyError};

/// The paths for HTTP streaming, server-sent events, and unidirectional server-sent events.
const PATHS: [(&str, WireFormat); 3] = [
    ("/connection/http_stream", WireFormat::JsonStream),
    ("/connection/sse", WireFormat::Sse),
    (UNI_SSE_PATH, WireFormat::UniSse),
];
/// The header in which a reconnecting `EventSource` sends the id of the last event that it received.
const LAST_EVENT_ID: &str = "last-event-id";
/// The content type of Protobuf, as SDKs send it.
const PROTOBUF: &str = "application/octet-stream";

/// The routes for streaming responses.
pub(super) fn routes<L: Listener>(frontend: &Arc<Frontend<L>>) -> Router {
    PATHS.into_iter().fold(Router::new(), |routes, (path, wire)| {
        let open = get(open::<L>).post(open::<L>).options(preflight::<L, WireFormat>);
        routes.route(path, open.with_state((frontend.clone(), wire)))
    })
}

/// Handles a request for a streaming response.
async fn open<L: Listener>(
    State((frontend, wire)): State<(Arc<Frontend<L>>, WireFormat)>,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let wire = match wire {
        WireFormat::JsonStream if is_protobuf(&head.headers) => WireFormat::ProtobufStream,
        wire => wire,
    };
    if let Err(refused) = frontend.check_host_and_origin(&head.headers) {
        return frontend.refuse(refused);
    }
    if head.method == Method::HEAD {
        // A HEAD request gets the headers, and opens no stream.
        return with_cors(&head.headers, response_head(wire));
    }
    match accept(&frontend, wire, &head, body).await {
        Ok(setup) => {
            let response = encode_head(&with_cors(&head.headers, response_head(wire)));
            frontend
                .hijack_and_dispatch(hijack_handle::<L>(&head.extensions), response, setup)
                .await
        }
        Err(refused) => {
            // An SDK falls back to another transport after an error status.
            let from_event_source = wire == WireFormat::UniSse && is_event_source(&head.headers);
            with_cors(&head.headers, frontend.refuse_client(from_event_source, refused))
        }
    }
}

/// Reads the client's connect command from the request body, or from a query parameter if the client can't send a body.
async fn read_connect_request<L: Listener>(
    frontend: &Frontend<L>,
    head: &Parts,
    body: Body,
) -> Result<Option<Bytes>, RefusedRequest> {
    match head.method {
        Method::POST => {
            let tracker = frontend.rules.load().memory.incoming_tracker();
            let read = request_body::read(body, BODY_BYTES_MAX, tracker).await;
            Ok(Some(read.map_err(refuse_body)?).filter(|payload| !payload.is_empty()))
        }
        _ => Ok(UrlParameters::from_uri(&head.uri).cf_connect.map(Bytes::from)),
    }
}

/// Whether the body of a request is Protobuf.
pub(super) fn is_protobuf(headers: &HeaderMap) -> bool {
    header_str(headers, header::CONTENT_TYPE) == PROTOBUF
}

/// Refuses a request whose body couldn't be read completely.
pub(super) fn refuse_body(error: BodyError) -> RefusedRequest {
    let (status, cause) = match error {
        BodyError::Timeout => (StatusCode::REQUEST_TIMEOUT, Cause::Stale),
        BodyError::Truncated => (StatusCode::BAD_REQUEST, Cause::Command),
        BodyError::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, Cause::Rate),
        BodyError::NoMemory => (StatusCode::SERVICE_UNAVAILABLE, Cause::Memory),
    };
    RefusedRequest::new(status, cause, error.to_string())
}

pub(super) fn bad_request(message: impl Into<String>) -> RefusedRequest {
    RefusedRequest::new(StatusCode::BAD_REQUEST, Cause::Command, message)
}

/// Admits a client once its request is complete. The limits of its address are checked first.
async fn accept<L: Listener>(
    frontend: &Frontend<L>,
    wire: WireFormat,
    head: &Parts,
    body: Body,
) -> Result<ClientSetup, RefusedRequest> {
    let from = request_address(&head.extensions);
    let quota = frontend.acquire_quota(from)?;
    let payload = read_connect_request(frontend, head, body).await?;
    let is_text = wire.format() == Format::Json;
    let commands = match payload {
        Some(payload) if is_text && std::str::from_utf8(&payload).is_err() => {
            return Err(bad_request("the request isn't UTF-8"));
        }
        // A client without a token may still be admitted as anonymous.
        payload if wire.is_unidirectional() => {
            connect_command(payload.as_deref().unwrap_or(b"{}")).map_err(bad_request)?
        }
        Some(commands) => commands,
        None => {
            return Err(bad_request(
                "send the connect command as the body of a POST, or as cf_connect",
            ));
        }
    };
    let permit = frontend.acquire_permit()?;
    let UrlParameters { user: query_user, last_event_id, .. } = UrlParameters::from_uri(&head.uri);
    let rules = frontend.rules.load();
    let headers = rules.hooks.capture_headers(&head.headers, from);
    let sse_cursor = (wire == WireFormat::UniSse).then(|| {
        // A reconnecting browser repeats its original URL, so the header is newer than the parameter.
        let id = head.headers.get(LAST_EVENT_ID).map(HeaderValue::as_bytes);
        let id = id.or(last_event_id.as_deref().map(str::as_bytes));
        Box::new(SseCursor::new(id, &rules.memory))
    });
    Ok(ClientSetup {
        commands,
        query_user,
        headers,
        sse_cursor,
        ..ClientSetup::new(wire, permit, quota)
    })
}

/// The head of a streaming response. The body ends when the connection closes.
fn response_head(wire: WireFormat) -> Response {
    let content_type = match wire {
        WireFormat::JsonStream => "application/x-ndjson",
        WireFormat::ProtobufStream => PROTOBUF,
        _ => EVENT_STREAM,
    };
    let headers = [
        (header::CONTENT_TYPE.as_str(), content_type),
        (header::CONNECTION.as_str(), "close"),
        // Proxies that buffer or compress the response would delay messages.
        (header::CACHE_CONTROL.as_str(), "no-store, no-transform"),
        ("x-accel-buffering", "no"),
    ];
    (headers, Body::empty()).into_response()
}
