//! Calls at a peer's port: to make a lifeline, or to see which process is there after one has ended. Returns
//! what it found, and doesn't decide what that means.
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use thiserror::Error;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::Lifelines;
use super::proof::{self, LifelinePurpose, Unproven};
use crate::link::PROBE_TIMEOUT;
use crate::protocol::contact::{Finding, PortAnswer};
use crate::protocol::ids::NodeId;

/// Longest time for a connection and both proofs. If the port is silent for longer, gossip knows as much by
/// then.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Most calls at a port that accepts connections and closes them before a proof. A dying process may close
/// its lifelines before its listener, or the other way round.
const CALLS_MAX: u32 = 4;
/// Pause before the second call; it doubles. The kernel needs microseconds to end the rest of a process.
const CALL_PAUSE: Duration = Duration::from_millis(2);
/// How long a link may take to answer a ping, in addition to two round trips. A living process has had its
/// turn by then, even if it is busy. If not, it still isn't taken for dead, because its port doesn't refuse
/// connections.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(50);

/// The node behind a port.
pub(super) struct Met {
    pub(super) stream: TcpStream,
    pub(super) node: NodeId,
    /// The purpose for which it takes this connection.
    pub(super) purpose: LifelinePurpose,
}

/// Why no node was met.
#[derive(Debug, Error)]
pub(super) enum NotMet {
    /// No process listens.
    #[error("nobody listens")]
    Refused,
    /// No connection, for another reason.
    #[error("no connection: {0}")]
    Unreached(io::Error),
    /// A connection without a proof.
    #[error(transparent)]
    Unproven(#[from] Unproven),
    /// Not in time.
    #[error("no proof in time")]
    Late,
}

/// Connects and exchanges proofs.
pub(super) async fn call(
    lifelines: &Lifelines,
    address: SocketAddr,
    peer: &NodeId,
    purpose: LifelinePurpose,
) -> Result<Met, NotMet> {
    let met = async {
        let mut stream = TcpStream::connect(address).await.map_err(|error| match error.kind() {
            ErrorKind::ConnectionRefused => NotMet::Refused,
            _ => NotMet::Unreached(error),
        })?;
        let me = &lifelines.mesh.config.node;
        let (node, purpose) = proof::claim(&mut stream, &lifelines.keys, me, peer, purpose).await?;
        Ok(Met { stream, node, purpose })
    };
    timeout(CALL_TIMEOUT, met).await.unwrap_or(Err(NotMet::Late))
}

/// Looks which process is behind a peer's port, and whether its link still answers.
pub(super) async fn inspect(lifelines: &Lifelines, address: SocketAddr, peer: &NodeId) -> Finding {
    let (port, link_answers) =
        tokio::join!(knock(lifelines, address, peer), link_answers(lifelines, peer));
    Finding { node: peer.clone(), port, link_answers }
}

async fn knock(lifelines: &Lifelines, address: SocketAddr, peer: &NodeId) -> PortAnswer {
    for attempt in 0..CALLS_MAX {
        match call(lifelines, address, peer, LifelinePurpose::Ask).await {
            Ok(met) => return PortAnswer::Opened(met.node.incarnation),
            Err(NotMet::Refused) => return PortAnswer::Refused,
            Err(NotMet::Unproven(Unproven::Broken(_))) => sleep(CALL_PAUSE * (1 << attempt)).await,
            Err(NotMet::Unreached(error)) if error.kind() == ErrorKind::ConnectionReset => {
                sleep(CALL_PAUSE * (1 << attempt)).await;
            }
            Err(_) => return PortAnswer::Unclear,
        }
    }
    PortAnswer::Unclear
}

async fn link_answers(lifelines: &Lifelines, peer: &NodeId) -> bool {
    let link = lifelines.mesh.registry.routes().link(peer.incarnation).cloned();
    let Some(link) = link else { return false };
    let patience = ANSWER_TIMEOUT + 2 * link.connection.rtt();
    link.answers_within(patience.min(PROBE_TIMEOUT)).await
}
