//! Probes which nodes can't be reached by UDP from a new port. A firewall may allow replies but block new flows. Then a
//! link that one node dialled works, but the other node can't re-establish it after an interruption. This is used only
//! for diagnostics.
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

use super::Peers;

/// Probes sent to each node, because packets may be lost.
const ATTEMPTS: usize = 3;
/// Timeout for each attempt. The total stays below the caller's timeout.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(200);
/// QUIC ignores shorter Initial packets.
const PACKET_BYTES: usize = 1200;
/// A reserved QUIC version. Every node responds with a Version Negotiation packet, and keeps no state.
const RESERVED_VERSION: [u8; 4] = [0x1a, 0x2a, 0x3a, 0x4a];
const CONNECTION_ID_BYTES: usize = 8;

impl Peers {
    /// Returns the addresses at which no node responds. Returns none if liveness connections are disabled: the node
    /// then may not open its own sockets.
    pub async fn probe_unreachable(
        &self,
        addresses: impl IntoIterator<Item = SocketAddr>,
    ) -> Vec<SocketAddr> {
        if !self.mesh.liveness.is_enabled() {
            return Vec::new();
        }
        let (ipv4, ipv6): (BTreeSet<_>, BTreeSet<_>) =
            addresses.into_iter().partition(SocketAddr::is_ipv4);
        let (mut unreachable, unreachable_ipv6) = tokio::join!(
            probe(Ipv4Addr::UNSPECIFIED.into(), ipv4),
            probe(Ipv6Addr::UNSPECIFIED.into(), ipv6)
        );
        unreachable.extend(unreachable_ipv6);
        unreachable
    }
}

/// Probes all addresses, and returns those that don't respond.
pub(super) async fn probe(from: IpAddr, mut unresponsive: BTreeSet<SocketAddr>) -> Vec<SocketAddr> {
    if !unresponsive.is_empty()
        && let Err(error) = probe_from(from, &mut unresponsive).await
    {
        // Without a socket, nothing is known.
        tracing::debug!(target: "orbweb::peers::knock", %error, "port.not_tried");
        unresponsive.clear();
    }
    unresponsive.into_iter().collect()
}

async fn probe_from(from: IpAddr, unresponsive: &mut BTreeSet<SocketAddr>) -> io::Result<()> {
    let socket = UdpSocket::bind((from, 0)).await?;
    let (packet, mut response) = (probe_packet(), [0; 64]);
    for _ in 0..ATTEMPTS {
        for address in unresponsive.iter() {
            // An unreachable address simply stays in the set.
            let _lost = socket.send_to(&packet, address).await;
        }
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        while !unresponsive.is_empty() {
            match timeout_at(deadline, socket.recv_from(&mut response)).await {
                Ok(Ok((_, node))) => drop(unresponsive.remove(&node)),
                // The OS reports a closed port.
                Ok(Err(_)) => {}
                Err(_) => break,
            }
        }
    }
    Ok(())
}

/// Builds an Initial packet with an unsupported version.
fn probe_packet() -> Vec<u8> {
    let mut packet = vec![0xc0];
    packet.extend(RESERVED_VERSION);
    for id in [rand::random::<[u8; CONNECTION_ID_BYTES]>(), rand::random()] {
        packet.push(CONNECTION_ID_BYTES as u8);
        packet.extend(id);
    }
    packet.resize(PACKET_BYTES, 0);
    packet
}
