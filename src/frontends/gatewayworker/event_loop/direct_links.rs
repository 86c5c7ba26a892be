//! Direct links to peer gateways; see [`orbweb_transport::DirectLink`]. Packets use a direct link where one exists.
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::rc::Rc;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::writes::PendingWrites;
use super::{Endpoint, EventLoop, EventLoopRef, run_turn};
use crate::peer_gateways::PeerGateways;
use crate::stream::Stream;
use crate::write_buffer::WriteBuffer;
use orbweb_protocol::ids::Incarnation;
use orbweb_runtime::tasks;
use orbweb_transport::{DirectLink, DirectLinkCodec};

/// The open direct links of this node.
#[derive(Default)]
pub(super) struct DirectLinks {
    pub(super) by_node: BTreeMap<Incarnation, DirectLinkEndpoint>,
    /// Peer gateways whose packets take a different route than before. Their unacknowledged messages must be
    /// retransmitted.
    pub(super) rerouted: Vec<Incarnation>,
}

/// This node's endpoint of a direct link.
pub(super) struct DirectLinkEndpoint {
    pub(super) output: WriteBuffer,
    codec: DirectLinkCodec,
}

/// Starts using a direct link.
pub(crate) fn serve(event_loop: &EventLoopRef, direct_link: DirectLink) {
    let DirectLink { node, socket, codec } = direct_link;
    let socket = match TcpStream::from_std(socket) {
        Ok(socket) => Rc::new(Stream::Plain(socket)),
        Err(error) => return tracing::debug!(%node, %error, "gatewayworker.no_shortcut"),
    };
    let endpoint = DirectLinkEndpoint { output: WriteBuffer::new(socket.clone()), codec };
    run_turn(event_loop, |event_loop| {
        // The other node may have just left, or may not be known yet. It retries.
        if event_loop.peers.contains(node) {
            event_loop.direct_links.close(node, &mut event_loop.writes);
            event_loop.direct_links.by_node.insert(node, endpoint);
            event_loop.direct_links.rerouted.push(node);
        }
    });
    tasks::local::spawn_isolated(read_loop(event_loop.clone(), node, socket));
}

/// Reads from a direct link until it is closed.
async fn read_loop(event_loop: EventLoopRef, node: Incarnation, socket: Rc<Stream>) {
    while let Some(drained) =
        run_turn(&event_loop, |event_loop| event_loop.read_direct_link(node, &socket))
    {
        if !drained {
            yield_now().await;
            continue;
        }
        socket.clear_readable();
        socket.raw_readable().await;
    }
}

impl DirectLinkEndpoint {
    /// Reads once. Returns the received envelopes, and whether the socket is drained.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<(Vec<Bytes>, bool)> {
        let read = match self.output.socket.read_raw(buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok((Vec::new(), false)),
            read => read?,
        };
        self.codec.decrypt(&buffer[..read])?;
        let envelopes = std::iter::from_fn(|| self.codec.next_packet().transpose());
        Ok((envelopes.collect::<io::Result<_>>()?, read < buffer.len()))
    }

    fn write(&mut self, envelope: &[u8]) -> io::Result<()> {
        let encrypted = self.codec.encrypt(envelope)?;
        self.output.push(encrypted).map_err(io::Error::other)
    }
}

impl DirectLinks {
    /// Closes the direct link to a node. Its unacknowledged messages are then retransmitted over the regular link.
    pub(super) fn close(&mut self, node: Incarnation, writes: &mut PendingWrites) {
        if let Some(mut endpoint) = self.by_node.remove(&node) {
            endpoint.output.shutdown();
            writes.account(&mut endpoint.output.accounted_bytes, 0);
            self.rerouted.push(node);
            writes.flush_needed.notify_one();
        }
    }

    /// Closes the direct links that make no progress. The network may still let the regular link through.
    pub(super) fn close_stalled(
        &mut self,
        peers: &PeerGateways,
        now: Instant,
        writes: &mut PendingWrites,
    ) {
        // Nothing has been sent yet over a direct link that was just opened.
        let is_stalled =
            |node: &Incarnation| !self.rerouted.contains(node) && peers.is_stalled(*node, now);
        let stalled: Vec<Incarnation> = self.by_node.keys().copied().filter(is_stalled).collect();
        for node in stalled {
            self.close(node, writes);
        }
    }

    /// Sends an envelope to a peer gateway. It may be lost. Returns false if there is no direct link to that node.
    pub(super) fn send(
        &mut self,
        to: Incarnation,
        envelope: &[u8],
        writes: &mut PendingWrites,
    ) -> bool {
        let Some(endpoint) = self.by_node.get_mut(&to) else { return false };
        match endpoint.write(envelope) {
            Ok(()) => writes.schedule(Endpoint::Peer(to), &mut endpoint.output),
            Err(error) => {
                tracing::debug!(node = %to, %error, "gatewayworker.shortcut_ended");
                self.close(to, writes);
            }
        }
        true
    }

    /// Writes the pending output for a peer gateway.
    pub(super) fn flush(&mut self, to: Incarnation, writes: &mut PendingWrites) {
        if let Some(endpoint) = self.by_node.get_mut(&to)
            && writes.flush(Endpoint::Peer(to), &mut endpoint.output, 0).is_err()
        {
            self.close(to, writes);
        }
    }
}

impl EventLoop {
    /// Reads once from a node's direct link. Returns whether the socket is drained, or `None` if this socket isn't in
    /// use any more.
    fn read_direct_link(&mut self, node: Incarnation, socket: &Rc<Stream>) -> Option<bool> {
        let endpoint = self.direct_links.by_node.get_mut(&node);
        match endpoint
            .filter(|endpoint| Rc::ptr_eq(&endpoint.output.socket, socket))?
            .read(&mut self.read_buffer)
        {
            Ok((envelopes, drained)) => {
                for envelope in &envelopes {
                    self.handle_envelope(node, envelope);
                }
                Some(drained)
            }
            Err(error) => {
                tracing::debug!(%node, %error, "gatewayworker.shortcut_ended");
                self.direct_links.close(node, &mut self.writes);
                None
            }
        }
    }
}
