//! The HTTP endpoints for clients: WebSocket handshakes, streaming responses, and emulation (commands in POST
//! requests). Each parses a request, and asks the [`Frontend`] to admit the client or to forward its commands.
use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::{Extensions, HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;

use super::frontend::Frontend;
use super::hijack::Hijack;
use super::http::ClientAddress;
use super::origin::with_cors;
use super::socket::Listener;

mod emulation;
mod handshake;
mod streaming;

pub use handshake::PATH;

/// Adds the client routes to `routes`.
pub(super) fn with_client_routes<L: Listener>(
    routes: Router,
    frontend: &Arc<Frontend<L>>,
) -> Router {
    routes
        .merge(handshake::routes(frontend))
        .merge(streaming::routes(frontend))
        .merge(emulation::routes(frontend))
}

/// The query parameters of a client's URL.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct UrlParameters {
    user: Option<Box<str>>,
    cf_protocol: Option<String>,
    /// The same parameter under the name that older SDKs use.
    format: Option<String>,
    /// If `true`, pings are WebSocket ping frames, which developer tools answer automatically.
    cf_ws_frame_ping_pong: Option<String>,
    /// The client's connect command, if it has no other way to send it.
    cf_connect: Option<String>,
    /// The id of the last event that the client's previous `EventSource` received.
    last_event_id: Option<String>,
}

impl UrlParameters {
    fn from_uri(uri: &Uri) -> Self {
        Query::try_from_uri(uri).map(|Query(parameters)| parameters).unwrap_or_default()
    }
}

/// Handles a CORS preflight request.
async fn preflight<L: Listener, K>(
    State((frontend, _)): State<(Arc<Frontend<L>>, K)>,
    headers: HeaderMap,
) -> Response {
    match frontend.check_host_and_origin(&headers) {
        Ok(()) => {
            let allowed = [
                (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST"),
                (header::ACCESS_CONTROL_ALLOW_HEADERS, "*"),
                (header::ACCESS_CONTROL_MAX_AGE, "600"),
            ];
            with_cors(&headers, (StatusCode::NO_CONTENT, allowed).into_response())
        }
        Err(refused) => refused.respond(&frontend.stats.refusals),
    }
}

/// The client address of a request.
fn request_address(extensions: &Extensions) -> IpAddr {
    let from = extensions.get::<ClientAddress>();
    from.expect("the server adds it to every request").0
}

/// The handle with which a route takes over the connection of its request.
fn hijack_handle<L: Listener>(extensions: &Extensions) -> Hijack<L::Io> {
    extensions.get::<Hijack<L::Io>>().cloned().expect("the server adds it to every request")
}
