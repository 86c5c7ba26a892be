//! The connection with one PHP process. The first byte tells whether it speaks in frames or in lines, as to the Register.
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use socket2::SockRef;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::gatewayworker::frame::Frame;
use crate::gatewayworker::register::LINE_BYTES_MAX;
use crate::gatewayworker::router::WorkerName;
use crate::gatewayworker::write_buffer::WriteBuffer;

/// With more bytes waiting for a worker, its clients aren't read.
pub(super) const WORKER_BACKLOG_MAX: usize = 4 * 1024 * 1024;
/// Longest frame of a process that hasn't told the secret key yet.
const HELLO_BYTES_MAX: usize = LINE_BYTES_MAX;

/// See the module.
pub(super) struct PhpConnection {
    pub(super) from: SocketAddr,
    pub(super) output: WriteBuffer,
    input: BytesMut,
    /// Whether it has told the secret key, or there is none.
    pub(super) authenticated: bool,
    /// Set if this is the lasting connection of a worker.
    pub(super) worker: Option<WorkerName>,
    /// Whether it wants to know the addresses of gateways.
    pub(super) wants_addresses: bool,
    /// A question that must be answered before anything else is read.
    pub(super) pending_query: Option<Bytes>,
    /// Tells that it is answered.
    pub(super) query_done: Rc<Notify>,
    /// Whether nothing more comes.
    pub(super) eof: bool,
    pub(super) reader: Option<AbortHandle>,
}

impl PhpConnection {
    pub(super) fn new(output: WriteBuffer, from: SocketAddr, authenticated: bool) -> Self {
        Self {
            from,
            output,
            input: BytesMut::new(),
            authenticated,
            worker: None,
            wants_addresses: false,
            pending_query: None,
            query_done: Rc::default(),
            eof: false,
            reader: None,
        }
    }

    /// Whether it ends when everything is written.
    pub(super) fn is_finished(&self) -> bool {
        self.eof && self.pending_query.is_none()
    }

    /// Whether much waits for it.
    pub(super) fn is_congested(&self) -> bool {
        self.output.bytes() >= WORKER_BACKLOG_MAX
    }

    /// Reads once from the system, because the runtime hears of new bytes only between turns. Returns how many bytes have
    /// come; 0 at the end.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (&*SockRef::from(&*self.output.socket)).read(buffer)?;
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
                None => Err(format!("a line of more than {LINE_BYTES_MAX} bytes")),
            };
        }
        // No frame is long enough to begin with another byte.
        if *first != 0 {
            return Err("neither a frame of GatewayWorker nor a line to its Register".to_owned());
        }
        let length = Frame::length(&self.input).map_err(|error| error.to_string())?;
        let Some(length) = length else { return Ok(None) };
        if !self.authenticated && length > HELLO_BYTES_MAX {
            return Err("a long frame before the secret key".to_owned());
        }
        if self.input.len() < length {
            self.input.reserve(length - self.input.len());
            return Ok(None);
        }
        Ok(Some(self.input.split_to(length).freeze()))
    }
}
