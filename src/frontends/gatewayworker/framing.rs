//! How the messages of clients are delimited: WebSocket, and Workerman's protocols `tcp`, `text` and `frame`. It
//! encodes messages for all of them, and decodes the last three. It does no I/O.
use bytes::{Buf as _, Bytes, BytesMut};
use thiserror::Error;

use crate::frame::FRAME_BYTES_MAX;
use orbweb_gateway::ws;

/// The size of the length prefix in the protocol `frame`. The length includes the prefix.
const PREFIX_BYTES: usize = 4;

/// The encoding of the messages on a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Framing {
    /// WebSocket, with text frames to clients.
    WebSocketText,
    /// WebSocket, with binary frames to clients.
    WebSocketBinary,
    /// Workerman's `tcp`: the bytes as they are.
    None,
    /// Workerman's `text`: a line feed ends each message.
    Lines,
    /// Workerman's `frame`: a big-endian length precedes each message.
    LengthPrefix,
}

impl Framing {
    const COUNT: usize = Self::LengthPrefix as usize + 1;

    pub(crate) fn is_websocket(self) -> bool {
        matches!(self, Self::WebSocketText | Self::WebSocketBinary)
    }

    fn encode(self, message: &[u8]) -> Bytes {
        match self {
            Self::WebSocketText => ws::text(message),
            Self::WebSocketBinary => ws::binary(message),
            Self::None => Bytes::copy_from_slice(message),
            Self::Lines => [message, b"\n"].concat().into(),
            Self::LengthPrefix => {
                let length = (PREFIX_BYTES + message.len()) as u32;
                [&length.to_be_bytes(), message].concat().into()
            }
        }
    }
}

/// A message for clients. It is encoded once for each framing that a recipient needs.
#[derive(Debug)]
pub(crate) struct Outgoing<'a> {
    body: &'a [u8],
    /// Whether PHP has encoded it already.
    is_framed: bool,
    encoded: [Option<Bytes>; Framing::COUNT],
}

impl<'a> Outgoing<'a> {
    pub(crate) fn new(body: &'a [u8]) -> Self {
        Self { body, is_framed: false, encoded: Default::default() }
    }

    /// Bytes that every recipient gets unchanged.
    pub(crate) fn framed(body: &'a [u8]) -> Self {
        Self { is_framed: true, ..Self::new(body) }
    }

    pub(crate) fn encode(&mut self, framing: Framing) -> Bytes {
        let framing = if self.is_framed { Framing::None } else { framing };
        self.encoded[framing as usize].get_or_insert_with(|| framing.encode(self.body)).clone()
    }
}

/// Input that closes a client's connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum DecodeError {
    #[error("a line has more than {FRAME_BYTES_MAX} bytes")]
    LineTooLong,
    #[error(
        "invalid frame length {0}: expected {PREFIX_BYTES} to {FRAME_BYTES_MAX} bytes, including the prefix"
    )]
    Length(usize),
}

/// Splits the input of a client without WebSocket into messages.
#[derive(Debug, Default)]
pub(crate) struct StreamDecoder {
    buffer: BytesMut,
    /// The first this many bytes have no line feed.
    scanned: usize,
}

impl StreamDecoder {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Takes the next message, if it is complete.
    pub(crate) fn next_message(
        &mut self,
        framing: Framing,
    ) -> Result<Option<BytesMut>, DecodeError> {
        let message = match framing {
            Framing::Lines => self.next_line()?,
            Framing::LengthPrefix => self.next_frame()?,
            _ => (!self.buffer.is_empty()).then(|| self.buffer.split()),
        };
        if self.buffer.is_empty() {
            // An idle client keeps no allocation.
            self.buffer = BytesMut::new();
        }
        Ok(message)
    }

    fn next_line(&mut self) -> Result<Option<BytesMut>, DecodeError> {
        let Some(offset) = self.buffer[self.scanned..].iter().position(|byte| *byte == b'\n')
        else {
            self.scanned = self.buffer.len();
            return if self.scanned > FRAME_BYTES_MAX {
                Err(DecodeError::LineTooLong)
            } else {
                Ok(None)
            };
        };
        let mut line = self.buffer.split_to(std::mem::take(&mut self.scanned) + offset + 1);
        let end = line.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n'));
        line.truncate(end.map_or(0, |last| last + 1));
        Ok(Some(line))
    }

    fn next_frame(&mut self) -> Result<Option<BytesMut>, DecodeError> {
        let Some(prefix) = self.buffer.first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes(*prefix) as usize;
        if !(PREFIX_BYTES..=FRAME_BYTES_MAX).contains(&length) {
            return Err(DecodeError::Length(length));
        }
        if self.buffer.len() < length {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        Ok(Some(self.buffer.split_to(length - PREFIX_BYTES)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn decode(
        framing: Framing,
        input: &[u8],
        read_len: usize,
    ) -> Result<Vec<BytesMut>, DecodeError> {
        let (mut decoder, mut messages) = (StreamDecoder::default(), Vec::new());
        for read in input.chunks(read_len) {
            decoder.push(read);
            while let Some(message) = decoder.next_message(framing)? {
                messages.push(message);
            }
        }
        Ok(messages)
    }

    proptest! {
        #[test]
        fn messages_round_trip_however_they_are_split(messages in vec("[ -~]{0,20}", 0..10), read_len in 1..30_usize) {
            for framing in [Framing::Lines, Framing::LengthPrefix] {
                let input: Vec<u8> = messages.iter().flat_map(|it| framing.encode(it.as_bytes())).collect();
                prop_assert_eq!(&decode(framing, &input, read_len).expect("valid"), &messages);
            }
        }
    }

    #[test]
    fn the_formats_are_those_of_workerman() {
        assert_eq!(Framing::LengthPrefix.encode(b"hi"), b"\0\0\0\x06hi"[..]);
        assert_eq!(Outgoing::framed(b"hi").encode(Framing::Lines), "hi");
        assert_eq!(
            decode(Framing::Lines, b"a\r\n\r\nb\rc\nd", 99).expect("valid"),
            ["a", "", "b\rc"]
        );
        assert_eq!(decode(Framing::None, b"a\nbc", 3).expect("valid"), ["a\nb", "c"]);
    }

    #[test]
    fn oversized_and_impossible_messages_are_errors() {
        let line = vec![b'x'; FRAME_BYTES_MAX + 1];
        assert_eq!(decode(Framing::Lines, &line, 1 << 16), Err(DecodeError::LineTooLong));
        for length in [0, 3, FRAME_BYTES_MAX + 1] {
            let prefix = (length as u32).to_be_bytes();
            assert_eq!(decode(Framing::LengthPrefix, &prefix, 1), Err(DecodeError::Length(length)));
        }
    }
}
