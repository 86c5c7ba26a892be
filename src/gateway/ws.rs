//! WebSocket framing (RFC 6455), server side, without input or output. It turns bytes into messages, and
//! messages into frames that any number of connections can share. It doesn't know what the messages mean.
use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;

use crate::gateway::deflate::decompress_message;
use crate::protocol::codes::DisconnectCode;
use crate::protocol::message::DATA_BYTES_MAX;

mod header;

use header::{FrameHeader, unmask};

/// Longest message from a client, over all of its fragments, and unpacked if it is packed. SDKs subscribe to all channels
/// of a page in one message, with a token for each: it has room for a thousand. One command may have a quarter of it at
/// most, so that a command that is too long can still be read and answered.
pub const MESSAGE_BYTES_MAX: usize = 16 * DATA_BYTES_MAX;
/// Most fragments of a message: real clients send one, and empty ones cost work without bytes.
pub const FRAGMENTS_MAX: u32 = 256;
/// So many bytes of packed messages count as a further command.
const DECOMPRESSED_UNIT_BYTES: usize = 4096;
/// Most units that may come out of one read: some milliseconds of work.
const DECOMPRESSED_UNITS_MAX: u16 = 1024;
/// Longest payload of a ping, pong or close, by the RFC.
const CONTROL_BYTES_MAX: usize = 125;
/// Longest header of a frame that is sent.
const HEADER_BYTES_MAX: usize = 10;

const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// The bit of a frame's first byte that says that a message is packed.
const COMPRESSED: u8 = 0x40;

/// Why the gateway can't read on from a client. [`WsError::code`] is the close code for the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum WsError {
    /// The framing rules are broken.
    #[error("broken WebSocket framing: {0}")]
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
    /// A whole text message.
    Text(&'a str),
    /// A whole binary message.
    Binary(&'a [u8]),
    /// A ping. The answer is a pong with the same payload.
    Ping(&'a [u8]),
    /// A pong. It may come without a ping.
    Pong,
    /// The client closes: its code (1005 = none given). Nothing comes behind it.
    Close(u16),
}

/// Whether the reader wants the next message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Yes.
    Continue,
    /// The connection is done with reading.
    Stop,
}

/// The reading half of one connection whose messages have at most [`MESSAGE_BYTES_MAX`] bytes.
pub type Decoder = SizedDecoder<MESSAGE_BYTES_MAX>;

/// The reading half of one connection. It keeps bytes only of a frame or message that hasn't arrived in full.
/// `BYTES_MAX`: the longest message.
#[derive(Debug, Default)]
pub struct SizedDecoder<const BYTES_MAX: usize> {
    partial: Vec<u8>,
    /// Least number of bytes that the frame at the start of `partial` needs.
    needed: u32,
    /// Whether the client may pack messages.
    compression_enabled: bool,
    /// How much the last bytes contained that were packed, in units of [`DECOMPRESSED_UNIT_BYTES`].
    decompressed_units: u16,
    fragments: Option<Box<Fragments>>,
}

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

    /// A decoder for a client that may pack messages.
    pub fn with_compression() -> Self {
        Self { compression_enabled: true, ..Self::default() }
    }

    /// Reads what arrived (unmasking it in place) and hands each message to `on_message`.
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

    /// How many commands the last bytes stand for, beside those in them. A client that packs its messages well costs
    /// this node more than what comes over the network, and has to pay for that.
    pub fn decompression_cost(&self) -> u16 {
        self.decompressed_units
    }

    /// Bytes that are kept of a frame or message that hasn't arrived in full.
    pub fn buffered_bytes(&self) -> usize {
        self.partial.capacity() + self.fragments.as_ref().map_or(0, |f| f.bytes.capacity())
    }

    /// Returns how many bytes it used, and how many it needs behind them to go on.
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
                // No frame that passed the check comes near the type's greatest number.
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

    /// Refuses a frame by its header, before its payload has come.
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
            (CONTINUATION, None) => Err(WsError::Framing("nothing to continue")),
            (TEXT | BINARY, Some(_)) => Err(WsError::Framing("a message inside another")),
            (CONTINUATION, Some(fragments)) => {
                let fits = fragments.bytes.len() + header.payload_len <= BYTES_MAX
                    && fragments.count < Self::FRAGMENTS_MAX;
                if fits { Ok(()) } else { Err(WsError::TooBig) }
            }
            (TEXT | BINARY, None) if header.payload_len > BYTES_MAX => Err(WsError::TooBig),
            (TEXT | BINARY | CLOSE | PING | PONG, _) => Ok(()),
            _ => Err(WsError::Framing("unknown kind of frame")),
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
                    return self.emit_message((text, compressed), &bytes, on_message);
                }
                self.fragments = Some(message);
                Ok(Flow::Continue)
            }
            opcode if header.fin => {
                self.emit_message((opcode == TEXT, header.compressed), payload, on_message)
            }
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
        (text, compressed): (bool, bool),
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
        [_] => Err(WsError::Framing("a close code has two bytes")),
        [high, low, reason @ ..] => {
            if std::str::from_utf8(reason).is_err() {
                return Err(WsError::NotUtf8);
            }
            match u16::from_be_bytes([*high, *low]) {
                code @ (1000..=1003 | 1007..=1014 | 3000..=4999) => Ok(code),
                _ => Err(WsError::Framing("a close code that must not be sent")),
            }
        }
    }
}

/// A text frame: header and payload in one buffer, the same for all recipients.
pub fn text(payload: &[u8]) -> Bytes {
    frame(TEXT, payload)
}

/// The payload of a frame that was made here.
pub fn payload(frame: &[u8]) -> &[u8] {
    let head = match frame.get(1) {
        Some(126) => 4,
        Some(127) => 10,
        _ => 2,
    };
    frame.get(head..).unwrap_or_default()
}

/// The beginning of a text frame. The last `tail_len` bytes of its payload must follow.
pub fn text_head(payload: &[u8], tail_len: usize) -> Bytes {
    frame_head(TEXT, payload, tail_len)
}

/// The same as [`text`] for a message that isn't text.
pub fn binary(payload: &[u8]) -> Bytes {
    frame(BINARY, payload)
}

/// The same as [`text_head`] for a message that isn't text.
pub fn binary_head(payload: &[u8], tail_len: usize) -> Bytes {
    frame_head(BINARY, payload, tail_len)
}

/// The answer to a ping.
pub fn pong(payload: &[u8]) -> Bytes {
    frame(PONG, payload)
}

/// A close frame. Reasons longer than the RFC allows are cut.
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
    let mut frame = BytesMut::with_capacity(HEADER_BYTES_MAX + payload.len());
    put_header(&mut frame, opcode, payload.len() + tail_len);
    frame.extend_from_slice(payload);
    frame.freeze()
}

fn put_header(frame: &mut BytesMut, opcode: u8, payload: usize) {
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

/// A frame whose payload is packed.
pub fn compressed(is_text: bool, payload: &[u8]) -> Bytes {
    frame(COMPRESSED | if is_text { TEXT } else { BINARY }, payload)
}

#[cfg(test)]
pub(super) mod tests;
