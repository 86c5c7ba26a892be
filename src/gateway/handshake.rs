//! Handshakes of WebSocket: decides whether a request becomes one, and writes the answer. It never reads a frame.
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::response::Builder;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use axum::routing::get;

use super::deflate::negotiate;
use super::dialect::{Farewell, Rejection};
use super::door::{Door, RefusedRequest, UrlParameters, address, exit};
use super::pages::check_origin;
use super::refusals::Cause;
use super::shard::Arrival;
use super::socket::Listener;
use super::upgrade::{self, lists};
use super::wire::{Wire, connect_command};
use crate::protocol::client::Format;
use crate::protocol::codes::Disconnect;

/// The path to which clients connect.
pub const PATH: &str = "/connection/websocket";
/// The same for clients that only receive.
const ONE_WAY_PATH: &str = "/connection/uni_websocket";
const PROTOCOL_JSON: &str = "centrifuge-json";
const PROTOCOL_PROTOBUF: &str = "centrifuge-protobuf";

/// The routes for handshakes.
pub(super) fn routes<L: Listener>(door: &Arc<Door<L>>) -> Router {
    let route = |wire| get(handle::<L>).with_state((door.clone(), wire));
    let own =
        Router::new().route(PATH, route(Wire::Text)).route(ONE_WAY_PATH, route(Wire::OneWayText));
    match &door.rules.load().reception {
        Some(it) => own.route(it.path(), get(receive::<L>).with_state(door.clone())),
        None => own,
    }
}

/// Answers a request for a WebSocket.
async fn handle<L: Listener>(
    State((door, wire)): State<(Arc<Door<L>>, Wire)>,
    request: Request,
) -> Response {
    let accepted = accept(&door, wire, &request);
    enter(door, accepted, request).await
}

/// The same for a client that speaks another protocol.
async fn receive<L: Listener>(State(door): State<Arc<Door<L>>>, request: Request) -> Response {
    let accepted = accept_foreign(&door, &request);
    enter(door, accepted, request).await
}

async fn enter<L: Listener>(
    door: Arc<Door<L>>,
    accepted: Result<(Response, Arrival), RefusedRequest>,
    request: Request,
) -> Response {
    match accepted {
        Ok((answer, arrival)) => {
            let exit = exit::<L>(request.extensions());
            drop(request);
            door.let_in(exit, answer, arrival).await
        }
        Err(refused) => door.refuse(refused),
    }
}

fn accept<L: Listener>(
    door: &Door<L>,
    wire: Wire,
    request: &Request,
) -> Result<(Response, Arrival), RefusedRequest> {
    let headers = request.headers();
    let key = handshake_key(headers)?;
    door.check_page(headers)?;
    let parameters = UrlParameters::of(request.uri());
    let (protocol, format) = format(headers, &parameters);
    let wire = match format {
        Format::Protobuf if wire == Wire::Text => Wire::Binary,
        _ => wire,
    };
    let packing = door.packing(wire, headers);
    let wire = packing.as_ref().map_or(wire, |(packed, _)| *packed);
    let first = parameters.cf_connect.as_deref().filter(|_| wire.is_one_way());
    let commands = first.map(|first| connect_command(first.as_bytes())).transpose();
    let wrong = |why| RefusedRequest::new(StatusCode::BAD_REQUEST, Cause::Command, why);
    let commands = commands.map_err(wrong)?.unwrap_or_default();
    let from = address(request.extensions());
    let (place, allowance) = door.admit(from)?;
    let frame_pings = parameters.cf_ws_frame_ping_pong.as_deref() == Some("true");
    let query_user = parameters.user;
    let headers = door.rules.load().hooks.keep(headers, from);
    let arrival = Arrival {
        commands,
        query_user,
        frame_pings,
        headers,
        ..Arrival::new(wire, place, allowance)
    };
    let mut response = switching(key);
    if let Some(protocol) = protocol {
        response = response.header(header::SEC_WEBSOCKET_PROTOCOL, protocol);
    }
    if let Some((_, answer)) = packing {
        response = response.header(header::SEC_WEBSOCKET_EXTENSIONS, answer);
    }
    Ok((response.body(Body::empty()).expect("every header is sound"), arrival))
}

