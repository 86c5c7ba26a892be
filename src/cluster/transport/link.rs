//! An established link, as the rest of this layer sees it: backlogs that queue or drop a frame, a ping, and the close
//! reason. Only a ping waits for the peer.
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quinn::{Connection, ConnectionError, ReadError, VarInt, WriteError};
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::backlog::{BacklogFull, BacklogLimits, Queued};
use super::frames::{FrameError, WireFrame};
use super::stats::{LinkCounters, LinkStatus};
use super::stream_writer::StreamWriter;
use orbweb_protocol::identity::Provenance;
use orbweb_protocol::ids::NodeId;
use orbweb_protocol::link::{CloseCode, Hello, LinkFrame};
use orbweb_protocol::peer::{Lane, PeerFrame};

/// Each lane with the first byte of its stream and its backlog limits.
pub(super) const LANES: [(Lane, u8, BacklogLimits); 3] = [
    (Lane::Control, 1, BacklogLimits::CONTROL),
    (Lane::Data, 2, BacklogLimits::DATA),
    (Lane::Bulk, 3, BacklogLimits::BULK),
];
/// If a node doesn't respond to a ping within this time, a new node with the same name may replace it.
pub(super) const PING_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a link was closed.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LinkCloseReason {
    /// The peer announced that it is leaving.
    #[error("the peer is leaving")]
    Left,
    /// This node is closing.
    #[error("this node is closing")]
    Closed,
    /// Another link to the same name replaced it.
    #[error("replaced by another link")]
    Replaced,
    /// The peer's process is known to have died.
    #[error("the peer's process has died")]
    Dead,
    /// The peer restarted, and sent a stateless reset.
    #[error("the peer restarted")]
    Reset,
    /// Nothing was received within the idle timeout.
    #[error("idle timeout")]
    IdleTimeout,
    /// The peer violated the protocol.
    #[error("{0}")]
    ProtocolViolation(String),
    /// Anything else.
    #[error("{0}")]
    Lost(String),
}

impl From<ConnectionError> for LinkCloseReason {
    fn from(error: ConnectionError) -> Self {
        match error {
            ConnectionError::ApplicationClosed(close) => {
                let has_code = |code: CloseCode| close.error_code == VarInt::from_u32(code as u32);
                if has_code(CloseCode::Shutdown) {
                    Self::Left
                } else if has_code(CloseCode::Replaced) {
                    Self::Replaced
                } else {
                    Self::Lost(format!("the peer closed the link: {close}"))
                }
            }
            ConnectionError::Reset => Self::Reset,
            ConnectionError::TimedOut => Self::IdleTimeout,
            ConnectionError::LocallyClosed => Self::Closed,
            other => Self::Lost(other.to_string()),
        }
    }
}

impl From<FrameError> for LinkCloseReason {
    fn from(error: FrameError) -> Self {
        match error {
            FrameError::Read(ReadError::ConnectionLost(error)) => error.into(),
            error => Self::ProtocolViolation(error.to_string()),
        }
    }
}

impl From<WriteError> for LinkCloseReason {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::ConnectionLost(error) => error.into(),
            error => Self::Lost(error.to_string()),
        }
    }
}

/// One link.
pub(super) struct Link {
    pub(super) id: NodeId,
    /// The address that the node advertises.
    pub(super) address: SocketAddr,
    pub(super) url: Option<String>,
    /// As it was at the handshake.
    pub(super) provenance: Provenance,
    /// The uptime of the peer's process when the link was established.
    peer_uptime_ms: u64,
    /// The negotiated peer protocol version.
    pub(super) version: u16,
    /// Whether this node dialled, rather than accepted, the connection.
    pub(super) dialled: bool,
    pub(super) connection: Connection,
    /// The link stream, which carries pings and gossip.
    pub(super) link_stream: StreamWriter,
    lanes: [StreamWriter; LANES.len()],
    /// The number of the last ping sent.
    pings: AtomicU64,
    /// The highest ping number that the peer has answered.
    pub(super) pongs: watch::Sender<u64>,
    pub(super) counters: LinkCounters,
    established_at: Instant,
    /// The close reason, if this node closed the link.
    local_close_reason: OnceLock<LinkCloseReason>,
    /// Cancelled once the link's last event is queued.
    pub(super) finished: CancellationToken,
}

impl Link {
    /// Creates a link to the node that sent `hello`.
    pub(super) fn new(
        hello: &Hello,
        version: u16,
        dialled: bool,
        connection: Connection,
    ) -> Arc<Self> {
        Arc::new(Self {
            id: hello.node.clone(),
            address: hello.advertise,
            url: hello.url.clone(),
            provenance: hello.provenance.unwrap_or_default(),
            peer_uptime_ms: hello.age_ms,
            version,
            dialled,
            connection,
            link_stream: StreamWriter::new(BacklogLimits::LINK),
            lanes: LANES.map(|(_, _, limits)| StreamWriter::new(limits)),
            pings: AtomicU64::new(0),
            pongs: watch::Sender::new(0),
            counters: LinkCounters::default(),
            established_at: Instant::now(),
            local_close_reason: OnceLock::new(),
            finished: CancellationToken::new(),
        })
    }

