//! Sans-I/O WebSocket framing (RFC 6455), server side. It decodes bytes into messages, and encodes messages into frames
//! that any number of connections can share. It doesn't interpret the messages.
use bytes::{BufMut, Bytes};
use thiserror::Error;

use orbweb_protocol::codes::DisconnectCode;
use orbweb_protocol::message::DATA_BYTES_MAX;

pub(crate) mod deflate;
mod header;

use deflate::decompress_message;
use header::{FrameHeader, unmask};

/// Maximum size of a client message, over all its fragments and after decompression. SDKs subscribe to all their
/// channels in one message, with a token for each; this fits a thousand. One command may use at most a quarter of it,
/// so that an oversized command can still be parsed and get an error reply.
pub const MESSAGE_BYTES_MAX: usize = 16 * DATA_BYTES_MAX;
/// Maximum fragments in a message. Real clients send one, and empty fragments cost CPU time without counting toward the
/// size limit.
pub const FRAGMENTS_MAX: u32 = 256;
/// This many decompressed bytes count as one extra command against the rate limit.
const DECOMPRESSED_UNIT_BYTES: usize = 4096;
/// Maximum units that one read may decompress to: a few milliseconds of work.
const DECOMPRESSED_UNITS_MAX: u16 = 1024;
/// Maximum payload of a ping, pong or close frame, according to the RFC.
const CONTROL_BYTES_MAX: usize = 125;
/// Maximum header size of an outgoing frame.
const HEADER_BYTES_MAX: usize = 10;

const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// The RSV1 bit of a frame's first byte, which marks a compressed message.
const COMPRESSED: u8 = 0x40;

/// A fatal error in a client's WebSocket input. [`WsError::code`] is the close code to respond with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum WsError {
    /// The client violated the framing rules.
    #[error("invalid WebSocket framing: {0}")]
    Framing(&'static str),
    /// A text message isn't UTF-8.
    #[error("a text message is not valid UTF-8")]
    NotUtf8,
    /// A message has more bytes or fragments than allowed.
    #[error(
        "a message is too big: at most {MESSAGE_BYTES_MAX} bytes in {FRAGMENTS_MAX} fragments are allowed"
    )]
    TooBig,
}

impl WsError {
    /// The close code.
    pub fn code(self) -> u16 {
        match self {
            Self::Framing(_) => 1002,
            Self::NotUtf8 => 1007,
            Self::TooBig => DisconnectCode::MessageTooBig.code(),
        }
    }
}

