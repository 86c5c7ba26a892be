//! Wire formats: how messages are framed on each client transport. A frame depends only on its messages and the wire
//! format, so many clients can share it.
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::ws::{self, deflate};
use orbweb_centrifuge::{Format, Push};

mod frames;

pub(super) use frames::FRAME_BYTES;
use frames::split_into_frames;

/// The end of a server-sent event.
const EVENT_END: &[u8] = b"\n\n";
const EVENT_PREFIX: &[u8] = b"data: ";
/// The prefix of the reply to [`connect_command`].
const REPLY_PREFIX: &[u8] = b"{\"id\":1,";
const PUSH_PREFIX: &[u8] = b"{\"push\":";

/// A combination of transport, encoding and compression.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum WireFormat {
    /// WebSocket: text frames of JSON.
    #[default]
    Text,
    /// WebSocket: binary frames of Protobuf.
    Binary,
    /// Like `Text`, with `permessage-deflate`.
    CompressedText,
    /// Like `Binary`, with `permessage-deflate`.
    CompressedBinary,
    /// HTTP streaming: newline-delimited JSON.
    JsonStream,
    /// HTTP streaming: length-prefixed Protobuf.
    ProtobufStream,
    /// Server-sent events: one JSON message per event.
    Sse,
    /// Unidirectional WebSocket: one JSON push per text frame.
    UniText,
    /// Unidirectional server-sent events: one JSON push per event.
    UniSse,
    /// WebSocket for a client that uses a dialect: one message per text frame. Pushes are framed separately; see
    /// [`super::dialect`].
    Dialect,
}

impl WireFormat {
    /// The number of formats that carry the gateway's native protocol: all but the last.
    pub(super) const COUNT: usize = 9;

    /// The compressed variant of this format, if there is one.
    pub(super) fn compressed(self) -> Option<Self> {
        match self {
            Self::Text => Some(Self::CompressedText),
            Self::Binary => Some(Self::CompressedBinary),
            _ => None,
        }
    }

    /// The uncompressed variant of this format.
    pub(super) fn uncompressed(self) -> Self {
        match self {
            Self::CompressedText => Self::Text,
            Self::CompressedBinary => Self::Binary,
            uncompressed => uncompressed,
        }
    }

