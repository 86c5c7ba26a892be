//! All clients of a run: raw sockets on one thread, so that the generator takes as little of the
//! machine as it can. Knows nothing of what systems wrap around a publication.
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use memchr::memmem;

use crate::frame::{Stamp, StampScanner};
use crate::poller::Poller;

/// How many clients connect at the same time: fewer than servers let wait.
const CONCURRENT_HANDSHAKES_MAX: usize = 64;
/// How long to wait for any answer while clients connect.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 64 * 1024;
/// A longer answer isn't the one that was asked for.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// A message of a client, and how the client recognises the answer.
pub(crate) struct Step {
    pub(crate) send: Outgoing,
    pub(crate) expect: &'static [u8],
}

/// The words of a client.
pub(crate) enum Outgoing {
    /// They are always the same. Without any, the client only waits.
    Fixed(Vec<u8>),
    /// They are made of the answer before.
    FromResponse(MessageBuilder),
}

/// Makes words of an answer.
type MessageBuilder = Box<dyn Fn(&[u8]) -> Vec<u8>>;

impl From<Vec<u8>> for Outgoing {
    fn from(message: Vec<u8>) -> Self {
        Self::Fixed(message)
    }
}

/// The server that a client connects to, and what the client says until it is in its room.
pub(crate) struct Handshake {
    pub(crate) address: SocketAddr,
    pub(crate) steps: Vec<Step>,
}

/// The clients.
pub(crate) struct ClientPool {
    clients: Vec<Client>,
    poller: Poller,
    scanner: StampScanner,
    buffer: Vec<u8>,
    started: Instant,
    /// Clients whose connection the server ended.
    pub(crate) closed: usize,
}

struct Client {
    socket: TcpStream,
    /// The end of what was read: perhaps half a stamp.
    partial: Vec<u8>,
    /// Bytes that the socket has no room for yet.
    unsent: Vec<u8>,
    open: bool,
}

/// A delivery, as it came in.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery {
    pub(crate) client: usize,
    pub(crate) stamp: Stamp,
    pub(crate) received_ns: u64,
}

impl ClientPool {
    /// Connects all clients, some at a time, and takes the steps of each.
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
        let socket = TcpStream::connect(handshake.address).context("a client's connection")?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        self.poller.add(&socket, index)?;
        self.clients.push(Client { socket, partial: vec![], unsent: vec![], open: true });
        pending.steps.push(handshake.steps.into_iter());
        pending.in_progress += 1;
        self.send_next_step(index, &[], pending)
    }

    /// Takes the next step. `received`: the answer to the last one.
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
        ensure!(!ready.is_empty(), "{} clients wait for an answer in vain", pending.in_progress);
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
                Err(error) => return Err(error).context("a client on its way in"),
            };
            client.partial.extend_from_slice(&self.buffer[..read]);
            let eof = read == 0;
            self.handle_responses(ready.token, eof, pending)?;
        }
        Ok(())
    }

    /// Goes on to the next step for each answer that is there.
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
                    bail!("a client on its way in heard '{received}' and waited for '{expected}'");
                }
                return Ok(());
            };
            let response: Vec<u8> = received.drain(..at + expected.len()).collect();
            self.send_next_step(index, &response, pending)?;
        }
        // Nothing else that comes before the first publication matters.
        self.clients[index].partial = Vec::new();
        ensure!(!eof, "a server ended the connection of a client that was in");
        Ok(())
    }

    /// Nanoseconds since the crowd was made: the clock of stamps.
    pub(crate) fn now_ns(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    /// Sends as much as there is room for, and the rest when there is.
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

    /// Waits until something comes, this long at most, and hands each delivery to `on_delivery`.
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

/// Clients that aren't in yet, by number.
#[derive(Default)]
struct PendingHandshakes {
    steps: Vec<std::vec::IntoIter<Step>>,
    expected: Vec<Option<&'static [u8]>>,
    in_progress: usize,
}

/// Writes to a socket. Returns how many bytes there was room for.
fn try_write(mut socket: &TcpStream, bytes: &[u8]) -> Result<usize> {
    match socket.write(bytes) {
        Ok(sent) => Ok(sent),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        // The end is found when the socket is read.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(bytes.len()),
        Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(bytes.len()),
        Err(error) => Err(error).context("a client's write"),
    }
}
