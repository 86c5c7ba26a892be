//! The load generator's clients. They use raw sockets on one thread, to take as little CPU as possible. This module
//! knows nothing about the systems' message formats.
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use memchr::memmem;

use crate::frame::{Stamp, StampScanner};
use crate::poller::Poller;

/// How many clients connect concurrently. This is below the servers' listen backlogs.
const CONCURRENT_HANDSHAKES_MAX: usize = 64;
/// How long to wait for any response while clients connect.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 64 * 1024;
/// A longer response can't be the expected one.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// One handshake step: a message to send, and the bytes that identify its response.
pub(crate) struct Step {
    pub(crate) send: Outgoing,
    pub(crate) expect: &'static [u8],
}

/// The message that a client sends in a handshake step.
pub(crate) enum Outgoing {
    /// Fixed bytes. If they are empty, the client only waits.
    Fixed(Vec<u8>),
    /// A message built from the previous response.
    FromResponse(MessageBuilder),
}

/// Builds a message from a response.
type MessageBuilder = Box<dyn Fn(&[u8]) -> Vec<u8>>;

impl From<Vec<u8>> for Outgoing {
    fn from(message: Vec<u8>) -> Self {
        Self::Fixed(message)
    }
}

/// The server that a client connects to, and the steps by which the client joins its room.
pub(crate) struct Handshake {
    pub(crate) address: SocketAddr,
    pub(crate) steps: Vec<Step>,
}

/// All clients of a run.
pub(crate) struct ClientPool {
    clients: Vec<Client>,
    poller: Poller,
    scanner: StampScanner,
    buffer: Vec<u8>,
    started: Instant,
    /// The number of connections that the server closed.
    pub(crate) closed: usize,
}

struct Client {
    socket: TcpStream,
    /// The tail of the last read, which may contain a partial stamp.
    partial: Vec<u8>,
    /// Bytes that didn't fit into the socket's send buffer.
    unsent: Vec<u8>,
    open: bool,
}

/// A delivery that a client received.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery {
    pub(crate) client: usize,
    pub(crate) stamp: Stamp,
    pub(crate) received_ns: u64,
}

impl ClientPool {
    /// Connects all clients, a limited number at a time, and runs their handshakes.
    pub(crate) fn connect_all(
        handshakes: impl ExactSizeIterator<Item = Handshake>,
    ) -> Result<Self> {
        let mut pool = Self {
            clients: Vec::with_capacity(handshakes.len()),
            poller: Poller::new()?,
            scanner: StampScanner::new(),
            buffer: vec![0; READ_BYTES],
            started: Instant::now(),
            closed: 0,
        };
        let mut pending = PendingHandshakes::default();
        let mut handshakes = handshakes.fuse();
        loop {
            while pending.in_progress < CONCURRENT_HANDSHAKES_MAX
                && let Some(handshake) = handshakes.next()
            {
                pool.connect(handshake, &mut pending)?;
            }
            if pending.in_progress == 0 {
                return Ok(pool);
            }
            pool.poll_handshakes(&mut pending)?;
        }
    }

    fn connect(&mut self, handshake: Handshake, pending: &mut PendingHandshakes) -> Result<()> {
        let index = self.clients.len();
        let socket = TcpStream::connect(handshake.address).context("cannot connect a client")?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        self.poller.add(&socket, index)?;
        self.clients.push(Client { socket, partial: vec![], unsent: vec![], open: true });
        pending.steps.push(handshake.steps.into_iter());
        pending.in_progress += 1;
        self.send_next_step(index, &[], pending)
    }

    /// Sends the next handshake step. `received` is the response to the previous one.
    fn send_next_step(
        &mut self,
        index: usize,
        received: &[u8],
        pending: &mut PendingHandshakes,
    ) -> Result<()> {
        pending.expected.resize(self.clients.len(), None);
        let step = pending.steps[index].next();
        pending.expected[index] = step.as_ref().map(|step| step.expect);
        let Some(Step { send, .. }) = step else {
            pending.in_progress -= 1;
            return Ok(());
        };
        let message = match send {
            Outgoing::Fixed(message) => message,
            Outgoing::FromResponse(build) => build(received),
        };
        if message.is_empty() { Ok(()) } else { self.send(index, &message) }
    }

