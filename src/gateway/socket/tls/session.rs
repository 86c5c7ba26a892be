//! The TLS state of one connection, without a socket: bytes go in, and bytes come out. Between two messages it
//! holds no buffer, because a node has many connections that are idle.
use std::fmt;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{
    AppDataRecord, ConnectionState, EncodeError, EncryptError, InsufficientSizeError,
    UnbufferedStatus,
};

/// Bytes that a record has beside its payload; more are asked for if needed.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// See the module.
pub(super) struct TlsSession {
    tls: UnbufferedServerConnection,
    /// The beginning of what the client sent, if the rest is still to come.
    pub(super) partial: Vec<u8>,
    /// Payload that the last reader had no room for.
    opened: Vec<u8>,
    /// Whether the client sends nothing more.
    pub(super) ended: bool,
}

/// Content that the node has to send as soon as it may.
#[derive(Clone, Copy)]
pub(super) enum Say<'a> {
    Nothing,
    Data(&'a [u8]),
    /// That nothing more comes.
    End,
}

impl TlsSession {
    pub(super) fn new(config: Arc<ServerConfig>) -> Result<Self, rustls::Error> {
        let tls = UnbufferedServerConnection::new(config)?;
        Ok(Self { tls, partial: Vec::new(), opened: Vec::new(), ended: false })
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Whether payload waits for a reader.
    pub(super) fn has_opened(&self) -> bool {
        !self.opened.is_empty()
    }

    /// Bytes of memory beside the keys.
    #[cfg(test)]
    pub(super) fn held(&self) -> usize {
        self.partial.capacity() + self.opened.capacity()
    }

    /// Hands over payload that waits.
    pub(super) fn take_opened(&mut self, into: &mut [u8]) -> usize {
        let taken = self.opened.len().min(into.len());
        into[..taken].copy_from_slice(&self.opened[..taken]);
        self.opened.drain(..taken);
        if self.opened.is_empty() {
            self.opened = Vec::new();
        }
        taken
    }

    /// Opens what arrived, of which the first bytes are `partial`, and returns how much payload is in `into`.
    /// Answers of the handshake go behind `sealed`, and after an error, the alert that tells the client.
    pub(super) fn open(
        &mut self,
        arrived: &mut [u8],
        into: &mut [u8],
        sealed: &mut Vec<u8>,
    ) -> Result<usize, rustls::Error> {
        let (used, opened) = self.process(arrived, into, Say::Nothing, sealed)?;
        self.partial = arrived[used..].to_vec();
        Ok(opened)
    }

    /// Seals what the node says, behind `sealed`.
    pub(super) fn seal(&mut self, say: Say<'_>, sealed: &mut Vec<u8>) -> Result<(), rustls::Error> {
        // The state refers to these bytes, so it must see them each time.
        let mut partial = std::mem::take(&mut self.partial);
        let (used, _) = self.process(&mut partial, &mut [], say, sealed)?;
        partial.drain(..used);
        self.partial = partial;
        Ok(())
    }

    /// Returns how many bytes of `arrived` it used, and how many of `into` it filled.
    fn process(
        &mut self,
        arrived: &mut [u8],
        into: &mut [u8],
        say: Say<'_>,
        sealed: &mut Vec<u8>,
    ) -> Result<(usize, usize), rustls::Error> {
        let (mut used, mut filled) = (0, 0);
        loop {
            let UnbufferedStatus { discard, state, .. } =
                self.tls.process_tls_records(&mut arrived[used..]);
            let mut discard = discard;
            match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        let AppDataRecord { discard: more, payload, .. } = record?;
                        discard += more;
                        let (fits, rest) = payload.split_at(payload.len().min(into.len() - filled));
                        into[filled..filled + fits.len()].copy_from_slice(fits);
                        filled += fits.len();
                        self.opened.extend_from_slice(rest);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(mut data)) => {
                    append(sealed, 0, |room| data.encode(room).map_err(NotWritten::of_encoding))?;
                }
                // The caller sends what is sealed, in this order.
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::PeerClosed) => self.ended = true,
                Ok(ConnectionState::WriteTraffic(mut traffic)) => {
                    match say {
                        Say::Nothing => {}
                        Say::Data(data) => {
                            let likely = data.len() + RECORD_OVERHEAD_BYTES;
                            append(sealed, likely, |room| {
                                traffic.encrypt(data, room).map_err(NotWritten::of_sealing)
                            })?;
                        }
                        Say::End => append(sealed, RECORD_OVERHEAD_BYTES, |room| {
                            traffic.queue_close_notify(room).map_err(NotWritten::of_sealing)
                        })?,
                    }
                    return Ok((used + discard, filled));
                }
                Ok(_) if matches!(say, Say::Data(_)) => {
                    return Err(rustls::Error::HandshakeNotComplete);
                }
                Ok(_) => return Ok((used + discard, filled)),
                Err(error) => {
                    let rest = &mut arrived[used + discard..];
                    let alert = self.tls.process_tls_records(rest).state;
                    if let Ok(ConnectionState::EncodeTlsData(mut alert)) = alert {
                        append(sealed, 0, |room| {
                            alert.encode(room).map_err(NotWritten::of_encoding)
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
        f.debug_struct("TlsSession").field("ended", &self.ended).finish_non_exhaustive()
    }
}

/// Why nothing was written behind the sealed records.
enum NotWritten {
    /// So much room is needed.
    Needed(usize),
    /// The keys are used up.
    Exhausted,
}

impl NotWritten {
    fn of_encoding(error: EncodeError) -> Self {
        match error {
            EncodeError::InsufficientSize(InsufficientSizeError { required_size, .. }) => {
                Self::Needed(required_size)
            }
            EncodeError::AlreadyEncoded => Self::Needed(0),
        }
    }

    fn of_sealing(error: EncryptError) -> Self {
        match error {
            EncryptError::InsufficientSize(InsufficientSizeError { required_size, .. }) => {
                Self::Needed(required_size)
            }
            EncryptError::EncryptExhausted => Self::Exhausted,
        }
    }
}

/// Lets `write` put bytes behind those that are there, and gives it as much room as it asks for.
fn append(
    sealed: &mut Vec<u8>,
    mut room: usize,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, NotWritten>,
) -> Result<(), rustls::Error> {
    let begin = sealed.len();
    loop {
        sealed.resize(begin + room, 0);
        match write(&mut sealed[begin..]) {
            Ok(written) => {
                sealed.truncate(begin + written);
                return Ok(());
            }
            Err(NotWritten::Needed(more)) if more > room => room = more,
            Err(_) => {
                sealed.truncate(begin);
                return Err(rustls::Error::EncryptError);
            }
        }
    }
}
