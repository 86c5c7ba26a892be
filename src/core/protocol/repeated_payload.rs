//! Lets a payload cross a link once, however many channels it is published to. Both ends of an ordered stream of frames
//! remember the last large payload, and a message that has it again is encoded with `nil` in its place. The receiver's
//! messages then share its bytes, too.
//!
//! Serde passes no context to a field, so that payload is in a thread-local variable while a frame is encoded or decoded.
use std::cell::RefCell;

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer, Serializer};

/// The protocol version from which nodes decode such frames.
pub const PROTOCOL_OF_REPEATED_PAYLOADS: u16 = 9;
/// Smaller payloads are always written out, so that they don't displace a large one.
const REPEATED_BYTES_MIN: usize = 256;

thread_local! {
    /// The state of the stream whose frame is being encoded or decoded. Outside [`LastPayload::scope`], it is `None`.
    static CURRENT: RefCell<Option<LastPayload>> = const { RefCell::new(None) };
}

/// The last large payload in a stream of frames.
#[derive(Debug, Default)]
pub struct LastPayload(Option<Bytes>);

impl LastPayload {
    /// Runs a function that encodes or decodes the stream's next frame. A sender that then drops the frame must start
    /// again with the default value.
    pub fn scope<T>(&mut self, code_frame: impl FnOnce() -> T) -> T {
        CURRENT.set(Some(std::mem::take(self)));
        let result = code_frame();
        *self = CURRENT.take().unwrap_or_default();
        result
    }
}

/// Records a payload of the current stream. Returns whether it is the same memory as the last one.
fn record(payload: &Bytes) -> bool {
    payload.len() >= REPEATED_BYTES_MIN
        && CURRENT.with_borrow_mut(|current| {
            let Some(LastPayload(last)) = current else { return false };
            let is_repeat = last.as_deref().is_some_and(|last| std::ptr::eq(last, &**payload));
            if !is_repeat {
                *last = Some(payload.clone());
            }
            is_repeat
        })
}

pub(crate) fn serialize<S: Serializer>(payload: &Bytes, output: S) -> Result<S::Ok, S::Error> {
    if record(payload) { output.serialize_none() } else { output.serialize_bytes(payload) }
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Bytes, D::Error> {
    let Some(payload) = Option::<Bytes>::deserialize(input)? else {
        let last = CURRENT.with_borrow(|current| current.as_ref()?.0.clone());
        return last.ok_or_else(|| D::Error::custom("a repeated payload has no predecessor"));
    };
    record(&payload);
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;
    use crate::msgpack::decode;

    fn message(byte: u8, len: usize) -> Message {
        Message { data: vec![byte; len].into(), ..Message::default() }
    }

    fn encode(message: &Message) -> Vec<u8> {
        rmp_serde::to_vec(message).expect("a message")
    }

    #[test]
    fn a_payload_is_sent_once_until_another_large_one_follows() {
        let (large, other, small) = (message(1, 4_000), message(2, 4_000), message(3, 100));
        let (mut sender, mut receiver) = (LastPayload::default(), LastPayload::default());
        let mut received = Vec::new();
        for (message, is_sent) in
            [(&large, true), (&small, true), (&large, false), (&other, true), (&large, true)]
        {
            let bytes = sender.scope(|| encode(message));
            assert_eq!(bytes.len() > message.data.len(), is_sent);
            received.push(receiver.scope(|| decode::<Message>(&bytes)).expect("a message"));
            assert_eq!(received.last(), Some(message));
        }
        assert_eq!(received[0].data.as_ptr(), received[2].data.as_ptr());
    }

    #[test]
    fn outside_a_stream_a_payload_is_always_written_and_required() {
        let (large, mut sender) = (message(1, 4_000), LastPayload::default());
        let [full, repeat] = [(); 2].map(|()| sender.scope(|| encode(&large)));
        assert_eq!(encode(&large), full);
        assert!(decode::<Message>(&repeat).is_err());
        assert!(LastPayload::default().scope(|| decode::<Message>(&repeat)).is_err());
    }
}