    fn poll_handshakes(&mut self, pending: &mut PendingHandshakes) -> Result<()> {
        let ready = self.poller.wait(Some(HANDSHAKE_TIMEOUT))?.to_vec();
        ensure!(
            !ready.is_empty(),
            "{} clients timed out waiting for a handshake response",
            pending.in_progress
        );
        for ready in ready {
            if ready.writable {
                self.flush(ready.token)?;
            }
            if !ready.readable {
                continue;
            }
            let client = &mut self.clients[ready.token];
            let read = match client.socket.read(&mut self.buffer) {
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                Err(error) => {
                    return Err(error).context("a read failed during a client's handshake");
                }
            };
            client.partial.extend_from_slice(&self.buffer[..read]);
            let eof = read == 0;
            self.handle_responses(ready.token, eof, pending)?;
        }
        Ok(())
    }

    /// Advances the handshake by one step for each buffered response.
    fn handle_responses(
        &mut self,
        index: usize,
        eof: bool,
        pending: &mut PendingHandshakes,
    ) -> Result<()> {
        while let Some(expected) = pending.expected[index] {
            let received = &mut self.clients[index].partial;
            let Some(at) = memmem::find(received, expected) else {
                if eof || received.len() > RESPONSE_BYTES_MAX {
                    let (received, expected) = (received.escape_ascii(), expected.escape_ascii());
                    bail!("a client's handshake received '{received}' but expected '{expected}'");
                }
                return Ok(());
            };
            let response: Vec<u8> = received.drain(..at + expected.len()).collect();
            self.send_next_step(index, &response, pending)?;
        }
        // Anything else that arrives before the first publication is irrelevant.
        self.clients[index].partial = Vec::new();
        ensure!(!eof, "a server closed a connection after its handshake");
        Ok(())
    }

    /// Nanoseconds since the pool was created. Stamps use this clock.
    pub(crate) fn now_ns(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    /// Writes as much as the socket accepts, and buffers the rest until the socket is writable.
    pub(crate) fn send(&mut self, index: usize, bytes: &[u8]) -> Result<()> {
        let client = &mut self.clients[index];
        if !client.open {
            return Ok(());
        }
        let sent = if client.unsent.is_empty() { try_write(&client.socket, bytes)? } else { 0 };
        if sent < bytes.len() {
            if client.unsent.is_empty() {
                self.poller.set_write_interest(&client.socket, index, true)?;
            }
            client.unsent.extend_from_slice(&bytes[sent..]);
        }
        Ok(())
    }

    fn flush(&mut self, index: usize) -> Result<()> {
        let client = &mut self.clients[index];
        let sent = try_write(&client.socket, &client.unsent)?;
        client.unsent.drain(..sent);
        if client.unsent.is_empty() {
            self.poller.set_write_interest(&client.socket, index, false)?;
        }
        Ok(())
    }

    /// Waits up to `timeout` for data, and calls `on_delivery` for each delivery.
    pub(crate) fn receive(
        &mut self,
        timeout: Duration,
        mut on_delivery: impl FnMut(Delivery),
    ) -> Result<()> {
        let ready = self.poller.wait(Some(timeout))?.to_vec();
        for ready in ready {
            if ready.writable && self.clients[ready.token].open {
                self.flush(ready.token)?;
            }
            if ready.readable {
                self.read(ready.token, &mut on_delivery)?;
            }
        }
        Ok(())
    }

    fn read(&mut self, index: usize, on_delivery: &mut impl FnMut(Delivery)) -> Result<()> {
        let client = &mut self.clients[index];
        let carried = client.partial.len();
        self.buffer[..carried].copy_from_slice(&client.partial);
        let read = match client.socket.read(&mut self.buffer[carried..]) {
            Ok(0) => 0,
            Ok(read) => read,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(_) => 0,
        };
        if read == 0 {
            client.open = false;
            self.closed += 1;
            return self.poller.remove(&client.socket);
        }
        let received_ns = self.started.elapsed().as_nanos() as u64;
        let read = &self.buffer[..carried + read];
        let partial_len = self
            .scanner
            .scan(read, |stamp| on_delivery(Delivery { client: index, stamp, received_ns }));
        client.partial.clear();
        client.partial.extend_from_slice(&read[read.len() - partial_len..]);
        Ok(())
    }
}

/// The handshakes in progress, by client index.
#[derive(Default)]
struct PendingHandshakes {
    steps: Vec<std::vec::IntoIter<Step>>,
    expected: Vec<Option<&'static [u8]>>,
    in_progress: usize,
}

/// Writes to a socket without blocking. Returns how many bytes it accepted.
fn try_write(mut socket: &TcpStream, bytes: &[u8]) -> Result<usize> {
    match socket.write(bytes) {
        Ok(sent) => Ok(sent),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        // The next read detects the closed connection.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(bytes.len()),
        Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(bytes.len()),
        Err(error) => Err(error).context("cannot write to a client's socket"),
    }
}
