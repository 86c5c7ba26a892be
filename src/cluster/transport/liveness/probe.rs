//! Connects to a peer's TCP port: to open a liveness connection, or to probe which process listens there after one has
//! closed. Returns the result without interpreting it.
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use thiserror::Error;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::Liveness;
use super::auth::{self, AuthError, Purpose};
use crate::link::PING_TIMEOUT;
use orbweb_protocol::ids::NodeId;
use orbweb_protocol::reachability::{PortStatus, ProbeResult};

/// Timeout for connecting and for both proofs. If the port is unresponsive for longer, gossip has detected that by
/// then.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum attempts on a port that accepts connections but closes them before authentication. A dying process may close
/// its liveness connections before its listener, or the other way round.
const ATTEMPTS_MAX: u32 = 4;
/// Delay before the second attempt; it doubles. The kernel needs microseconds to tear down the rest of a process.
const RETRY_DELAY: Duration = Duration::from_millis(2);
/// How long a link may take to respond to a ping, in addition to two round trips. A live process has been scheduled by
/// then, even if it is busy. If not, it still isn't declared dead, because its port doesn't refuse connections.
const PING_GRACE: Duration = Duration::from_millis(50);

/// An authenticated connection to the node that listens on a port.
pub(super) struct PeerConnection {
    pub(super) stream: TcpStream,
    pub(super) node: NodeId,
    /// The purpose that the peer accepted.
    pub(super) purpose: Purpose,
}

/// Why no authenticated connection was established.
#[derive(Debug, Error)]
pub(super) enum ConnectError {
    /// No process listens.
    #[error("connection refused")]
    Refused,
    /// Connecting failed for another reason.
    #[error("can't connect: {0}")]
    Io(io::Error),
    /// Authentication failed.
    #[error(transparent)]
    Auth(#[from] AuthError),
    /// Connecting or authentication timed out.
    #[error("authentication timed out")]
    TimedOut,
}

/// Connects and authenticates.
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

/// Probes which process listens on a peer's port, and whether its link still responds.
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
            Ok(connection) => return PortStatus::Opened(connection.node.incarnation),
            Err(ConnectError::Refused) => return PortStatus::Refused,
            Err(ConnectError::Auth(AuthError::Io(_))) => sleep(RETRY_DELAY * (1 << attempt)).await,
            Err(ConnectError::Io(error)) if error.kind() == ErrorKind::ConnectionReset => {
                sleep(RETRY_DELAY * (1 << attempt)).await;
            }
            Err(_) => return PortStatus::Unclear,
        }
    }
    PortStatus::Unclear
}

async fn ping_link(liveness: &Liveness, peer: &NodeId) -> bool {
    let link = liveness.mesh.registry.routes().link(peer.incarnation).cloned();
    let Some(link) = link else { return false };
    let max_wait = PING_GRACE + 2 * link.connection.rtt();
    link.ping_with_timeout(max_wait.min(PING_TIMEOUT)).await
}
