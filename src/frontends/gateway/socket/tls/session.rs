//! The sans-I/O TLS state of one connection. It keeps no buffers between messages, because a node has many idle
//! connections.
use std::fmt;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{
    AppDataRecord, ConnectionState, EncodeError, EncryptError, InsufficientSizeError,
    UnbufferedStatus,
};

/// The expected overhead of a record. The buffer grows if rustls needs more.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// An unbuffered rustls server connection, with any input that is left over.
pub(super) struct TlsSession {
    tls: UnbufferedServerConnection,
    /// Received bytes of an incomplete record or handshake message.
    pub(super) partial: Vec<u8>,
    /// Decrypted bytes that didn't fit into the reader's buffer.
    plaintext: Vec<u8>,
    /// Whether the client has closed its write half.
    pub(super) peer_closed: bool,
}

/// The data to send as soon as the connection allows it.
#[derive(Clone, Copy)]
pub(super) enum Output<'a> {
    Nothing,
    Data(&'a [u8]),
    /// The `close_notify` alert.
    CloseNotify,
}

impl TlsSession {
    pub(super) fn new(config: Arc<ServerConfig>) -> Result<Self, rustls::Error> {
        let tls = UnbufferedServerConnection::new(config)?;
        Ok(Self { tls, partial: Vec::new(), plaintext: Vec::new(), peer_closed: false })
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Whether decrypted bytes are waiting to be read.
    pub(super) fn has_plaintext(&self) -> bool {
        !self.plaintext.is_empty()
    }

    /// The memory used by buffers, in bytes.
    #[cfg(test)]
    pub(super) fn buffered_bytes(&self) -> usize {
        self.partial.capacity() + self.plaintext.capacity()
    }

    /// Moves buffered plaintext into the reader's buffer.
    pub(super) fn take_plaintext(&mut self, buf: &mut [u8]) -> usize {
        let taken = self.plaintext.len().min(buf.len());
        buf[..taken].copy_from_slice(&self.plaintext[..taken]);
        self.plaintext.drain(..taken);
        if self.plaintext.is_empty() {
            self.plaintext = Vec::new();
        }
        taken
    }

    /// Decrypts the incoming bytes, which must start with `partial`, and returns the number of plaintext bytes written
    /// to the buffer. Handshake responses are appended to the outgoing bytes, as is the alert for the client after an
    /// error.
    pub(super) fn decrypt(
        &mut self,
        incoming: &mut [u8],
        buf: &mut [u8],
        outgoing: &mut Vec<u8>,
    ) -> Result<usize, rustls::Error> {
        let (used, decrypted) = self.process(incoming, buf, Output::Nothing, outgoing)?;
        self.partial = incoming[used..].to_vec();
        Ok(decrypted)
    }

    /// Encrypts the output, and appends it to the outgoing bytes.
    pub(super) fn encrypt(
        &mut self,
        output: Output<'_>,
        outgoing: &mut Vec<u8>,
    ) -> Result<(), rustls::Error> {
        // The rustls state refers to these bytes, so they must be passed on every call.
        let mut partial = std::mem::take(&mut self.partial);
        let (used, _) = self.process(&mut partial, &mut [], output, outgoing)?;
        partial.drain(..used);
        self.partial = partial;
        Ok(())
    }

    /// Returns the number of incoming bytes consumed, and the number of plaintext bytes produced.
    fn process(
        &mut self,
        incoming: &mut [u8],
        buf: &mut [u8],
        output: Output<'_>,
        outgoing: &mut Vec<u8>,
    ) -> Result<(usize, usize), rustls::Error> {
        let (mut used, mut filled) = (0, 0);
        loop {
            let UnbufferedStatus { discard, state, .. } =
                self.tls.process_tls_records(&mut incoming[used..]);
            let mut discard = discard;
            match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        let AppDataRecord { discard: more, payload, .. } = record?;
                        discard += more;
                        let (head, rest) = payload.split_at(payload.len().min(buf.len() - filled));
                        buf[filled..filled + head.len()].copy_from_slice(head);
                        filled += head.len();
                        self.plaintext.extend_from_slice(rest);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(mut data)) => {
                    append(outgoing, 0, |space| {
                        data.encode(space).map_err(WriteError::from_encode)
                    })?;
                }
                // The caller sends the outgoing bytes in order.
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::PeerClosed) => self.peer_closed = true,
                Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                    match output {
                        Output::Nothing => {}
                        Output::Data(data) => {
                            let expected_len = data.len() + RECORD_OVERHEAD_BYTES;
                            append(outgoing, expected_len, |space| {
                                traffic.encrypt(data, space).map_err(WriteError::from_encrypt)
                            })?;
                        }
                        Output::CloseNotify => append(outgoing, RECORD_OVERHEAD_BYTES, |space| {
                            traffic.queue_close_notify(space).map_err(WriteError::from_encrypt)
                        })?,
                    }
                    return Ok((used + discard, filled));
                }
                Ok(_) if matches!(output, Output::Data(_)) => {
                    return Err(rustls::Error::HandshakeNotComplete);
                }
                Ok(_) => return Ok((used + discard, filled)),
                Err(error) => {
                    let rest = &mut incoming[used + discard..];
                    let alert = self.tls.process_tls_records(rest).state;
                    if let Ok(ConnectionState::EncodeTlsData(mut alert)) = alert {
                        append(outgoing, 0, |space| {
                            alert.encode(space).map_err(WriteError::from_encode)
                        })?;
                    }
                    return Err(error);
                }
            }
            used += discard;
        }
    }
}

impl fmt::Debug for TlsSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsSession").field("peer_closed", &self.peer_closed).finish_non_exhaustive()
    }
}

/// Why a record couldn't be appended.
enum WriteError {
    /// The buffer must have this size.
    BufferTooSmall(usize),
    /// The traffic keys have reached their usage limit.
    KeysExhausted,
}

impl WriteError {
    fn from_encode(error: EncodeError) -> Self {
        match error {
            EncodeError::InsufficientSize(InsufficientSizeError { required_size, .. }) => {
                Self::BufferTooSmall(required_size)
            }
            EncodeError::AlreadyEncoded => Self::BufferTooSmall(0),
        }
    }

    fn from_encrypt(error: EncryptError) -> Self {
        match error {
            EncryptError::InsufficientSize(InsufficientSizeError { required_size, .. }) => {
                Self::BufferTooSmall(required_size)
            }
            EncryptError::EncryptExhausted => Self::KeysExhausted,
        }
    }
}

/// Calls `write` to append bytes, and retries with a larger buffer if it needs one.
fn append(
    outgoing: &mut Vec<u8>,
    mut capacity: usize,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, WriteError>,
) -> Result<(), rustls::Error> {
    let start = outgoing.len();
    loop {
        outgoing.resize(start + capacity, 0);
        match write(&mut outgoing[start..]) {
            Ok(written) => {
                outgoing.truncate(start + written);
                return Ok(());
            }
            Err(WriteError::BufferTooSmall(more)) if more > capacity => capacity = more,
            Err(_) => {
                outgoing.truncate(start);
                return Err(rustls::Error::EncryptError);
            }
        }
    }
}