/// A message or a control frame from a client.
#[derive(Debug, PartialEq, Eq)]
pub enum Incoming<'a> {
    /// A complete text message.
    Text(&'a str),
    /// A complete binary message.
    Binary(&'a [u8]),
    /// A ping. The response is a pong with the same payload.
    Ping(&'a [u8]),
    /// A pong. It may be unsolicited.
    Pong,
    /// A close frame with its code (1005 if it has none). Nothing follows it.
    Close(u16),
}

/// Whether the decoder should continue with the next message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Continue decoding.
    Continue,
    /// Stop: the connection reads no more messages.
    Stop,
}

/// A decoder for messages of at most [`MESSAGE_BYTES_MAX`] bytes.
pub type Decoder = SizedDecoder<MESSAGE_BYTES_MAX>;

/// The frame decoder of one connection. It buffers only an incomplete frame or message. `BYTES_MAX` is the maximum
/// message size.
#[derive(Debug, Default)]
pub struct SizedDecoder<const BYTES_MAX: usize> {
    partial: Vec<u8>,
    /// The minimum number of bytes that the frame at the start of `partial` needs.
    needed: u32,
    /// Whether the client may send compressed messages.
    compression_enabled: bool,
    /// The amount that was decompressed from the last input, in units of [`DECOMPRESSED_UNIT_BYTES`].
    decompressed_units: u16,
    fragments: Option<Box<Fragments>>,
}

/// A fragmented message whose last frame has yet to arrive.
#[derive(Debug)]
struct Fragments {
    text: bool,
    compressed: bool,
    count: u32,
    bytes: Vec<u8>,
}

impl<const BYTES_MAX: usize> SizedDecoder<BYTES_MAX> {
    /// Longer messages may have more fragments.
    const FRAGMENTS_MAX: u32 = FRAGMENTS_MAX * BYTES_MAX.div_ceil(MESSAGE_BYTES_MAX) as u32;

    /// A decoder for a client that negotiated compression.
    pub fn with_compression() -> Self {
        Self { compression_enabled: true, ..Self::default() }
    }

    /// Decodes the input, unmasking it in place, and passes each message to the callback.
    pub fn feed(
        &mut self,
        input: &mut [u8],
        on_message: impl FnMut(Incoming<'_>) -> Flow,
    ) -> Result<(), WsError> {
        if self.partial.is_empty() {
            let (used, needed) = self.parse(input, on_message)?;
            self.partial.extend_from_slice(&input[used..]);
            self.needed = needed;
            return Ok(());
        }
        self.partial.extend_from_slice(input);
        if self.partial.len() < self.needed as usize {
            return Ok(());
        }
        let mut bytes = std::mem::take(&mut self.partial);
        let (used, needed) = self.parse(&mut bytes, on_message)?;
        if used < bytes.len() {
            bytes.drain(..used);
            self.partial = bytes;
        }
        self.needed = needed;
        Ok(())
    }

    /// The number of extra commands to charge against the rate limit for the last input. Highly compressed messages
    /// cost this node more than their size on the wire suggests.
    pub fn decompression_cost(&self) -> u16 {
        self.decompressed_units
    }

    /// The memory used for an incomplete frame or message, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.partial.capacity() + self.fragments.as_ref().map_or(0, |f| f.bytes.capacity())
    }

    /// Returns the number of bytes consumed, and how many it needs after them to continue.
    fn parse(
        &mut self,
        bytes: &mut [u8],
        mut on_message: impl FnMut(Incoming<'_>) -> Flow,
    ) -> Result<(usize, u32), WsError> {
        let mut used = 0;
        self.decompressed_units = 0;
        loop {
            let rest = &mut bytes[used..];
            let header = match FrameHeader::parse(rest, BYTES_MAX)? {
                Ok(header) => header,
                Err(needed) => return Ok((used, needed as u32)),
            };
            self.check(&header)?;
            let end = header.len + header.payload_len;
            if rest.len() < end {
                // A frame that passed the check is far below `u32::MAX`.
                return Ok((used, end as u32));
            }
            let payload = &mut rest[header.len..end];
            unmask(payload, header.mask);
            used += end;
            if self.handle_frame(&header, payload, &mut on_message)? == Flow::Stop {
                return Ok((bytes.len(), 0));
            }
        }
    }

    /// Validates a frame by its header, before its payload has arrived.
    fn check(&self, header: &FrameHeader) -> Result<(), WsError> {
        let control = header.opcode >= CLOSE;
        if control && (!header.fin || header.payload_len > CONTROL_BYTES_MAX) {
            return Err(WsError::Framing("a control frame is fragmented or too long"));
        }
        if header.compressed
            && !(self.compression_enabled && matches!(header.opcode, TEXT | BINARY))
        {
            return Err(WsError::Framing("reserved bits are set without an extension"));
        }
        match (header.opcode, &self.fragments) {
            (CONTINUATION, None) => Err(WsError::Framing("unexpected continuation frame")),
            (TEXT | BINARY, Some(_)) => Err(WsError::Framing("expected a continuation frame")),
            (CONTINUATION, Some(fragments)) => {
                let fits = fragments.bytes.len() + header.payload_len <= BYTES_MAX
                    && fragments.count < Self::FRAGMENTS_MAX;
                if fits { Ok(()) } else { Err(WsError::TooBig) }
            }
            (TEXT | BINARY, None) if header.payload_len > BYTES_MAX => Err(WsError::TooBig),
            (TEXT | BINARY | CLOSE | PING | PONG, _) => Ok(()),
            _ => Err(WsError::Framing("unknown opcode")),
        }
    }

    fn handle_frame(
        &mut self,
        header: &FrameHeader,
        payload: &[u8],
        on_message: &mut impl FnMut(Incoming<'_>) -> Flow,
    ) -> Result<Flow, WsError> {
        match header.opcode {
            PING => Ok(on_message(Incoming::Ping(payload))),
            PONG => Ok(on_message(Incoming::Pong)),
            CLOSE => {
                on_message(Incoming::Close(close_code(payload)?));
                Ok(Flow::Stop)
            }
            CONTINUATION => {
                let Some(mut message) = self.fragments.take() else { return Ok(Flow::Continue) };
                message.bytes.extend_from_slice(payload);
                message.count += 1;
                if header.fin {
                    let Fragments { text, compressed, bytes, .. } = *message;
                    return self.emit_message(
                        MessageFlags { text, compressed },
                        &bytes,
                        on_message,
                    );
                }
                self.fragments = Some(message);
                Ok(Flow::Continue)
            }
            opcode if header.fin => self.emit_message(
                MessageFlags { text: opcode == TEXT, compressed: header.compressed },
                payload,
                on_message,
            ),
            opcode => {
                let (text, compressed) = (opcode == TEXT, header.compressed);
                let message = Fragments { text, compressed, count: 1, bytes: payload.to_vec() };
                self.fragments = Some(Box::new(message));
                Ok(Flow::Continue)
            }
        }
    }

    fn emit_message(
        &mut self,
        MessageFlags { text, compressed }: MessageFlags,
        payload: &[u8],
        on_message: &mut impl FnMut(Incoming<'_>) -> Flow,
    ) -> Result<Flow, WsError> {
        if !compressed {
            return emit(text, payload, on_message);
        }
        let decompressed = decompress_message(payload, BYTES_MAX)?;
        self.decompressed_units += (decompressed.len() / DECOMPRESSED_UNIT_BYTES) as u16;
        if self.decompressed_units > DECOMPRESSED_UNITS_MAX {
            return Err(WsError::TooBig);
        }
        emit(text, &decompressed, on_message)
    }
}

/// The kind of payload that the first frame of a message announces.
struct MessageFlags {
    text: bool,
    compressed: bool,
}

fn emit(
    text: bool,
    payload: &[u8],
    on_message: &mut impl FnMut(Incoming<'_>) -> Flow,
) -> Result<Flow, WsError> {
    if !text {
        return Ok(on_message(Incoming::Binary(payload)));
    }
    let text = std::str::from_utf8(payload).map_err(|_| WsError::NotUtf8)?;
    Ok(on_message(Incoming::Text(text)))
}

fn close_code(payload: &[u8]) -> Result<u16, WsError> {
    match payload {
        [] => Ok(1005),
        [_] => Err(WsError::Framing("a close code must have two bytes")),
        [high, low, reason @ ..] => {
            if std::str::from_utf8(reason).is_err() {
                return Err(WsError::NotUtf8);
            }
            match u16::from_be_bytes([*high, *low]) {
                code @ (1000..=1003 | 1007..=1014 | 3000..=4999) => Ok(code),
                _ => Err(WsError::Framing("invalid close code")),
            }
        }
    }
}

/// A text frame: header and payload in one buffer, the same for all recipients.
pub fn text(payload: &[u8]) -> Bytes {
    frame(TEXT, payload)
}

/// The payload of a frame that this module encoded.
pub fn payload(frame: &[u8]) -> &[u8] {
    let head = match frame.get(1) {
        Some(126) => 4,
        Some(127) => 10,
        _ => 2,
    };
    frame.get(head..).unwrap_or_default()
}

/// The head of a text frame. The rest of its payload, of the given length, must follow.
pub fn text_head(payload: &[u8], tail_len: usize) -> Bytes {
    frame_head(TEXT, payload, tail_len)
}

/// Like [`text`], for a binary message.
pub fn binary(payload: &[u8]) -> Bytes {
    frame(BINARY, payload)
}

/// Like [`text_head`], for a binary message.
pub fn binary_head(payload: &[u8], tail_len: usize) -> Bytes {
    frame_head(BINARY, payload, tail_len)
}

/// A ping frame without a payload.
pub const EMPTY_PING: &[u8] = &[0x80 | PING, 0];

/// The response to a ping.
pub fn pong(payload: &[u8]) -> Bytes {
    frame(PONG, payload)
}

/// A close frame. A reason that is longer than the RFC allows is truncated.
pub fn close(code: u16, reason: &str) -> Bytes {
    let cut = (0..=CONTROL_BYTES_MAX - 2).rev().find(|&n| reason.is_char_boundary(n));
    let reason = reason.get(..cut.unwrap_or(0)).unwrap_or(reason);
    let mut payload = Vec::with_capacity(2 + reason.len());
    payload.extend_from_slice(&code.to_be_bytes());
    payload.extend_from_slice(reason.as_bytes());
    frame(CLOSE, &payload)
}

fn frame(opcode: u8, payload: &[u8]) -> Bytes {
    frame_head(opcode, payload, 0)
}

fn frame_head(opcode: u8, payload: &[u8], tail_len: usize) -> Bytes {
    let mut header = [0; HEADER_BYTES_MAX];
    let mut unused = &mut header[..];
    put_header(&mut unused, opcode, payload.len() + tail_len);
    let header_len = HEADER_BYTES_MAX - unused.len();
    // `Bytes` needs a second allocation for a buffer with spare capacity.
    [&header[..header_len], payload].concat().into()
}

fn put_header(frame: &mut impl BufMut, opcode: u8, payload: usize) {
    frame.put_u8(0x80 | opcode);
    match payload {
        short @ 0..=125 => frame.put_u8(short as u8),
        middle @ 126..=0xffff => {
            frame.put_u8(126);
            frame.put_u16(middle as u16);
        }
        long => {
            frame.put_u8(127);
            frame.put_u64(long as u64);
        }
    }
}

/// A frame with an already compressed payload.
pub fn compressed(is_text: bool, payload: &[u8]) -> Bytes {
    frame(COMPRESSED | if is_text { TEXT } else { BINARY }, payload)
}

#[cfg(test)]
pub(super) mod tests;
