//! The door: lets clients in on whichever way they come, and hands their streams to shards. It tells the others
//! why they may not enter.
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::{Extensions, HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Deserialize;

use super::exit::Exit;
use super::farewell::later;
use super::heads::USUAL_BYTES;
use super::http::ClientAddress;
use super::limits::Allowance;
use super::pages::{check_origin, readable};
use super::places::{ConnectionPlace, ConnectionPlaces};
use super::post::{Courier, Letterbox};
use super::refusals::{Cause, Refusals};
use super::rules::Rules;
use super::shard::{Accepted, Arrival};
use super::socket::Listener;
use super::stats::GatewayStats;
use super::{feeds, handshake, post};

/// Bytes that a client may send right behind its request, before the answer.
const EARLY_BYTES_MAX: usize = USUAL_BYTES;

/// The state that all requests of clients share.
pub(super) struct Door<L: Listener> {
    pub(super) rules: ArcSwap<Rules>,
    pub(super) stats: Arc<GatewayStats>,
    /// Places for clients.
    pub(super) places: ConnectionPlaces,
    /// Hands a connection to a shard. False = the queues of all shards are full.
    pub(super) hand_over: HandOver<L>,
    /// Whether the node is behind with the clients that it has let in.
    pub(super) is_behind: Box<dyn Fn() -> bool + Send + Sync>,
    /// Takes commands for connections of this node.
    pub(super) letterbox: Letterbox,
    /// Brings commands to other nodes.
    pub(super) courier: Arc<dyn Courier>,
}

type HandOver<L> = Box<dyn Fn(Accepted<<L as Listener>::Transport>) -> bool + Send + Sync>;

impl<L: Listener> std::fmt::Debug for Door<L> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Door").field("rules", &self.rules).finish_non_exhaustive()
    }
}

/// The parameters that clients add to the URL.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct UrlParameters {
    pub(super) user: Option<Box<str>>,
    pub(super) cf_protocol: Option<String>,
    /// The same parameter under the name that older SDKs use.
    pub(super) format: Option<String>,
    /// `true` = pings are frames of WebSocket, which tools for developers answer by themselves.
    pub(super) cf_ws_frame_ping_pong: Option<String>,
    /// The client's connect command, if it can't send it in another way.
    pub(super) cf_connect: Option<String>,
    /// The id of the last event that a new `EventSource` had before.
    pub(super) last_event_id: Option<String>,
}

impl UrlParameters {
    pub(super) fn of(uri: &Uri) -> Self {
        Query::try_from_uri(uri).map(|Query(parameters)| parameters).unwrap_or_default()
    }
}

/// A client that may not enter.
#[derive(Debug)]
pub(super) struct RefusedRequest {
    pub(super) status: StatusCode,
    /// `None` if the refusal is counted and logged already, or isn't worth it.
    pub(super) cause: Option<Cause>,
    pub(super) text: String,
}

impl RefusedRequest {
    pub(super) fn new(status: StatusCode, cause: Cause, text: impl Into<String>) -> Self {
        Self { status, cause: Some(cause), text: text.into() }
    }

    pub(super) fn answer(self, refusals: &Refusals) -> Response {
        self.answer_to(false, refusals)
    }

    /// `events`: the client is an `EventSource`, which would never come back after another status than 200.
    fn answer_to(self, events: bool, refusals: &Refusals) -> Response {
        if let Some(cause) = self.cause {
            refusals.note(cause, || self.text.clone());
        }
        match self.status {
            StatusCode::SERVICE_UNAVAILABLE => later(self.text, events),
            StatusCode::UPGRADE_REQUIRED => {
                // Such an answer names what would be right (RFC 9110, 15.5.22 and RFC 6455, 4.2.2).
                let right = [
                    (header::UPGRADE, "websocket"),
                    (header::CONNECTION, "upgrade"),
                    (header::SEC_WEBSOCKET_VERSION, "13"),
                ];
                (self.status, right, self.text).into_response()
            }
            status => (status, self.text).into_response(),
        }
    }
}

/// The routes for clients, beside others.
pub(super) fn beside<L: Listener>(routes: Router, door: &Arc<Door<L>>) -> Router {
    routes.merge(handshake::routes(door)).merge(feeds::routes(door)).merge(post::routes(door))
}

