//! The client frontend: admits clients on all transports, and dispatches their connections to shards. Refused clients
//! get a response with the reason.
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use bytes::Bytes;

use super::connection::ClientSetup;
use super::forwarding::{CommandForwarder, CommandSink};
use super::hijack::Hijack;
use super::limits::ConnectionQuota;
use super::origin::check_origin;
use super::permits::{ConnectionPermit, ConnectionPermits};
use super::refusals::Cause;
use super::refused_request::RefusedRequest;
use super::request_head::TYPICAL_HEAD_BYTES;
use super::rules::Rules;
use super::shard::Accepted;
use super::socket::Listener;
use super::stats::GatewayStats;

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
