//! Calls at a peer's port: to make a lifeline, or to see which process is there after one has ended. Returns
//! what it found, and doesn't decide what that means.
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use thiserror::Error;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::Liveness;
use super::auth::{self, AuthError, Purpose};
use crate::link::PING_TIMEOUT;
use crate::protocol::ids::NodeId;
use crate::protocol::reachability::{PortStatus, ProbeResult};

/// Longest time for a connection and both proofs. If the port is silent for longer, gossip knows as much by
/// then.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Most calls at a port that accepts connections and closes them before a proof. A dying process may close
/// its lifelines before its listener, or the other way round.
const ATTEMPTS_MAX: u32 = 4;
/// Pause before the second call; it doubles. The kernel needs microseconds to end the rest of a process.
const RETRY_DELAY: Duration = Duration::from_millis(2);
/// How long a link may take to answer a ping, in addition to two round trips. A living process has had its
/// turn by then, even if it is busy. If not, it still isn't taken for dead, because its port doesn't refuse
/// connections.
const PING_GRACE: Duration = Duration::from_millis(50);

/// The node behind a port.
pub(super) struct PeerConnection {
    pub(super) stream: TcpStream,
    pub(super) node: NodeId,
    /// The purpose for which it takes this connection.
    pub(super) purpose: Purpose,
}

/// Why no node was met.
#[derive(Debug, Error)]
pub(super) enum ConnectError {
    /// No process listens.
    #[error("nobody listens")]
    Refused,
    /// No connection, for another reason.
    #[error("no connection: {0}")]
    Io(io::Error),
    /// A connection without a proof.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// Not in time.
    #[error("no proof in time")]
    TimedOut,
}

/// Connects and exchanges proofs.
pub(super) async fn connect(
    liveness: &Liveness,
    address: SocketAddr,
    peer: &NodeId,
    purpose: Purpose,
) -> Result<PeerConnection, ConnectError> {
    let connection = async {
        let mut stream = TcpStream::connect(address).await.map_err(|error| match error.kind() {
            ErrorKind::ConnectionRefused => ConnectError::Refused,
            _ => ConnectError::Io(error),
        })?;
        let local_node = &liveness.mesh.config.node;
        let (node, purpose) =
            auth::authenticate_as_dialler(&mut stream, &liveness.keys, local_node, peer, purpose)
                .await?;
        Ok(PeerConnection { stream, node, purpose })
    };
    timeout(CONNECT_TIMEOUT, connection).await.unwrap_or(Err(ConnectError::TimedOut))
}

/// Looks which process is behind a peer's port, and whether its link still answers.
pub(super) async fn probe_peer(
    liveness: &Liveness,
    address: SocketAddr,
    peer: &NodeId,
) -> ProbeResult {
    let (port, link_responds) =
        tokio::join!(probe_port(liveness, address, peer), ping_link(liveness, peer));
    ProbeResult { node: peer.clone(), port, link_responds }
}

async fn probe_port(liveness: &Liveness, address: SocketAddr, peer: &NodeId) -> PortStatus {
    for attempt in 0..ATTEMPTS_MAX {
        match connect(liveness, address, peer, Purpose::Probe).await {
            Ok(connection) => return PortStatus::Open(connection.node.incarnation),
            Err(ConnectError::Refused) => return PortStatus::Refused,
            Err(ConnectError::Auth(AuthError::Io(_))) => sleep(RETRY_DELAY * (1 << attempt)).await,
            Err(ConnectError::Io(error)) if error.kind() == ErrorKind::ConnectionReset => {
                sleep(RETRY_DELAY * (1 << attempt)).await;
            }
            Err(_) => return PortStatus::Unknown,
        }
    }
    PortStatus::Unknown
}

async fn ping_link(liveness: &Liveness, peer: &NodeId) -> bool {
    let link = liveness.mesh.registry.routes().link(peer.incarnation).cloned();
    let Some(link) = link else { return false };
    let max_wait = PING_GRACE + 2 * link.connection.rtt();
    link.ping_with_timeout(max_wait.min(PING_TIMEOUT)).await
}
