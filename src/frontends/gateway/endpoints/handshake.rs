//! The WebSocket handshake: decides whether a request is upgraded, and builds the response. It never reads a frame.
use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use axum::routing::get;

use super::{UrlParameters, hijack_handle, request_address};
use crate::connection::ClientSetup;
use crate::dialect::{CloseReason, Rejection};
use crate::frontend::Frontend;
use crate::headers::header_contains;
use crate::origin::check_origin;
use crate::refusals::Cause;
use crate::refused_request::RefusedRequest;
use crate::socket::Listener;
use crate::upgrade;
use crate::wire::{WireFormat, connect_command};
use crate::ws::deflate::negotiate;
use orbweb_centrifuge::Format;
use orbweb_protocol::codes::DisconnectCode;

/// The path to which clients connect.
pub const PATH: &str = "/connection/websocket";
/// The path for unidirectional clients, which only receive.
const UNI_PATH: &str = "/connection/uni_websocket";
const PROTOCOL_JSON: &str = "centrifuge-json";
const PROTOCOL_PROTOBUF: &str = "centrifuge-protobuf";

/// An accepted handshake: the encoded response, and the setup of the connection.
type Upgrade = (Vec<u8>, ClientSetup);

/// The routes for handshakes.
pub(super) fn routes<L: Listener>(frontend: &Arc<Frontend<L>>) -> Router {
    let route = |wire| get(handle::<L>).with_state((frontend.clone(), wire));
    let native = Router::new()
        .route(PATH, route(WireFormat::Text))
        .route(UNI_PATH, route(WireFormat::UniText));
    match &frontend.rules.load().dialect_acceptor {
        Some(it) => native.route(&it.path(), get(handle_dialect::<L>).with_state(frontend.clone())),
        None => native,
    }
}

/// Handles a WebSocket upgrade request.
async fn handle<L: Listener>(
    State((frontend, wire)): State<(Arc<Frontend<L>>, WireFormat)>,
    request: Request,
) -> Response {
    let accepted = accept(&frontend, wire, &request);
    finish(frontend, accepted, request).await
}

/// Handles the upgrade request of a client that uses a dialect.
async fn handle_dialect<L: Listener>(
    State(frontend): State<Arc<Frontend<L>>>,
    request: Request,
) -> Response {
    let accepted = accept_dialect(&frontend, &request);
    finish(frontend, accepted, request).await
}

async fn finish<L: Listener>(
    frontend: Arc<Frontend<L>>,
    accepted: Result<Upgrade, RefusedRequest>,
    request: Request,
) -> Response {
    match accepted {
        Ok((response, setup)) => {
            let hijack = hijack_handle::<L>(request.extensions());
            drop(request);
            frontend.hijack_and_dispatch(hijack, response, setup).await
        }
        Err(refused) => frontend.refuse(refused),
    }
}

fn accept<L: Listener>(
    frontend: &Frontend<L>,
    wire: WireFormat,
    request: &Request,
) -> Result<Upgrade, RefusedRequest> {
    let headers = request.headers();
    let key = handshake_key(headers)?;
    frontend.check_host_and_origin(headers)?;
    let parameters = UrlParameters::from_uri(request.uri());
    let (protocol, format) = negotiate_format(headers, &parameters);
    let wire = match format {
        Format::Protobuf if wire == WireFormat::Text => WireFormat::Binary,
        _ => wire,
    };
    let compression = frontend.negotiate_compression(wire, headers);
    let wire = compression.as_ref().map_or(wire, |(compressed, _)| *compressed);
    let connect_request = parameters.cf_connect.as_deref().filter(|_| wire.is_unidirectional());
    let commands = connect_request
        .map(|connect_request| connect_command(connect_request.as_bytes()))
        .transpose();
    let bad_request =
        |message| RefusedRequest::new(StatusCode::BAD_REQUEST, Cause::Command, message);
    let commands = commands.map_err(bad_request)?.unwrap_or_default();
    let from = request_address(request.extensions());
    let (permit, quota) = frontend.admit(from)?;
    let frame_pings = parameters.cf_ws_frame_ping_pong.as_deref() == Some("true");
    let query_user = parameters.user;
    let headers = frontend.rules.load().hooks.capture_headers(headers, from);
    let setup = ClientSetup {
        commands,
        query_user,
        frame_pings,
        headers,
        ..ClientSetup::new(wire, permit, quota)
    };
    let extensions = compression.as_ref().map(|(_, extensions)| extensions.as_str());
    Ok((upgrade::response(key, protocol, extensions), setup))
}