    /// The name of the transport, as in Centrifugo.
    pub(super) fn transport(self) -> &'static str {
        match self {
            Self::Text
            | Self::Binary
            | Self::CompressedText
            | Self::CompressedBinary
            | Self::Dialect => "websocket",
            Self::JsonStream | Self::ProtobufStream => "http_stream",
            Self::Sse => "sse",
            Self::UniText => "uni_websocket",
            Self::UniSse => "uni_sse",
        }
    }

    /// The format of the messages.
    pub(super) fn format(self) -> Format {
        match self {
            Self::Binary | Self::CompressedBinary | Self::ProtobufStream => Format::Protobuf,
            _ => Format::Json,
        }
    }

    /// The name of the message format.
    pub(super) fn protocol(self) -> &'static str {
        match self.format() {
            Format::Json => "json",
            Format::Protobuf => "protobuf",
        }
    }

    /// Whether the client can only receive. It gets pushes, but no replies.
    pub(super) fn is_unidirectional(self) -> bool {
        matches!(self, Self::UniText | Self::UniSse)
    }

    /// Whether the client receives through a streaming HTTP response. It can't send commands on that connection.
    pub(super) fn is_streaming_response(self) -> bool {
        matches!(self, Self::JsonStream | Self::ProtobufStream | Self::Sse | Self::UniSse)
    }

    /// Whether the client sends its commands to the emulation endpoint: in separate POST requests, as in Centrifugo's
    /// bidirectional emulation.
    pub(super) fn uses_emulation(self) -> bool {
        self.is_streaming_response() && !self.is_unidirectional()
    }

    /// Whether the client can respond to a ping.
    pub(super) fn sends_pongs(self) -> bool {
        self != Self::UniSse
    }

    /// The frame for one message.
    pub(super) fn frame(self, message: &[u8]) -> Bytes {
        match self {
            Self::Text | Self::Dialect => ws::text(message),
            Self::Binary => ws::binary(message),
            Self::CompressedText | Self::CompressedBinary => {
                let compressed = deflate::compress_frame(self == Self::CompressedText, message);
                compressed.unwrap_or_else(|| self.uncompressed().frame(message))
            }
            Self::JsonStream => [message, b"\n"].concat().into(),
            Self::ProtobufStream => Bytes::copy_from_slice(message),
            Self::Sse => [EVENT_PREFIX, message, EVENT_END].concat().into(),
            Self::UniText => ws::text(&strip_envelope(message)),
            Self::UniSse => [EVENT_PREFIX, &strip_envelope(message), EVENT_END].concat().into(),
        }
    }

    /// The frames for all messages that a session has written for its client.
    pub(super) fn frames(self, messages: &[u8]) -> Bytes {
        match self {
            Self::Text | Self::Binary | Self::CompressedText | Self::CompressedBinary => {
                split_into_frames(self.format(), messages, |messages| self.frame(messages))
            }
            // The messages are already delimited as this format requires.
            Self::JsonStream | Self::ProtobufStream => self.frame(messages),
            Self::Sse | Self::UniText | Self::UniSse | Self::Dialect => {
                let messages = messages.split(|byte| *byte == b'\n');
                messages.map(|message| self.frame(message)).collect::<Vec<_>>().concat().into()
            }
        }
    }

    /// The head of a frame whose last bytes, of the given length, follow from another buffer. [`Self::trailer`] comes
    /// after them. Only for clients that get replies.
    pub(super) fn frame_head(self, messages: &[u8], tail_len: usize) -> Bytes {
        match self {
            Self::Text | Self::CompressedText | Self::UniText | Self::Dialect => {
                ws::text_head(messages, tail_len)
            }
            Self::Binary | Self::CompressedBinary => ws::binary_head(messages, tail_len),
            Self::JsonStream | Self::ProtobufStream => Bytes::copy_from_slice(messages),
            Self::Sse | Self::UniSse => {
                let frames = self.frames(messages);
                frames.slice(..frames.len() - EVENT_END.len())
            }
        }
    }

    /// The bytes that end a frame started with [`Self::frame_head`].
    pub(super) fn trailer(self) -> Bytes {
        Bytes::from_static(match self {
            Self::JsonStream => b"\n",
            Self::Sse | Self::UniSse => EVENT_END,
            _ => b"",
        })
    }

    /// A protocol-level ping.
    pub(super) fn ping(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Text | Self::CompressedText => b"\x81\x02{}",
            Self::Binary | Self::CompressedBinary => b"\x82\x01\0",
            // The application sees the first frame. Its WebSocket library responds to the second.
            Self::UniText => b"\x81\x02{}\x89\x00",
            Self::Dialect => b"\x89\x00",
            Self::JsonStream => b"{}\n",
            Self::ProtobufStream => b"\0",
            Self::Sse | Self::UniSse => b"data: {}\n\n",
        })
    }

    /// The last frame of a connection. Transports without close frames get a disconnect push.
    pub(super) fn close(self, code: u16, reason: &str) -> Bytes {
        let disconnect_push = || {
            let mut push = Vec::new();
            self.format().push(&mut push, &Push::Disconnect { code, reason });
            self.frame(&push)
        };
        match self.uncompressed() {
            Self::Text | Self::Binary | Self::Dialect => ws::close(code, reason),
            Self::UniText => [disconnect_push(), ws::close(code, reason)].concat().into(),
            _ => disconnect_push(),
        }
    }
}

/// Converts a message for a unidirectional client: removes the envelope of a push, or the id of the reply to
/// [`connect_command`].
fn strip_envelope(message: &[u8]) -> Vec<u8> {
    if let Some(push) = message.strip_prefix(PUSH_PREFIX) {
        return push[..push.len() - 1].to_vec();
    }
    match message.strip_prefix(REPLY_PREFIX) {
        Some(reply) => [b"{", reply].concat(),
        None => message.to_vec(),
    }
}

/// A complete connect command, as SDKs send it.
#[derive(Deserialize)]
struct ConnectEnvelope<'a> {
    #[serde(borrow)]
    connect: &'a RawValue,
}

