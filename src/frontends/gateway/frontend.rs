//! The client frontend: admits clients on all transports, and dispatches their connections to shards. Refused clients
//! get a response with the reason.
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::Router;
use axum::extract::{Query, State};
use axum::http::{Extensions, HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Deserialize;

use super::emulation::{CommandForwarder, CommandSink};
use super::hijack::Hijack;
use super::http::ClientAddress;
use super::limits::ConnectionQuota;
use super::origin::{check_origin, with_cors};
use super::overload::retry_later;
use super::permits::{ConnectionPermit, ConnectionPermits};
use super::refusals::{Cause, Refusals};
use super::request_head::TYPICAL_HEAD_BYTES;
use super::rules::Rules;
use super::shard::{Accepted, ClientSetup};
use super::socket::Listener;
use super::stats::GatewayStats;
use super::{emulation, handshake, streaming};

/// Maximum bytes that a client may send after its request, before the response.
const EARLY_BYTES_MAX: usize = TYPICAL_HEAD_BYTES;

/// The state that all client requests share.
pub(super) struct Frontend<L: Listener> {
    pub(super) rules: ArcSwap<Rules>,
    pub(super) stats: Arc<GatewayStats>,
    /// Permits for client connections.
    pub(super) permits: ConnectionPermits,
    /// Dispatches a connection to a shard. Returns false if the queues of all shards are full.
    pub(super) dispatch: Dispatch<L>,
    /// Whether the node is overloaded with clients that it has already admitted.
    pub(super) is_overloaded: Box<dyn Fn() -> bool + Send + Sync>,
    /// Receives commands for connections on this node.
    pub(super) command_sink: CommandSink,
    /// Forwards commands to other nodes.
    pub(super) forwarder: Arc<dyn CommandForwarder>,
}

type Dispatch<L> = Box<dyn Fn(Accepted<<L as Listener>::Transport>) -> bool + Send + Sync>;

impl<L: Listener> std::fmt::Debug for Frontend<L> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Frontend").field("rules", &self.rules).finish_non_exhaustive()
    }
}

/// The query parameters of a client's URL.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct UrlParameters {
    pub(super) user: Option<Box<str>>,
    pub(super) cf_protocol: Option<String>,
    /// The same parameter under the name that older SDKs use.
    pub(super) format: Option<String>,
    /// If `true`, pings are WebSocket ping frames, which developer tools answer automatically.
    pub(super) cf_ws_frame_ping_pong: Option<String>,
    /// The client's connect command, if it has no other way to send it.
    pub(super) cf_connect: Option<String>,
    /// The id of the last event that the predecessor of a new `EventSource` received.
    pub(super) last_event_id: Option<String>,
}

impl UrlParameters {
    pub(super) fn from_uri(uri: &Uri) -> Self {
        Query::try_from_uri(uri).map(|Query(parameters)| parameters).unwrap_or_default()
    }
}

/// The refusal of a client's request.
#[derive(Debug)]
pub(super) struct RefusedRequest {
    pub(super) status: StatusCode,
    /// `None` if the refusal is already counted and logged, or isn't worth logging.
    pub(super) cause: Option<Cause>,
    pub(super) message: String,
}

impl RefusedRequest {
    pub(super) fn new(status: StatusCode, cause: Cause, message: impl Into<String>) -> Self {
        Self { status, cause: Some(cause), message: message.into() }
    }

    pub(super) fn respond(self, refusals: &Refusals) -> Response {
        self.respond_to(false, refusals)
    }

    /// An `EventSource` needs a special response, because it never reconnects after a status other than 200.
    fn respond_to(self, is_event_source: bool, refusals: &Refusals) -> Response {
        if let Some(cause) = self.cause {
            refusals.record(cause, || self.message.clone());
        }
        match self.status {
            StatusCode::SERVICE_UNAVAILABLE => retry_later(self.message, is_event_source),
            StatusCode::UPGRADE_REQUIRED => {
                // A 426 response must name the required protocol (RFC 9110, 15.5.22 and RFC 6455, 4.2.2).
                let required = [
                    (header::UPGRADE, "websocket"),
                    (header::CONNECTION, "upgrade"),
                    (header::SEC_WEBSOCKET_VERSION, "13"),
                ];
                (self.status, required, self.message).into_response()
            }
            status => (status, self.message).into_response(),
        }
    }
}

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