fn accept_dialect<L: Listener>(
    frontend: &Frontend<L>,
    request: &Request,
) -> Result<Upgrade, RefusedRequest> {
    let (headers, rules) = (request.headers(), frontend.rules.load());
    let key = handshake_key(headers)?;
    let not_found =
        || RefusedRequest::new(StatusCode::NOT_FOUND, Cause::Protocol, "no app is configured");
    let mut handshake =
        rules.dialect_acceptor.as_ref().ok_or_else(not_found)?.accept(request.uri());
    rules.hosts.check(&handshake.origins, headers)?;
    if let Err(refused) = check_origin(&handshake.origins, rules.channels.dev, headers) {
        let close =
            CloseReason { code: DisconnectCode::PermissionDenied.code(), reason: refused.message };
        handshake.rejection.get_or_insert(Rejection { cause: Cause::Origin, close });
    }
    let from = request_address(request.extensions());
    let (permit, quota) = frontend.admit(from)?;
    let handshake = Some(Box::new(handshake));
    let setup = ClientSetup {
        dialect_handshake: handshake,
        ..ClientSetup::new(WireFormat::Dialect, permit, quota)
    };
    Ok((upgrade::response(key, None, None), setup))
}

impl<L: Listener> Frontend<L> {
    /// The wire format and the extensions header for a client that offers compression, if this node has it enabled.
    fn negotiate_compression(
        &self,
        wire: WireFormat,
        headers: &HeaderMap,
    ) -> Option<(WireFormat, String)> {
        let compressed =
            wire.compressed().filter(|_| self.rules.load().compression_threshold.is_some())?;
        let mut offers = headers.get_all(header::SEC_WEBSOCKET_EXTENSIONS).iter();
        let response = offers.find_map(|line| negotiate(line.to_str().ok()?))?;
        Some((compressed, response))
    }
}

/// The key of a WebSocket handshake, if the request is one.
fn handshake_key(headers: &HeaderMap) -> Result<&str, RefusedRequest> {
    upgrade::key(headers)
        .map_err(|error| RefusedRequest::new(error.status, Cause::Handshake, error.message))
}

/// The subprotocol for the response, and the format that the client requests.
fn negotiate_format(
    headers: &HeaderMap,
    parameters: &UrlParameters,
) -> (Option<&'static str>, Format) {
    let offers = |protocol| header_contains(headers, header::SEC_WEBSOCKET_PROTOCOL, protocol);
    let requested = [&parameters.cf_protocol, &parameters.format];
    if offers(PROTOCOL_JSON) {
        (Some(PROTOCOL_JSON), Format::Json)
    } else if offers(PROTOCOL_PROTOBUF) {
        (Some(PROTOCOL_PROTOBUF), Format::Protobuf)
    } else if requested.iter().any(|it| it.as_deref() == Some("protobuf")) {
        (None, Format::Protobuf)
    } else {
        (None, Format::Json)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for &(name, line) in lines {
            let name = header::HeaderName::from_static(name);
            headers.append(name, line.parse().expect("a header value"));
        }
        headers
    }

    #[test]
    fn subprotocols() {
        let offer = |list| headers(&[("sec-websocket-protocol", list)]);
        let none = UrlParameters::default();
        let chosen = |headers: &HeaderMap| negotiate_format(headers, &none);
        assert_eq!(chosen(&HeaderMap::new()), (None, Format::Json));
        let both = offer("centrifuge-protobuf, centrifuge-json");
        assert_eq!(chosen(&both), (Some(PROTOCOL_JSON), Format::Json));
        let one = offer("centrifuge-protobuf");
        assert_eq!(chosen(&one), (Some(PROTOCOL_PROTOBUF), Format::Protobuf));
        let protobuf = || Some("protobuf".to_owned());
        for requested in [
            UrlParameters { cf_protocol: protobuf(), ..UrlParameters::default() },
            UrlParameters { format: protobuf(), ..UrlParameters::default() },
        ] {
            assert_eq!(
                negotiate_format(&HeaderMap::new(), &requested),
                (None, Format::Protobuf),
                "{requested:?}"
            );
        }
    }
}
