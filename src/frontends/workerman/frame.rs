//! Length-prefixed framing: the length of the whole frame as 4 big-endian bytes, followed by the body.
use bytes::{Buf as _, BufMut as _, BytesMut};

use orbweb_php::{PhpValue, PhpWriter};
use orbweb_ports::{BufferedSocket, ConnectionError};

/// Maximum frame size, as in Workerman.
pub const FRAME_BYTES_MAX: usize = 10 << 20;
const HEADER_BYTES: usize = 4;
/// The index of `data` among the values of an event or job. It follows the array, the type and the channel.
const DATA_INDEX: usize = 4;
/// The size of an event or job without its type, channel and data.
const DELIVERY_OVERHEAD_BYTES: usize = HEADER_BYTES + 49;

/// Removes the first frame from `input` and returns its body, or `None` if the frame is incomplete.
pub(super) fn decode(input: &mut BytesMut) -> Result<Option<BytesMut>, ConnectionError> {
    let Some(header) = input.first_chunk() else { return Ok(None) };
    let length = u32::from_be_bytes(*header) as usize;
    if !(HEADER_BYTES..=FRAME_BYTES_MAX).contains(&length) {
        let detail = format!(
            "invalid frame length of {length} bytes, expected {HEADER_BYTES} to {FRAME_BYTES_MAX}: is this the right port?"
        );
        return Err(ConnectionError::Refused { reason: "bad_frame", detail });
    }
    if input.len() < length {
        return Ok(None);
    }
    input.advance(HEADER_BYTES);
    Ok(Some(input.split_to(length - HEADER_BYTES)))
}

/// Reads the frames of one connection, and discards those for which the node has no memory.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    /// The bytes of a discarded frame that are still to come.
    skipped_bytes_left: usize,
}

impl FrameReader {
    /// Like [`decode`], but also tells the socket how much input an incomplete frame needs.
    pub(super) fn next(
        &mut self,
        socket: &mut BufferedSocket,
    ) -> Result<Option<BytesMut>, ConnectionError> {
        let skipped = self.skipped_bytes_left.min(socket.input.len());
        socket.input.advance(skipped);
        self.skipped_bytes_left -= skipped;
        let body = decode(&mut socket.input)?;
        socket.expect_input(if body.is_none() { first_length(&socket.input) } else { 0 });
        Ok(body)
    }

    /// Whether the rest of a discarded frame is still to come.
    pub(super) fn is_skipping(&self) -> bool {
        self.skipped_bytes_left > 0
    }

    /// Discards the incomplete frame at the start of the input.
    pub(super) fn skip(&mut self, socket: &BufferedSocket) {
        self.skipped_bytes_left = first_length(&socket.input);
    }
}

fn first_length(input: &[u8]) -> usize {
    input.first_chunk().map_or(0, |header| u32::from_be_bytes(*header) as usize)
}

/// Appends a frame with this body.
pub(super) fn encode(output: &mut BytesMut, body: &[u8]) {
    output.put_u32((HEADER_BYTES + body.len()) as u32);
    output.put_slice(body);
}

/// Encodes the frame of an event or job. `channel` is already serialized. Returns `None` if `data` references a value
/// outside itself.
pub(super) fn encode_delivery(kind: &str, channel: &[u8], data: PhpValue<'_>) -> Option<Vec<u8>> {
    let capacity = DELIVERY_OVERHEAD_BYTES + kind.len() + channel.len() + data.raw().len();
    let mut writer = PhpWriter::with_capacity(capacity);
    writer.raw(&[0; HEADER_BYTES]);
    writer.begin(None, 3);
    writer.string(b"type");
    writer.string(kind.as_bytes());
    writer.string(b"channel");
    writer.raw(channel);
    writer.string(b"data");
    data.write_at_index(DATA_INDEX, &mut writer)?;
    writer.end();
    let mut frame = writer.finish();
    let length = (frame.len() as u32).to_be_bytes();
    frame[..HEADER_BYTES].copy_from_slice(&length);
    Some(frame)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_may_be_fragmented_or_coalesced() {
        let (mut input, mut bodies) = (BytesMut::new(), Vec::new());
        for chunk in b"\0\0\0\x04\0\0\0\x08ping\0\0\0\x06N;\0\0".chunks(13) {
            input.extend_from_slice(chunk);
            bodies.extend(std::iter::from_fn(|| decode(&mut input).expect("valid frames")));
        }
        assert_eq!(bodies, [&b""[..], b"ping", b"N;"]);
        assert_eq!(&input[..], b"\0\0");
    }

    #[test]
    fn a_delivery_is_encoded_in_one_allocation() {
        let frame = encode_delivery("event", b"i:1;", PhpValue::NULL).expect("a frame");
        let body = br#"a:3:{s:4:"type";s:5:"event";s:7:"channel";i:1;s:4:"data";N;}"#;
        assert_eq!(frame, [&[0, 0, 0, 64][..], &body[..]].concat());
        assert_eq!(frame.capacity(), frame.len());
    }

    #[test]
    fn an_invalid_length_is_rejected_before_the_body_arrives() {
        let decode_header =
            |length: usize| decode(&mut BytesMut::from(&(length as u32).to_be_bytes()[..]));
        assert_eq!(decode_header(FRAME_BYTES_MAX), Ok(None));
        assert!(
            [0, 3, FRAME_BYTES_MAX + 1].into_iter().all(|length| decode_header(length).is_err())
        );
    }
}
