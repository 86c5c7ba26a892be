//! The connection to one PHP process. The first byte shows whether it sends binary frames or the JSON lines of the
//! Register protocol.
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::frame::Frame;
use crate::register::LINE_BYTES_MAX;
use crate::router::WorkerName;
use crate::write_buffer::WriteBuffer;

/// With a larger backlog for a worker, its clients aren't read.
pub(super) const WORKER_BACKLOG_MAX: usize = 4 * 1024 * 1024;
/// Maximum frame size before a process has presented the secret key.
const HELLO_BYTES_MAX: usize = LINE_BYTES_MAX;

/// The state of a connection from a worker, a GatewayClient or a PHP gateway.
pub(super) struct PhpConnection {
    pub(super) from: SocketAddr,
    pub(super) connected_at: Instant,
    pub(super) output: WriteBuffer,
    pub(super) input: BytesMut,
    /// The frame or line with which the process has identified itself.
    hello: Vec<u8>,
    /// Whether it has presented the secret key, or none is configured.
    pub(super) authenticated: bool,
    /// Set if this is the persistent connection of a worker.
    pub(super) worker: Option<WorkerName>,
    /// Whether it has subscribed to the list of gateway addresses.
    pub(super) wants_addresses: bool,
    /// A query that must be answered before anything else is read.
    pub(super) pending_query: Option<Bytes>,
    /// Notified when that query is answered.
    pub(super) query_done: Rc<Notify>,
    /// Whether the input has ended.
    pub(super) eof: bool,
    pub(super) reader: Option<AbortHandle>,
}

impl PhpConnection {
    pub(super) fn new(output: WriteBuffer, from: SocketAddr, authenticated: bool) -> Self {
        Self {
            from,
            connected_at: Instant::now(),
            output,
            input: BytesMut::new(),
            hello: Vec::new(),
            authenticated,
            worker: None,
            wants_addresses: false,
            pending_query: None,
            query_done: Rc::default(),
            eof: false,
            reader: None,
        }
    }

    pub(super) fn remember_hello(&mut self, hello: &[u8]) {
        if self.hello.is_empty() && hello.len() <= HELLO_BYTES_MAX {
            self.hello = hello.to_vec();
        }
    }

    /// The input that puts a new connection into the state of this one. So the next process checks the secret key again.
    pub(super) fn input_to_replay(&self) -> Bytes {
        [&self.hello, self.pending_query.as_deref().unwrap_or_default(), &self.input]
            .concat()
            .into()
    }

    /// Whether it can be closed once all output is written.
    pub(super) fn is_finished(&self) -> bool {
        self.eof && self.pending_query.is_none()
    }

    /// Whether its backlog has reached the limit.
    pub(super) fn is_congested(&self) -> bool {
        self.output.bytes() >= WORKER_BACKLOG_MAX
    }

    /// Reads once. Returns the number of bytes read; 0 at EOF.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.output.socket.read_raw(buffer)?;
        self.input.extend_from_slice(&buffer[..length]);
        Ok(length)
    }

    /// Takes the next line or frame, if it is complete.
    pub(super) fn next_frame(&mut self) -> Result<Option<Bytes>, String> {
        let Some(first) = self.input.first() else { return Ok(None) };
        if *first == b'{' {
            let newline = self.input.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n');
            return match newline {
                Some(newline) => Ok(Some(self.input.split_to(newline + 1).freeze())),
                None if self.input.len() < LINE_BYTES_MAX => Ok(None),
                None => Err(format!("a line is longer than {LINE_BYTES_MAX} bytes")),
            };
        }
        // The size limit of frames makes the first byte of every length prefix 0.
        if *first != 0 {
            return Err("expected a GatewayWorker frame or a JSON line for the Register".to_owned());
        }
        let length = Frame::length(&self.input).map_err(|error| error.to_string())?;
        let Some(length) = length else { return Ok(None) };
        if !self.authenticated && length > HELLO_BYTES_MAX {
            return Err("received a large frame before the secret key".to_owned());
        }
        if self.input.len() < length {
            self.input.reserve(length - self.input.len());
            return Ok(None);
        }
        Ok(Some(self.input.split_to(length).freeze()))
    }
}
