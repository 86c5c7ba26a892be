//! The load generator's clients. They use raw sockets on one thread, to take as little CPU as possible. This module
//! knows nothing about the systems' message formats.
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::frame::{Stamp, StampScanner};
use crate::poller::Poller;
use crate::tls::TlsSession;

mod handshakes;

pub(crate) use handshakes::{Arrival, Handshake, Outgoing, Step};

const READ_BYTES: usize = 64 * 1024;

/// All clients of a run.
pub(crate) struct ClientPool {
    clients: Vec<Client>,
    poller: Poller,
    scanner: StampScanner,
    buffer: Vec<u8>,
    started: Instant,
    /// The number of connections that the server closed.
    pub(crate) closed: usize,
    /// How often a client was refused, and has connected again.
    pub(crate) retries: u64,
}

struct Client {
    socket: TcpStream,
    tls: Option<TlsSession>,
    /// The received bytes that aren't handled yet: a partial response or stamp.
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
    fn new() -> Result<Self> {
        Ok(Self {
            clients: Vec::new(),
            poller: Poller::new()?,
            scanner: StampScanner::new(),
            buffer: vec![0; READ_BYTES],
            started: Instant::now(),
            closed: 0,
            retries: 0,
        })
    }

    /// Opens the connection of the next client, or a new one for an earlier client.
    fn connect(&mut self, index: usize, handshake: &Handshake) -> Result<()> {
        let socket = TcpStream::connect(handshake.address).context("cannot connect a client")?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        self.poller.add(&socket, index)?;
        let server = handshake.address.ip();
        let tls =
            handshake.tls.clone().map(|config| TlsSession::new(config, server)).transpose()?;
        let client = Client { socket, tls, partial: vec![], unsent: vec![], open: true };
        match self.clients.get_mut(index) {
            Some(earlier) => *earlier = client,
            None => self.clients.push(client),
        }
        Ok(())
    }

    /// Appends what a client has received to its `partial` bytes. Returns whether its connection is still open.
    fn read_socket(&mut self, index: usize) -> Result<bool> {
        let client = &mut self.clients[index];
        let received = match client.socket.read(&mut self.buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(true),
            Ok(0) | Err(_) => return Ok(false),
            Ok(read) => &self.buffer[..read],
        };
        match &mut client.tls {
            None => client.partial.extend_from_slice(received),
            Some(tls) => {
                if tls.decrypt(received, &mut client.partial)? {
                    self.send(index, &[])?;
                }
            }
        }
        Ok(true)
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
        let records = client.tls.as_mut().map(|tls| tls.encrypt(bytes)).transpose()?;
        let bytes = records.as_deref().unwrap_or(bytes);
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
        let is_open = self.read_socket(index)?;
        let client = &mut self.clients[index];
        if !is_open {
            client.open = false;
            self.closed += 1;
            return self.poller.remove(&client.socket);
        }
        let received_ns = self.started.elapsed().as_nanos() as u64;
        let partial_len = self.scanner.scan(&client.partial, |stamp| {
            on_delivery(Delivery { client: index, stamp, received_ns });
        });
        client.partial.drain(..client.partial.len() - partial_len);
        Ok(())
    }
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