/// Tells a browser whether a page of another origin may send its request.
pub(super) async fn preflight<L: Listener, K>(
    State((door, _)): State<(Arc<Door<L>>, K)>,
    headers: HeaderMap,
) -> Response {
    match door.check_page(&headers) {
        Ok(()) => {
            let allowed = [
                (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, POST"),
                (header::ACCESS_CONTROL_ALLOW_HEADERS, "*"),
                (header::ACCESS_CONTROL_MAX_AGE, "600"),
            ];
            readable(&headers, (StatusCode::NO_CONTENT, allowed).into_response())
        }
        Err(refused) => refused.answer(&door.stats.refusals),
    }
}

impl<L: Listener> Door<L> {
    /// Whether a page may send this request. Programs may, if they reach the node by one of its names.
    pub(super) fn check_page(&self, headers: &HeaderMap) -> Result<(), RefusedRequest> {
        let rules = self.rules.load();
        rules.hosts.check(&rules.origins, headers)?;
        check_origin(&rules.origins, rules.channels.dev, headers)
    }

    /// Takes a place for a client, if the node has room and the limits of the client's address allow it.
    pub(super) fn admit(
        &self,
        from: IpAddr,
    ) -> Result<(ConnectionPlace, Allowance), RefusedRequest> {
        let place = self.take_place()?;
        Ok((place, self.count(from)?))
    }

    /// Counts a client that comes from this address, if the limits of the address allow it.
    pub(super) fn count(&self, from: IpAddr) -> Result<Allowance, RefusedRequest> {
        self.rules.load().meters.arrive(from).map_err(|over| RefusedRequest {
            status: StatusCode::SERVICE_UNAVAILABLE,
            cause: None,
            text: over.to_string(),
        })
    }

    /// Takes a place for a client, if the node has room.
    pub(super) fn take_place(&self) -> Result<ConnectionPlace, RefusedRequest> {
        let full =
            |cause, text: String| RefusedRequest::new(StatusCode::SERVICE_UNAVAILABLE, cause, text);
        if (self.is_behind)() {
            let text = "this node is busy with clients that connect: try again in some seconds";
            return Err(full(Cause::Busy, text.into()));
        }
        let rules = self.rules.load();
        if !rules.memory.has_room_for_client(0) {
            let text = "this node is near `memory_max` and takes no more clients";
            return Err(full(Cause::Memory, text.into()));
        }
        let limits = rules.limits;
        self.places.take().ok_or_else(|| match limits.short_of_files {
            false => full(
                Cause::Connections,
                format!(
                    "this node has {} connections, all that `client.connections_max` allows",
                    limits.connections_max
                ),
            ),
            true => full(
                Cause::Files,
                format!(
                    "this node has {} connections, all that its limit of open files allows",
                    limits.connections_max
                ),
            ),
        })
    }

    /// Answers a client that may not enter.
    pub(super) fn refuse(&self, refused: RefusedRequest) -> Response {
        self.refuse_to(false, refused)
    }

    /// The same for a client that may be an `EventSource`.
    pub(super) fn refuse_to(&self, events: bool, refused: RefusedRequest) -> Response {
        self.stats.handshakes_refused.add(1);
        refused.answer_to(events, &self.stats.refusals)
    }

    /// Lets a client in: its stream goes to a shard behind the head of `answer`. The request ends here.
    pub(super) async fn let_in(
        self: Arc<Self>,
        exit: Exit<L::Io>,
        answer: Response,
        arrival: Arrival,
    ) -> Response {
        match exit.leave(answer, move |io, early| self.hand_in(io, &early, arrival)).await {}
    }

    fn hand_in(&self, io: L::Io, early: &Bytes, arrival: Arrival) {
        let (Ok(transport), true) = (L::detach(io), early.len() <= EARLY_BYTES_MAX) else { return };
        // Copied, because the library's whole read buffer lives as long as a part of it.
        let accepted = Accepted { transport, early: early.to_vec(), arrival };
        if !(self.hand_over)(accepted) {
            self.stats.handshakes_refused.add(1);
            self.stats.refusals.note(Cause::Busy, || "the threads of clients are behind".into());
        }
    }
}

/// The address of the client that a request comes from.
pub(super) fn address(extensions: &Extensions) -> IpAddr {
    let from = extensions.get::<ClientAddress>();
    from.expect("the entrance names the address of every request").0
}

/// The way out of HTTP for a request to this listener.
pub(super) fn exit<L: Listener>(extensions: &Extensions) -> Exit<L::Io> {
    extensions.get::<Exit<L::Io>>().cloned().expect("the entrance adds it to every request")
}

/// The text of a header; empty if there is none.
pub(super) fn text(headers: &HeaderMap, name: header::HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
