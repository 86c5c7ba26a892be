//! Accepts and dials QUIC connections, nearly always on the node's main endpoint, and reports failed handshakes.
//!
//! Every source address must first answer a QUIC Retry, which costs one round trip for each link. This validates the
//! source address, so spoofed addresses can't evade the per-source limits.
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{Connecting, ConnectionError, Endpoint, Incoming, VarInt};
use tokio::time::timeout;

use super::Mesh;
use super::handshake::establish_link;
use super::identity::Role;
use super::limiter::Permit;
use super::link::Link;
use super::refusal::{HandshakeError, HandshakeFailure, report};
use orbweb_protocol::link::{CloseCode, Refusal};

/// The log target of this file; see [`crate::LOG`].
const LOG: &str = "orbweb::peers::endpoint";
/// Timeout for the QUIC handshake, both hellos, and a ping to an older node with the same name.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Accepts connections until the node closes.
pub(super) async fn accept(mesh: Arc<Mesh>) {
    loop {
        let incoming = tokio::select! {
            incoming = mesh.endpoint.accept() => incoming,
            () = mesh.stop.cancelled() => return,
        };
        match incoming {
            Some(incoming) => admit(&mesh, incoming),
            None => return,
        }
    }
}

fn admit(mesh: &Arc<Mesh>, incoming: Incoming) {
    if !incoming.remote_address_validated() {
        mesh.counters.retries.add(1);
        if let Err(error) = incoming.retry() {
            error.into_incoming().refuse();
        }
        return;
    }
    let address = incoming.remote_address();
    let Some(permit) = mesh.limiter.try_acquire(address.ip()) else {
        mesh.counters.throttled.add(1);
        incoming.refuse();
        return;
    };
    match incoming.accept() {
        Ok(connecting) => {
            mesh.spawn_connection_task(handle_incoming(mesh.clone(), connecting, address, permit));
        }
        Err(error) => tracing::debug!(target: LOG, %address, %error, "link.failed"),
    }
}

async fn handle_incoming(
    mesh: Arc<Mesh>,
    connecting: Connecting,
    address: SocketAddr,
    permit: Permit,
) {
    let result = complete_handshake(&mesh, connecting, Role::Acceptor).await;
    let Err(failure) = result else { return };
    report(&mesh, Role::Acceptor, address, &failure).await;
    if failure.error != HandshakeError::RefusedByUs(Refusal::AlreadyLinked) {
        mesh.stop.run_until_cancelled(permit.hold_for_cooldown()).await;
    }
}

/// Dials an address once.
pub(super) async fn dial(
    mesh: &Arc<Mesh>,
    address: SocketAddr,
) -> Result<Arc<Link>, HandshakeFailure> {
    dial_from(mesh, &mesh.endpoint, address).await
}

/// Dials an address once, from a new source port, because a load balancer keeps routing one port to the same node. Only
/// a node with liveness connections opens a new port: it runs on the host's real network.
pub(super) async fn dial_from_new_port(
    mesh: &Arc<Mesh>,
    address: SocketAddr,
) -> Result<Arc<Link>, HandshakeFailure> {
    let ip = mesh.endpoint.local_addr().ok().filter(|_| mesh.liveness.is_enabled());
    match ip.map(|local| mesh.dialler.endpoint(local.ip())) {
        Some(Ok(endpoint)) => dial_from(mesh, &endpoint, address).await,
        Some(Err(error)) => {
            tracing::debug!(target: LOG, %error, "link.no_new_port");
            dial(mesh, address).await
        }
        None => dial(mesh, address).await,
    }
}

async fn dial_from(
    mesh: &Arc<Mesh>,
    endpoint: &Endpoint,
    address: SocketAddr,
) -> Result<Arc<Link>, HandshakeFailure> {
    mesh.counters.dials.add(1);
    let result = match endpoint.connect(address, &mesh.tls.server_name) {
        Ok(connecting) => complete_handshake(mesh, connecting, Role::Dialler).await,
        Err(error) => {
            Err(HandshakeFailure { peer: None, error: HandshakeError::Other(error.to_string()) })
        }
    };
    if let Err(failure) = &result {
        report(mesh, Role::Dialler, address, failure).await;
    }
    result
}

/// Completes the QUIC handshake and the link handshake within the timeout.
async fn complete_handshake(
    mesh: &Arc<Mesh>,
    connecting: Connecting,
    role: Role,
) -> Result<Arc<Link>, HandshakeFailure> {
    let deadline = tokio::time::Instant::now() + HANDSHAKE_TIMEOUT;
    let timed_out = HandshakeFailure { peer: None, error: HandshakeError::TimedOut };
    let connection = match timeout(HANDSHAKE_TIMEOUT, connecting).await {
        Ok(Err(ConnectionError::TimedOut)) | Err(_) => return Err(timed_out),
        Ok(connected) => connected.map_err(|e| HandshakeFailure { peer: None, error: e.into() })?,
    };
    match tokio::time::timeout_at(deadline, establish_link(mesh, &connection, role)).await {
        Ok(Ok(link)) => Ok(link),
        Ok(Err(failure)) => {
            // This has no effect on a connection that was already closed with a reason.
            connection.close(VarInt::from_u32(CloseCode::Invalid as u32), b"no greeting");
            Err(failure)
        }
        Err(_) => {
            let code = CloseCode::HandshakeTimeout;
            connection.close(VarInt::from_u32(code as u32), code.to_string().as_bytes());
            Err(timed_out)
        }
    }
}