/// Wraps the connect request of a unidirectional client in a command. The error says what is wrong with the request.
pub(super) fn connect_command(request: &[u8]) -> Result<Bytes, String> {
    let request: &RawValue = serde_json::from_slice(request)
        .map_err(|error| format!("the connect request isn't JSON: {error}"))?;
    if serde_json::from_str::<ConnectEnvelope<'_>>(request.get())
        .is_ok_and(|it| it.connect.get().starts_with('{'))
    {
        return Err("send only the value of `connect`, such as {\"token\": …}".to_owned());
    }
    // Line feeds would separate commands.
    let request = request.get().replace(['\n', '\r'], " ");
    Ok(format!("{{\"id\":1,\"connect\":{request}}}").into())
}

/// All native formats, in discriminant order.
#[cfg(test)]
pub(super) const ALL: [WireFormat; WireFormat::COUNT] = [
    WireFormat::Text,
    WireFormat::Binary,
    WireFormat::CompressedText,
    WireFormat::CompressedBinary,
    WireFormat::JsonStream,
    WireFormat::ProtobufStream,
    WireFormat::Sse,
    WireFormat::UniText,
    WireFormat::UniSse,
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discriminants_are_consecutive_indexes() {
        assert_eq!(ALL.map(|wire| wire as usize).to_vec(), Vec::from_iter(0..WireFormat::COUNT));
    }

    #[test]
    fn pings_match_the_message_format() {
        for wire in ALL {
            assert!(wire.ping().starts_with(&wire.frame(wire.format().ping())), "{wire:?}");
        }
    }

    #[test]
    fn a_frame_built_in_parts_equals_one_built_at_once() {
        let messages = b"{\"id\":2}\n{\"id\":3,\"history\":{}}";
        for wire in ALL.into_iter().filter(|wire| !wire.is_unidirectional()) {
            let (first, tail) = messages.split_at(20);
            let parts = [&wire.frame_head(first, tail.len()), tail, &wire.trailer()].concat();
            assert_eq!(parts, wire.frames(messages), "{wire:?}");
        }
    }

    #[test]
    fn compressed_formats_compress_only_long_messages() {
        let message = [b'7'; 1_000];
        for wire in [WireFormat::Text, WireFormat::Binary] {
            let compressed = wire.compressed().expect("WebSocket");
            assert_eq!(compressed.uncompressed(), wire);
            assert!(compressed.frame(&message).len() < 100);
            assert_eq!(compressed.frame(b"7777777"), wire.frame(b"7777777"));
        }
    }

    #[test]
    fn unidirectional_clients_get_pushes_without_an_envelope() {
        let messages = b"{\"id\":1,\"connect\":{}}\n{\"push\":{\"channel\":\"a\",\"pub\":{}}}";
        let events = b"data: {\"connect\":{}}\n\ndata: {\"channel\":\"a\",\"pub\":{}}\n\n";
        assert_eq!(WireFormat::UniSse.frames(messages), events[..]);
        let frames = [ws::text(b"{\"connect\":{}}"), ws::text(b"{\"channel\":\"a\",\"pub\":{}}")];
        assert_eq!(WireFormat::UniText.frames(messages), frames.concat());
    }

    #[test]
    fn transports_without_close_frames_send_a_disconnect_push() {
        let expected = "data: {\"disconnect\":{\"code\":3001,\"reason\":\"shutdown\"}}\n\n";
        assert_eq!(WireFormat::UniSse.close(3001, "shutdown"), expected);
        let expected = "{\"push\":{\"disconnect\":{\"code\":3001,\"reason\":\"a \\\"b\\\"\"}}}\n";
        assert_eq!(WireFormat::JsonStream.close(3001, "a \"b\""), expected);
        // A reply with field 4, a push with field 11, a code of two bytes and a reason.
        let expected = b"\x0a\x22\x08\x5a\x06\x08\xb9\x17\x12\x01b";
        assert_eq!(WireFormat::ProtobufStream.close(3001, "b")[..], expected[..]);
    }

    #[test]
    fn a_connect_request_must_be_one_json_value() {
        let command = connect_command(b"{\"token\":\n\"t\"}").expect("JSON");
        assert_eq!(command, "{\"id\":1,\"connect\":{\"token\": \"t\"}}");
        for invalid in ["", "{", "{}} {\"id\":2", "{},\"ping\":{}"] {
            assert!(connect_command(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }
}