    /// Queues a frame on a lane, for the lane's task to write.
    pub(super) fn push(&self, lane: Lane, frame: WireFrame) -> Result<(), BacklogFull> {
        self.push_and_wake(self.lane(lane), frame)
    }

    /// Queues a frame on a lane.
    pub(super) fn enqueue(&self, lane: Lane, frame: WireFrame) -> Result<Queued, BacklogFull> {
        self.count_drop(self.lane(lane).backlog.try_push(frame))
    }

    /// Encodes a frame into the queue of a lane.
    pub(super) fn encode(
        &self,
        lane: Lane,
        frame: &PeerFrame,
    ) -> Result<Result<Queued, BacklogFull>, FrameError> {
        Ok(self.count_drop(self.lane(lane).backlog.try_encode(frame, self.version)?))
    }

    pub(super) fn lane(&self, lane: Lane) -> &StreamWriter {
        match lane {
            Lane::Control => &self.lanes[0],
            Lane::Data => &self.lanes[1],
            Lane::Bulk => &self.lanes[2],
        }
    }

    /// Queues a relayed frame on a lane, and counts it.
    pub(super) fn push_relay(&self, lane: Lane, frame: WireFrame) -> Result<(), BacklogFull> {
        self.push(lane, frame).inspect(|()| self.counters.relayed.add(1))
    }

    /// Queues a frame on the link stream.
    pub(super) fn push_link_frame(&self, frame: &LinkFrame) -> Result<(), BacklogFull> {
        let frame = self.count_drop(WireFrame::control(frame).map_err(|_| BacklogFull))?;
        self.push_and_wake(&self.link_stream, frame)
    }

    fn push_and_wake(&self, writer: &StreamWriter, frame: WireFrame) -> Result<(), BacklogFull> {
        if self.count_drop(writer.backlog.try_push(frame))? == Queued::First {
            writer.wake();
        }
        Ok(())
    }

    fn count_drop<T>(&self, pushed: Result<T, BacklogFull>) -> Result<T, BacklogFull> {
        pushed.inspect_err(|_| self.counters.dropped.add(1))
    }

    /// Pings the peer, and returns whether it responds in time. Returns false at once if the link closes.
    pub(super) async fn ping(&self) -> bool {
        self.ping_with_timeout(PING_TIMEOUT).await
    }

    /// Like [`Self::ping`], with a custom timeout.
    pub(super) async fn ping_with_timeout(&self, max_wait: Duration) -> bool {
        let number = self.pings.fetch_add(1, Ordering::Relaxed) + 1;
        let mut pongs = self.pongs.subscribe();
        if self.push_link_frame(&LinkFrame::Ping { number }).is_err() {
            return false;
        }
        tokio::select! {
            pong = timeout(max_wait, pongs.wait_for(|&pong| pong >= number)) => {
                matches!(pong, Ok(Ok(_)))
            }
            _ = self.connection.closed() => false,
        }
    }

    pub(super) fn close(&self, code: CloseCode) {
        self.connection.close(VarInt::from_u32(code as u32), code.to_string().as_bytes());
    }

    /// Closes the link in favour of another link to the same name.
    pub(super) fn close_as_replaced(&self) {
        self.close_with_reason(LinkCloseReason::Replaced, CloseCode::Replaced);
    }

    /// Closes the link because the peer's process has died.
    pub(super) fn close_as_dead(&self) {
        self.close_with_reason(LinkCloseReason::Dead, CloseCode::Dead);
    }

    /// The close reason, if this node closed the link.
    pub(super) fn local_close_reason(&self) -> Option<&LinkCloseReason> {
        self.local_close_reason.get()
    }

    fn close_with_reason(&self, reason: LinkCloseReason, code: CloseCode) {
        let _first = self.local_close_reason.set(reason); // the first reason wins
        self.close(code);
    }

    pub(super) fn age(&self) -> Duration {
        self.established_at.elapsed()
    }

    /// The current uptime of the peer's process.
    pub(super) fn peer_uptime_ms(&self) -> u64 {
        self.peer_uptime_ms.saturating_add(self.age().as_millis() as u64)
    }

    pub(super) fn status(&self) -> LinkStatus {
        let counters = &self.counters;
        let path = self.connection.stats().path;
        LinkStatus {
            id: self.id.clone(),
            address: self.address,
            version: self.version,
            dialled: self.dialled,
            rtt: path.rtt,
            mtu: path.current_mtu,
            uptime: self.age(),
            sent_frames: counters.sent_frames.get(),
            sent_bytes: counters.sent_bytes.get(),
            received_frames: counters.received_frames.get(),
            received_bytes: counters.received_bytes.get(),
            dropped: counters.dropped.get(),
            relayed: counters.relayed.get(),
        }
    }

    pub(super) fn record_received(&self, frames: &[Bytes]) {
        self.counters.received_frames.add(frames.len() as u64);
        self.counters.received_bytes.add(frames.iter().map(|f| f.len() as u64).sum());
    }
}
