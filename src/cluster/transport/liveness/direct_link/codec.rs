//! The codec of a direct link: length-prefixed packets inside a TLS session. It does no I/O.
use std::convert::Infallible;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use rustls::Connection;
use tokio::sync::oneshot;

use orbweb_protocol::peer::FRAME_BYTES_MAX;

/// The size of a packet's length prefix.
const LENGTH_BYTES: usize = 4;

/// Frames and encrypts outgoing packets, and decrypts and splits incoming ones.
#[derive(Debug)]
pub struct DirectLinkCodec {
    session: Connection,
    plaintext: BytesMut,
    /// The maximum size of an incoming packet.
    packet_bytes_max: usize,
    /// Dropping these signals that the direct link is closed, and removes it from the count.
    _guards: (oneshot::Sender<Infallible>, Arc<()>),
}

impl DirectLinkCodec {
    /// Creates a codec. `limit` is the maximum size of an incoming packet until the peer has authenticated.
    pub(super) fn new(
        mut session: Connection,
        limit: usize,
        close_sender: oneshot::Sender<Infallible>,
        link_ref: Arc<()>,
    ) -> Self {
        // The owner of the direct link limits how much is buffered.
        session.set_buffer_limit(None);
        Self {
            session,
            plaintext: BytesMut::new(),
            packet_bytes_max: limit,
            _guards: (close_sender, link_ref),
        }
    }

    /// Raises the packet size limit to the general maximum, once the peer has authenticated.
    pub(super) fn set_authenticated(&mut self) {
        self.packet_bytes_max = FRAME_BYTES_MAX;
    }

    /// Encrypts a packet. The returned bytes must be written to the socket next.
    pub fn encrypt(&mut self, packet: &[u8]) -> io::Result<Bytes> {
        check_length(packet.len(), FRAME_BYTES_MAX)?;
        let prefix = (packet.len() as u32).to_be_bytes();
        self.session.writer().write_all(&[&prefix[..], packet].concat())?;
        let mut ciphertext = Vec::with_capacity(packet.len() + 64);
        while self.session.wants_write() {
            self.session.write_tls(&mut ciphertext)?;
        }
        Ok(ciphertext.into())
    }

    /// Decrypts bytes that were read from the socket.
    pub fn decrypt(&mut self, mut ciphertext: &[u8]) -> io::Result<()> {
        loop {
            let state = self.session.process_new_packets();
            let state = state.map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
            let buffered = self.plaintext.len();
            self.plaintext.resize(buffered + state.plaintext_bytes_to_read(), 0);
            self.session.reader().read_exact(&mut self.plaintext[buffered..])?;
            if ciphertext.is_empty() {
                return Ok(());
            }
            // After the peer's `close_notify`, rustls reads nothing more.
            if self.session.read_tls(&mut ciphertext)? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Returns the next packet, if it is complete.
    pub fn next_packet(&mut self) -> io::Result<Option<Bytes>> {
        let Some(prefix) = self.plaintext.first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes(*prefix) as usize;
        check_length(length, self.packet_bytes_max)?;
        let end = LENGTH_BYTES + length;
        if self.plaintext.len() < end {
            self.plaintext.reserve(end - self.plaintext.len());
            return Ok(None);
        }
        let mut packet = self.plaintext.split_to(end);
        packet.advance(LENGTH_BYTES);
        Ok(Some(packet.freeze()))
    }
}

fn check_length(length: usize, limit: usize) -> io::Result<()> {
    if length <= limit {
        return Ok(());
    }
    let error = format!("a packet of {length} bytes is over the limit of {limit}");
    Err(io::Error::new(ErrorKind::InvalidData, error))
}
