//! The letters on a shortcut: each behind its length, all of it encrypted. Moves no bytes itself.
use std::convert::Infallible;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use rustls::Connection;
use tokio::sync::oneshot;

use crate::protocol::peer::FRAME_BYTES_MAX;

/// Bytes of a letter's length.
const LENGTH_BYTES: usize = 4;

/// See the module.
#[derive(Debug)]
pub struct DirectLinkCodec {
    session: Connection,
    plaintext: BytesMut,
    /// Bytes that a letter may have.
    packet_bytes_max: usize,
    /// Dropping it tells that the shortcut has ended, and takes it out of the count.
    _guards: (oneshot::Sender<Infallible>, Arc<()>),
}

impl DirectLinkCodec {
    /// `most`: the bytes that a letter may have at first.
    pub(super) fn new(
        mut session: Connection,
        limit: usize,
        guards: (oneshot::Sender<Infallible>, Arc<()>),
    ) -> Self {
        // The holder decides how much may wait.
        session.set_buffer_limit(None);
        Self { session, plaintext: BytesMut::new(), packet_bytes_max: limit, _guards: guards }
    }

    /// The other node has proved itself: its letters may be as long as any.
    pub(super) fn set_authenticated(&mut self) {
        self.packet_bytes_max = FRAME_BYTES_MAX;
    }

    /// Encrypts a letter. What this returns must be written to the socket next.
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

    /// Decrypts what has come from the socket.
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
            // After the other side has said goodbye, nothing is read any more.
            if self.session.read_tls(&mut ciphertext)? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// The next letter, if all of it has come.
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
    let error = format!("a letter of {length} bytes: at most {limit} are allowed");
    Err(io::Error::new(ErrorKind::InvalidData, error))
}
