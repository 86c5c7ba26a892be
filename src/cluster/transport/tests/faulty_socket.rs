//! A UDP socket with fault injection. Once disconnected, it silently sends and receives nothing, and its port is free
//! for another socket. It can also block incoming datagrams only, record what it sends, and send it over a narrow path.
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// A bottleneck with a queue that drops what doesn't fit, and a long line behind it.
#[derive(Clone, Copy, Debug)]
pub(super) struct NarrowPath {
    pub(super) bytes_per_ms: u32,
    pub(super) delay: Duration,
    /// The longest wait at the bottleneck.
    pub(super) queue: Duration,
    /// The probability that a datagram is lost by chance.
    pub(super) loss: f64,
}

#[derive(Debug)]
struct Bottleneck {
    path: NarrowPath,
    /// When the queue will be empty.
    free_at: Instant,
    rng: StdRng,
    line: mpsc::Sender<Datagram>,
}

struct Datagram {
    arrives_at: Instant,
    destination: SocketAddr,
    contents: Vec<u8>,
}

impl Bottleneck {
    fn push(&mut self, destination: SocketAddr, contents: &[u8]) {
        let now = Instant::now();
        if self.free_at > now + self.path.queue || self.rng.random_bool(self.path.loss) {
            return;
        }

        let busy = Duration::from_millis(contents.len() as u64) / self.path.bytes_per_ms;
        self.free_at = self.free_at.max(now) + busy;
        let arrives_at = self.free_at + self.path.delay;
        let datagram = Datagram { arrives_at, destination, contents: contents.to_vec() };
        assert!(self.line.try_send(datagram).is_ok(), "the line holds too many datagrams");
    }
}

#[derive(Debug)]
pub(super) struct FaultySocket {
    socket: Mutex<Option<Arc<dyn AsyncUdpSocket>>>,
    address: SocketAddr,
    incoming_blocked: AtomicBool,
    sent: Mutex<Option<Vec<u8>>>,
    bottleneck: Mutex<Option<Bottleneck>>,
}

impl FaultySocket {
    pub(super) fn new(socket: Arc<dyn AsyncUdpSocket>) -> Self {
        let address = socket.local_addr().unwrap();
        let (incoming_blocked, sent) = (AtomicBool::new(false), Mutex::new(None));
        Self {
            socket: Mutex::new(Some(socket)),
            address,
            incoming_blocked,
            sent,
            bottleneck: Mutex::default(),
        }
    }

    pub(super) fn disconnect(&self) {
        *self.socket.lock().unwrap() = None;
    }

    /// Receives nothing from now on.
    pub(super) fn block_incoming(&self) {
        self.incoming_blocked.store(true, Ordering::Relaxed);
    }

    /// Sends everything over this path from now on.
    pub(super) fn narrow(&self, path: NarrowPath) {
        let (line, mut datagrams) = mpsc::channel::<Datagram>(10_000);
        let socket = self.socket().expect("a connected socket");
        tokio::spawn(async move {
            while let Some(Datagram { arrives_at, destination, contents }) = datagrams.recv().await
            {
                sleep_until(arrives_at).await;
                let contents = &contents[..];
                let transmit =
                    Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None };
                let _lost = socket.try_send(&transmit);
            }
        });

        let rng = StdRng::seed_from_u64(1);
        *self.bottleneck.lock().unwrap() =
            Some(Bottleneck { path, free_at: Instant::now(), rng, line });
    }

    /// Records what is sent from now on.
    pub(super) fn record(&self) {
        *self.sent.lock().unwrap() = Some(Vec::new());
    }

    /// Everything that was sent since [`FaultySocket::record`], as it went over the wire.
    pub(super) fn sent(&self) -> Vec<u8> {
        self.sent.lock().unwrap().clone().unwrap_or_default()
    }

    fn socket(&self) -> Option<Arc<dyn AsyncUdpSocket>> {
        self.socket.lock().unwrap().clone()
    }
}

impl AsyncUdpSocket for FaultySocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { faulty: self, inner: Mutex::default() })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some(sent) = &mut *self.sent.lock().unwrap() {
            sent.extend_from_slice(transmit.contents);
        }
        if let Some(bottleneck) = &mut *self.bottleneck.lock().unwrap() {
            let size = transmit.segment_size.unwrap_or(transmit.contents.len());
            for datagram in transmit.contents.chunks(size) {
                bottleneck.push(transmit.destination, datagram);
            }
            return Ok(());
        }
        self.socket().map_or(Ok(()), |socket| socket.try_send(transmit))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        if self.incoming_blocked.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        self.socket().map_or(Poll::Pending, |socket| socket.poll_recv(cx, buffers, meta))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket().map_or(1, |socket| socket.max_transmit_segments())
    }

    fn max_receive_segments(&self) -> usize {
        self.socket().map_or(1, |socket| socket.max_receive_segments())
    }
}

/// Holds the socket only while a task waits for it to become writable.
struct Poller {
    faulty: Arc<FaultySocket>,
    inner: Mutex<Option<Pin<Box<dyn UdpPoller>>>>,
}

impl std::fmt::Debug for Poller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Poller")
    }
}

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.inner.lock().unwrap();
        let Some(socket) = self.faulty.socket() else {
            *inner = None;
            return Poll::Ready(Ok(()));
        };
        let polled =
            inner.get_or_insert_with(|| socket.create_io_poller()).as_mut().poll_writable(cx);
        if polled.is_ready() {
            *inner = None;
        }
        polled
    }
}