fn accept_foreign<L: Listener>(
    door: &Door<L>,
    request: &Request,
) -> Result<(Response, Arrival), RefusedRequest> {
    let (headers, rules) = (request.headers(), door.rules.load());
    let key = handshake_key(headers)?;
    let gone =
        || RefusedRequest::new(StatusCode::NOT_FOUND, Cause::Protocol, "no app is configured");
    let mut introduction = rules.reception.as_ref().ok_or_else(gone)?.receive(request.uri());
    rules.hosts.check(&introduction.origins, headers)?;
    if let Err(refused) = check_origin(&introduction.origins, rules.channels.dev, headers) {
        let end = Farewell { code: Disconnect::PermissionDenied.code(), reason: refused.text };
        introduction.refused.get_or_insert(Rejection { cause: Cause::Origin, end });
    }
    let from = address(request.extensions());
    let (place, allowance) = door.admit(from)?;
    let introduction = Some(Box::new(introduction));
    let arrival = Arrival { introduction, ..Arrival::new(Wire::Foreign, place, allowance) };
    Ok((switching(key).body(Body::empty()).expect("every header is sound"), arrival))
}

/// The answer to a handshake with this key.
fn switching(key: &str) -> Builder {
    Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::UPGRADE, "websocket")
        .header(header::CONNECTION, "upgrade")
        .header(header::SEC_WEBSOCKET_ACCEPT, upgrade::answer(key))
}

impl<L: Listener> Door<L> {
    /// The wire and the answer for a client that offers to pack messages, if this node does so, too.
    fn packing(&self, wire: Wire, headers: &HeaderMap) -> Option<(Wire, String)> {
        let packed = wire.packed().filter(|_| self.rules.load().packs_from.is_some())?;
        let mut offers = headers.get_all(header::SEC_WEBSOCKET_EXTENSIONS).iter();
        let answer = offers.find_map(|line| negotiate(line.to_str().ok()?))?;
        Some((packed, answer))
    }
}

/// The key of a WebSocket handshake, if the request is one.
fn handshake_key(headers: &HeaderMap) -> Result<&str, RefusedRequest> {
    upgrade::key(headers).map_err(|no| RefusedRequest::new(no.status, Cause::Handshake, no.text))
}

/// The subprotocol to name in the answer, and the format that the client wants.
fn format(headers: &HeaderMap, parameters: &UrlParameters) -> (Option<&'static str>, Format) {
    let offers = |protocol| lists(headers, header::SEC_WEBSOCKET_PROTOCOL, protocol);
    let asked = [&parameters.cf_protocol, &parameters.format];
    if offers(PROTOCOL_JSON) {
        (Some(PROTOCOL_JSON), Format::Json)
    } else if offers(PROTOCOL_PROTOBUF) {
        (Some(PROTOCOL_PROTOBUF), Format::Protobuf)
    } else if asked.iter().any(|it| it.as_deref() == Some("protobuf")) {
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
        let chosen = |headers: &HeaderMap| format(headers, &none);
        assert_eq!(chosen(&HeaderMap::new()), (None, Format::Json));
        let both = offer("centrifuge-protobuf, centrifuge-json");
        assert_eq!(chosen(&both), (Some(PROTOCOL_JSON), Format::Json));
        let one = offer("centrifuge-protobuf");
        assert_eq!(chosen(&one), (Some(PROTOCOL_PROTOBUF), Format::Protobuf));
        let protobuf = || Some("protobuf".to_owned());
        for asked in [
            UrlParameters { cf_protocol: protobuf(), ..UrlParameters::default() },
            UrlParameters { format: protobuf(), ..UrlParameters::default() },
        ] {
            assert_eq!(format(&HeaderMap::new(), &asked), (None, Format::Protobuf), "{asked:?}");
        }
    }
}
