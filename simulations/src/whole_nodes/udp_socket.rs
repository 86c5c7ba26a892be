//! A UDP socket of the virtual network, for QUIC. It is always writable, and supports segmentation offload.
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::network::{Network, ReceiveBuffer, SocketId};

/// How many datagrams QUIC may pass in one call.
const SEGMENTS_MAX: usize = 10;

pub(crate) struct VirtualSocket {
    network: Network,
    id: SocketId,
}

impl VirtualSocket {
    pub(super) fn bind(network: &Network, address: SocketAddr) -> Self {
        Self { network: network.clone(), id: network.bind(address) }
    }
}

impl fmt::Debug for VirtualSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VirtualSocket({:?})", self.id)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for VirtualSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let total_len = transmit.contents.len().max(1);
        let segment = transmit.segment_size.unwrap_or(total_len);
        for bytes in transmit.contents.chunks(segment) {
            self.network.send(self.id, transmit.destination, bytes);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = self.network.with_receive_buffer(self.id, |receive_buffer, stalled| {
            let count = if stalled { 0 } else { read_datagrams(receive_buffer, buffers, meta) };
            if count == 0 {
                receive_buffer.waker = Some(context.waker().clone());
            }
            count
        });
        match count {
            Some(count) if count > 0 => Poll::Ready(Ok(count)),
            _ => Poll::Pending,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.id.address)
    }

    fn max_transmit_segments(&self) -> usize {
        SEGMENTS_MAX
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

fn read_datagrams(
    receive_buffer: &mut ReceiveBuffer,
    buffers: &mut [IoSliceMut<'_>],
    meta: &mut [RecvMeta],
) -> usize {
    let mut count = 0;
    for (buffer, meta) in buffers.iter_mut().zip(meta) {
        let Some(datagram) = receive_buffer.pop() else { break };
        // Like a kernel, truncate a datagram that is longer than the buffer.
        let length = datagram.bytes.len().min(buffer.len());
        buffer[..length].copy_from_slice(&datagram.bytes[..length]);
        *meta =
            RecvMeta { addr: datagram.from, len: length, stride: length, ecn: None, dst_ip: None };
        count += 1;
    }
    count
}
