//! Shortcuts to siblings; see [`crate::peers::DirectLink`]. Where there is one, words take it.
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read as _};
use std::rc::Rc;

use bytes::Bytes;
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::writes::PendingWrites;
use super::{Endpoint, EventLoop, EventLoopRef, run_turn};
use crate::gatewayworker::peer_gateways::PeerGateways;
use crate::gatewayworker::write_buffer::WriteBuffer;
use crate::peers::{DirectLink, DirectLinkCodec};
use crate::protocol::ids::Incarnation;
use crate::tasks;

/// See the module.
#[derive(Default)]
pub(super) struct DirectLinks {
    pub(super) by_node: BTreeMap<Incarnation, DirectLinkEndpoint>,
    /// Siblings whose letters go another way than before. Those that they haven't confirmed must be written again.
    pub(super) rerouted: Vec<Incarnation>,
}

/// This node's end of a shortcut.
pub(super) struct DirectLinkEndpoint {
    pub(super) output: WriteBuffer,
    cipher: DirectLinkCodec,
}

/// Begins to use a shortcut.
pub(in crate::gatewayworker) fn serve(event_loop: &EventLoopRef, direct_link: DirectLink) {
    let DirectLink { node, socket, codec: cipher } = direct_link;
    let socket = match TcpStream::from_std(socket) {
        Ok(socket) => Rc::new(socket),
        Err(error) => return tracing::debug!(%node, %error, "gatewayworker.no_shortcut"),
    };
    let endpoint = DirectLinkEndpoint { output: WriteBuffer::new(socket.clone()), cipher };
    run_turn(event_loop, |event_loop| {
        // Another one may have just gone, or isn't known yet. It tries again.
        if event_loop.peers.contains(node) {
            event_loop.direct_links.close(node, &mut event_loop.writes);
            event_loop.direct_links.by_node.insert(node, endpoint);
            event_loop.direct_links.rerouted.push(node);
        }
    });
    tasks::local::spawn_isolated(read_loop(event_loop.clone(), node, socket));
}

/// Reads from a shortcut until it has ended.
async fn read_loop(event_loop: EventLoopRef, node: Incarnation, socket: Rc<TcpStream>) {
    while let Some(drained) =
        run_turn(&event_loop, |event_loop| event_loop.read_direct_link(node, &socket))
    {
        if !drained {
            yield_now().await;
            continue;
        }
        // The next wait is for new bytes.
        let _would_block = socket
            .try_io(Interest::READABLE, || io::Result::<()>::Err(ErrorKind::WouldBlock.into()));
        // An error means that the other side is gone, which reading finds out.
        let _closed = socket.readable().await;
    }
}

impl DirectLinkEndpoint {
    /// Reads once. Returns the letters that have come, and whether nothing more is there.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<(Vec<Bytes>, bool)> {
        let read = match (&*SockRef::from(&*self.output.socket)).read(buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok((Vec::new(), false)),
            read => read?,
        };
        self.cipher.decrypt(&buffer[..read])?;
        let envelopes = std::iter::from_fn(|| self.cipher.next_packet().transpose());
        Ok((envelopes.collect::<io::Result<_>>()?, read < buffer.len()))
    }

    fn write(&mut self, envelope: &[u8]) -> io::Result<()> {
        let encrypted = self.cipher.encrypt(envelope)?;
        self.output.push(encrypted).map_err(io::Error::other)
    }
}

impl DirectLinks {
    /// Ends the one to a node. All that went over it and wasn't confirmed goes by link then.
    pub(super) fn close(&mut self, node: Incarnation, writes: &mut PendingWrites) {
        if let Some(mut endpoint) = self.by_node.remove(&node) {
            endpoint.output.shutdown();
            writes.account(&mut endpoint.output.accounted_bytes, 0);
            self.rerouted.push(node);
            writes.flush_needed.notify_one();
        }
    }

    /// Ends those over which nothing gets through. Perhaps the network lets only the link through now.
    pub(super) fn close_stalled(
        &mut self,
        peers: &PeerGateways,
        now: Instant,
        writes: &mut PendingWrites,
    ) {
        // Nothing has been sent yet over a shortcut that was opened just now.
        let is_stalled =
            |node: &Incarnation| !self.rerouted.contains(node) && peers.is_stalled(*node, now);
        let stalled: Vec<Incarnation> = self.by_node.keys().copied().filter(is_stalled).collect();
        stalled.into_iter().for_each(|node| self.close(node, writes));
    }

    /// Brings a letter to a sibling. It may get lost. False if there is no shortcut to it.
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

    /// Writes to a sibling now.
    pub(super) fn flush(&mut self, to: Incarnation, writes: &mut PendingWrites) {
        if let Some(endpoint) = self.by_node.get_mut(&to)
            && writes.flush(Endpoint::Peer(to), &mut endpoint.output, 0).is_err()
        {
            self.close(to, writes);
        }
    }
}

impl EventLoop {
    /// Reads a part of what has come from a node. Returns whether nothing more is there, and `None` if this socket isn't
    /// used any more.
    fn read_direct_link(&mut self, node: Incarnation, socket: &Rc<TcpStream>) -> Option<bool> {
        let endpoint = self.direct_links.by_node.get_mut(&node);
        match endpoint
            .filter(|endpoint| Rc::ptr_eq(&endpoint.output.socket, socket))?
            .read(&mut self.read_buffer)
        {
            Ok((envelopes, drained)) => {
                envelopes.iter().for_each(|envelope| self.handle_envelope(node, envelope));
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