/// Handles a CORS preflight request.
pub(super) async fn preflight<L: Listener, K>(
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

impl<L: Listener> Frontend<L> {
    /// Checks the `Host` and `Origin` headers. Clients other than browsers only need an allowed host.
    pub(super) fn check_host_and_origin(&self, headers: &HeaderMap) -> Result<(), RefusedRequest> {
        let rules = self.rules.load();
        rules.hosts.check(&rules.origins, headers)?;
        check_origin(&rules.origins, rules.channels.dev, headers)
    }

    /// Admits a client if the node has capacity and the client's address is within its limits.
    pub(super) fn admit(
        &self,
        from: IpAddr,
    ) -> Result<(ConnectionPermit, ConnectionQuota), RefusedRequest> {
        let permit = self.acquire_permit()?;
        Ok((permit, self.acquire_quota(from)?))
    }

    /// Counts a connection against the limits of its address, or refuses it.
    pub(super) fn acquire_quota(&self, from: IpAddr) -> Result<ConnectionQuota, RefusedRequest> {
        self.rules.load().quota_tracker.admit(from).map_err(|exceeded| RefusedRequest {
            status: StatusCode::SERVICE_UNAVAILABLE,
            cause: None,
            message: exceeded.to_string(),
        })
    }

    /// Acquires a connection permit, if the node has capacity.
    pub(super) fn acquire_permit(&self) -> Result<ConnectionPermit, RefusedRequest> {
        let unavailable = |cause, message: String| {
            RefusedRequest::new(StatusCode::SERVICE_UNAVAILABLE, cause, message)
        };
        if (self.is_overloaded)() {
            let message = "this node is busy with new connections: try again in a few seconds";
            return Err(unavailable(Cause::Busy, message.into()));
        }
        let rules = self.rules.load();
        if !rules.memory.has_client_capacity(0) {
            let message = "this node is near `memory_max` and accepts no more clients";
            return Err(unavailable(Cause::Memory, message.into()));
        }
        let limits = rules.limits;
        self.permits.try_acquire().ok_or_else(|| match limits.limited_by_files {
            false => unavailable(
                Cause::Connections,
                format!(
                    "this node has {} connections, the maximum that `client.connections_max` allows",
                    limits.connections_max
                ),
            ),
            true => unavailable(
                Cause::Files,
                format!(
                    "this node has {} connections, the maximum that its open file limit allows",
                    limits.connections_max
                ),
            ),
        })
    }

    /// Counts a refused handshake, and builds the response.
    pub(super) fn refuse(&self, refused: RefusedRequest) -> Response {
        self.refuse_client(false, refused)
    }

    /// Like [`Self::refuse`], for a client that may be an `EventSource`.
    pub(super) fn refuse_client(&self, is_event_source: bool, refused: RefusedRequest) -> Response {
        self.stats.handshakes_refused.add(1);
        refused.respond_to(is_event_source, &self.stats.refusals)
    }

    /// Sends the response head, then dispatches the connection to a shard. Never returns: the request's future is
    /// dropped.
    pub(super) async fn hijack_and_dispatch(
        self: Arc<Self>,
        hijack: Hijack<L::Io>,
        head: Vec<u8>,
        setup: ClientSetup,
    ) -> Response {
        match hijack
            .take_over(head, move |io, early_data| self.dispatch_to_shard(io, &early_data, setup))
            .await {}
    }

    fn dispatch_to_shard(&self, io: L::Io, early_data: &Bytes, setup: ClientSetup) {
        let (Ok(transport), true) = (L::detach(io), early_data.len() <= EARLY_BYTES_MAX) else {
            return;
        };
        // Copied, because a slice would keep hyper's whole read buffer alive.
        let accepted = Accepted { transport, early_data: early_data.to_vec(), setup };
        if !(self.dispatch)(accepted) {
            self.stats.handshakes_refused.add(1);
            self.stats.refusals.record(Cause::Busy, || "all client threads are overloaded".into());
        }
    }
}

/// The client address of a request.
pub(super) fn request_address(extensions: &Extensions) -> IpAddr {
    let from = extensions.get::<ClientAddress>();
    from.expect("the server adds it to every request").0
}

/// The handle with which a route takes over the connection of its request.
pub(super) fn hijack_handle<L: Listener>(extensions: &Extensions) -> Hijack<L::Io> {
    extensions.get::<Hijack<L::Io>>().cloned().expect("the server adds it to every request")
}

/// A header value as a string; empty if it is missing.
pub(super) fn header_str(headers: &HeaderMap, name: header::HeaderName) -> &str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
