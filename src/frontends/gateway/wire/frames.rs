//! Groups a client's messages into frames of a size that its SDK accepts.
use bytes::Bytes;

use orbweb_centrifuge::{Format, message_len};

/// Maximum size of the messages that share a frame. Python SDKs before 0.7 close the connection on a frame larger than
/// 1 MiB. They would reconnect and receive the same frame forever.
pub(crate) const FRAME_BYTES: usize = 512 * 1024;

/// Builds one frame, or several if the messages are large. A single message is never split.
pub(super) fn split_into_frames(
    format: Format,
    messages: &[u8],
    frame: impl Fn(&[u8]) -> Bytes,
) -> Bytes {
    if messages.len() <= FRAME_BYTES {
        return frame(messages);
    }
    let mut frames = Vec::new();
    let mut rest = messages;
    while !rest.is_empty() {
        let (end, next) = match format {
            Format::Json => (json_frame_end(rest), json_frame_end(rest) + 1),
            Format::Protobuf => (protobuf_frame_end(rest), protobuf_frame_end(rest)),
        };
        frames.push(frame(&rest[..end]));
        rest = rest.get(next..).unwrap_or_default();
    }
    // Allocate the exact size: compressed frames may be a thousand times smaller, and memory accounting uses only their
    // length.
    frames.concat().into()
}

/// The index of the line feed after the last message of the first frame, or the length of the input.
fn json_frame_end(messages: &[u8]) -> usize {
    if messages.len() <= FRAME_BYTES {
        return messages.len();
    }
    let (first, others) = messages.split_at(FRAME_BYTES);
    let line_feed = |byte: &u8| *byte == b'\n';
    let last_line_feed = first.iter().rposition(line_feed);
    last_line_feed
        .or_else(|| others.iter().position(line_feed).map(|at| FRAME_BYTES + at))
        .unwrap_or(messages.len())
}

/// The end offset of the length-prefixed messages that share the first frame.
fn protobuf_frame_end(messages: &[u8]) -> usize {
    let mut end = message_len(messages);
    while end < messages.len() {
        let next = end + message_len(&messages[end..]);
        if next > FRAME_BYTES {
            break;
        }
        end = next;
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ws;

    #[test]
    fn large_replies_are_split_into_frames_at_message_boundaries() {
        let message = |bytes: usize| "x".repeat(bytes);
        let messages =
            [message(9), message(FRAME_BYTES), message(3), message(300_000), message(300_000)];
        let frames = split_into_frames(Format::Json, messages.join("\n").as_bytes(), ws::text);
        let text = |bytes: usize| ws::text(message(bytes).as_bytes());
        let expected = [text(9), text(FRAME_BYTES)].concat();
        assert!(frames.starts_with(&expected));
        let third = ws::text([message(3), message(300_000)].join("\n").as_bytes());
        assert_eq!(frames[expected.len()..], [third, text(300_000)].concat());
    }

    #[test]
    fn compressed_frames_keep_no_spare_capacity() {
        let messages = vec!["x".repeat(1_000); 2_000].join("\n");
        let frames =
            split_into_frames(Format::Json, messages.as_bytes(), |_| Bytes::from_static(b"packed"));
        let frames = frames.try_into_mut().expect("the buffer is not shared");
        assert_eq!(frames.capacity(), frames.len());
    }

    #[test]
    fn length_prefixed_messages_are_split_at_message_boundaries() {
        // A two-byte varint for 300 bytes, and a three-byte varint for 300,000.
        let short = [&[0xac, 0x02][..], &[b'\n'; 300]].concat();
        let long = [&[0xe0, 0xa7, 0x12][..], &[b'\n'; 300_000]].concat();
        let messages = [&short[..], &long, &long, &short].concat();
        let frames = split_into_frames(Format::Protobuf, &messages, ws::binary);
        let expected = [[&short[..], &long].concat(), [&long[..], &short].concat()];
        assert_eq!(frames, expected.map(|messages| ws::binary(&messages)).concat());
    }
}
