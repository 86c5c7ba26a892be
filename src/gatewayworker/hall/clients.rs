//! Clients: their connections, and what is written to them.
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::End;
use super::writes::Writes;
use crate::gateway::socket::Socket;
use crate::gateway::{Cause, Pass};
use crate::gatewayworker::GatewayWorkerSettings;
use crate::gatewayworker::frame::ClientOrigin;
use crate::gatewayworker::pipe::Pipe;
use crate::gatewayworker::router::Chosen;
use crate::gatewayworker::strangers::{STRANGERS_MAX, Strangers};
use crate::tasks;

/// With more bytes waiting for a client, further messages to it are dropped.
pub const CLIENT_UNSENT_MAX: usize = 1_024_000;
/// The memory that an idle client takes.
const CLIENT_BYTES: usize = 2 * 1024;
/// A part of a message that is shorter is always kept.
const PART_BYTES: usize = 64 * 1024;
/// How long a client may take to read its last words.
pub(super) const FAREWELL_TIMEOUT: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Default)]
pub(super) struct Clients {
    pub(super) all: HashMap<u32, HallClient>,
    /// Clients before the end of their handshakes.
    pub(super) strangers: Strangers<u32>,
    /// Held by each refused client that may still read why.
    refused: Rc<()>,
    /// Whether no more clients are let in.
    pub(super) are_closed: bool,
}

/// A client's connection.
pub(super) struct HallClient {
    pub(super) number: u32,
    pub(super) from: SocketAddr,
    pub(super) came: Instant,
    pub(super) pipe: Pipe,
    /// The worker that gets its events.
    pub(super) worker: Chosen,
    pub(super) stage: ClientStage,
    /// Whether a worker knows of it.
    pub(super) announced: bool,
    /// How often the node looked at all clients since this one sent a message; see [`super::looks`].
    pub(super) looks: u32,
    /// Bytes of a message that hasn't arrived in full.
    held: usize,
    /// Its place among the connections of this node.
    pub(super) pass: Pass,
    pub(super) reader: Option<AbortHandle>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientStage {
    /// Before the end of the handshake.
    Opening,
    Open,
    /// It gets what waits for it, and then the end.
    Leaving,
}

impl HallClient {
    pub(super) fn is_open(&self) -> bool {
        self.stage == ClientStage::Open
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.stage == ClientStage::Leaving
    }

    pub(super) fn origin(&self, settings: &GatewayWorkerSettings) -> ClientOrigin {
        let GatewayWorkerSettings { node, port, .. } = *settings;
        ClientOrigin { node, port, from: self.from, client: self.number }
    }

    /// The memory that it takes beside its pipe.
    fn bytes(&self, session: &[u8]) -> usize {
        CLIENT_BYTES + session.len() + self.held
    }

    /// Notes how much of a message has come so far. Returns whether it may go on.
    pub(super) fn hold<'a>(
        &mut self,
        held: usize,
        session: impl FnOnce() -> &'a [u8],
        writes: &mut Writes,
    ) -> bool {
        if std::mem::replace(&mut self.held, held) == held {
            return true;
        }
        let now = self.bytes(session()) + self.pipe.bytes();
        writes.count(&mut self.pipe.counted, now);
        held <= PART_BYTES || writes.has_room(0)
    }
}

impl Clients {
    pub(super) fn add(&mut self, number: u32, socket: &Rc<TcpStream>, from: SocketAddr) {
        let client = HallClient {
            number,
            from,
            came: Instant::now(),
            pipe: Pipe::shut(socket.clone()),
            worker: Chosen::default(),
            stage: ClientStage::Opening,
            announced: false,
            looks: 0,
            held: 0,
            pass: Pass::default(),
            reader: None,
        };
        self.strangers.add(number, from.ip(), client.came);
        self.all.insert(number, client);
    }

    /// Sends a frame to a client. One that reads too slowly misses it.
    pub(super) fn send(&mut self, number: u32, frame: Bytes, writes: &mut Writes) {
        let client = self.all.get_mut(&number).filter(|client| !client.is_leaving());
        let Some(client) = client else { return };
        let waiting = client.pipe.bytes();
        if waiting > 0 && !writes.has_room(frame.len()) {
            return;
        }
        if waiting >= CLIENT_UNSENT_MAX
            || writes.push(End::Client(number), &mut client.pipe, frame).is_err()
        {
            writes.turnstile.note(Cause::Slow, || {
                format!("a client reads too slowly: messages to it are dropped while {waiting} bytes wait for it")
            });
        }
    }

    /// Writes to a client now. Returns whether its connection is over.
    pub(super) fn flush(&mut self, number: u32, session: &[u8], writes: &mut Writes) -> bool {
        let Some(client) = self.all.get_mut(&number) else { return false };
        let more = client.bytes(session);
        let flushed = writes.flush(End::Client(number), &mut client.pipe, more);
        flushed.map_or(true, |all| all && client.is_leaving())
    }

    /// Removes a client, whose connection ends.
    pub(super) fn remove(&mut self, number: u32, writes: &mut Writes) -> Option<HallClient> {
        let is_stranger = self.strangers.remove(number);
        let mut client = self.all.remove(&number)?;
        writes.count(&mut client.pipe.counted, 0);
        if let Some(reader) = client.reader.take() {
            reader.abort();
        }
        // Those who may stay have places, and so a limit of their own.
        let refused = is_stranger.then(|| self.refused.clone());
        if client.is_leaving()
            && (refused.is_none() || Rc::strong_count(&self.refused) <= STRANGERS_MAX)
        {
            let place = (std::mem::take(&mut client.pass), refused);
            _ = tasks::here::single(farewell(client.pipe.socket.clone(), place));
        } else {
            client.pipe.end();
        }
        Some(client)
    }
}

/// Lets a client read what was sent last. To close a socket with unread bytes would destroy it.
async fn farewell(socket: Rc<TcpStream>, place: (Pass, Option<Rc<()>>)) {
    socket.end_writing();
    let read = async {
        let mut unread = [0; 1024];
        loop {
            let _gone = socket.readable().await;
            match socket.try_read(&mut unread) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    };
    let _late = timeout(FAREWELL_TIMEOUT, read).await;
    drop(place);
}
