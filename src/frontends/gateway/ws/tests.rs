//! Tests the WebSocket codec against tungstenite in both directions, and against frames written by hand.
use std::io::{Cursor, Read, Write};

use proptest::prelude::*;
use tungstenite::protocol::{Role, WebSocketConfig};
use tungstenite::{Message, WebSocket};

use super::*;
use crate::tests::harness::masked;

/// An incoming message that owns its bytes.
#[derive(Debug, PartialEq, Eq, Clone)]
enum OwnedIncoming {
    Text(String),
    Binary(Vec<u8>),
    Ping(Vec<u8>),
    Pong,
    Close(u16),
}

fn to_owned(incoming: Incoming<'_>) -> OwnedIncoming {
    match incoming {
        Incoming::Text(text) => OwnedIncoming::Text(text.to_owned()),
        Incoming::Binary(bytes) => OwnedIncoming::Binary(bytes.to_vec()),
        Incoming::Ping(bytes) => OwnedIncoming::Ping(bytes.to_vec()),
        Incoming::Pong => OwnedIncoming::Pong,
        Incoming::Close(code) => OwnedIncoming::Close(code),
    }
}

fn decode(chunks: &[&[u8]]) -> Result<Vec<OwnedIncoming>, WsError> {
    decode_with(Decoder::default(), chunks)
}

fn decode_with(mut decoder: Decoder, chunks: &[&[u8]]) -> Result<Vec<OwnedIncoming>, WsError> {
    let mut received = Vec::new();
    for chunk in chunks {
        decoder.feed(&mut chunk.to_vec(), |incoming| {
            received.push(to_owned(incoming));
            Flow::Continue
        })?;
    }
    Ok(received)
}

/// A stream that a tungstenite client writes to and reads from.
#[derive(Default)]
struct MockStream {
    written: Vec<u8>,
    to_read: Cursor<Vec<u8>>,
}

impl Read for MockStream {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        match self.to_read.read(buffer)? {
            0 => Err(std::io::ErrorKind::WouldBlock.into()),
            n => Ok(n),
        }
    }
}

impl Write for MockStream {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.written.write(bytes)
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn tungstenite_client(to_read: Vec<u8>) -> WebSocket<MockStream> {
    let stream = MockStream { to_read: Cursor::new(to_read), ..MockStream::default() };
    WebSocket::from_raw_socket(stream, Role::Client, Some(WebSocketConfig::default()))
}

fn any_message() -> impl Strategy<Value = Message> {
    let sizes = prop_oneof![0..200usize, 0..70_000usize, Just(125), Just(126), Just(65_535)];
    prop_oneof![
        3 => ".{0,60}".prop_map(Message::text),
        1 => sizes.prop_map(|n| Message::binary(vec![n as u8; n.min(MESSAGE_BYTES_MAX)])),
        1 => prop::collection::vec(any::<u8>(), 0..=125).prop_map(|b| Message::Ping(b.into())),
        1 => Just(Message::Pong(Bytes::new())),
    ]
}

fn expected(message: &Message) -> OwnedIncoming {
    match message {
        Message::Text(text) => OwnedIncoming::Text(text.as_str().to_owned()),
        Message::Binary(bytes) => OwnedIncoming::Binary(bytes.to_vec()),
        Message::Ping(bytes) => OwnedIncoming::Ping(bytes.to_vec()),
        Message::Pong(_) => OwnedIncoming::Pong,
        other => panic!("not generated: {other:?}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn decodes_tungstenite_output_in_any_chunking(
        messages in prop::collection::vec(any_message(), 1..8),
        chunk_sizes in prop::collection::vec(1..5000usize, 1..6),
    ) {
        let mut client = tungstenite_client(Vec::new());
        for message in &messages {
            client.send(message.clone()).expect("an unbounded stream");
        }
        let written = &client.get_ref().written;
        let (mut chunks, mut at) = (Vec::new(), 0);
        for size in chunk_sizes.iter().cycle() {
            let end = (at + size).min(written.len());
            chunks.push(&written[at..end]);
            at = end;
            if at == written.len() { break }
        }
        let expected_messages: Vec<OwnedIncoming> = messages.iter().map(expected).collect();
        prop_assert_eq!(decode(&chunks).expect("valid frames"), expected_messages);
    }

    #[test]
    fn tungstenite_reads_what_we_write(text_payload in ".{0,3000}", ping in prop::collection::vec(any::<u8>(), 0..=125)) {
        let mut stream = text(text_payload.as_bytes()).to_vec();
        stream.extend(pong(&ping));
        stream.extend(close(3012, "no pong"));
        let mut client = tungstenite_client(stream);
        prop_assert_eq!(client.read().expect("text"), Message::text(text_payload));
        prop_assert_eq!(client.read().expect("pong"), Message::Pong(ping.into()));
        let Message::Close(Some(frame)) = client.read().expect("close") else { panic!("no close") };
        prop_assert_eq!(u16::from(frame.code), 3012);
        prop_assert_eq!(frame.reason.as_str(), "no pong");
    }

    #[test]
    fn random_input_never_panics_and_buffers_little(noise in prop::collection::vec(any::<u8>(), 0..4000)) {
        let mut decoder = Decoder::default();
        for chunk in noise.chunks(37) {
            if decoder.feed(&mut chunk.to_vec(), |_| Flow::Continue).is_err() { break }
        }
        prop_assert!(decoder.buffered_bytes() <= 2 * 4000);
    }
}

#[test]
fn fragments_make_one_message_with_control_frames_between() {
    let frames = [
        masked(0x01, "sch\u{f6}n".as_bytes().get(..4).expect("inside the o umlaut")),
        masked(0x89, b"hi"),
        masked(0x00, &"sch\u{f6}n".as_bytes()[4..]),
        masked(0x80, b"!"),
    ]
    .concat();
    let received = decode(&[&frames]).expect("valid");
    assert_eq!(
        received,
        [OwnedIncoming::Ping(b"hi".to_vec()), OwnedIncoming::Text("sch\u{f6}n!".into())]
    );
}

#[test]
fn framing_rules() {
    let invalid: [(&str, Vec<u8>); 11] = [
        ("unmasked", vec![0x81, 0x00]),
        ("reserved bit", masked(0xc1, b"")),
        ("unknown opcode", masked(0x83, b"")),
        ("unknown control", masked(0x8b, b"")),
        ("fragmented ping", masked(0x09, b"")),
        ("long ping", masked(0x89, &[0; 126])),
        ("continuation of nothing", masked(0x80, b"")),
        ("text in text", [masked(0x01, b"a"), masked(0x81, b"b")].concat()),
        ("long form of a short length", vec![0x81, 0xfe, 0, 5]),
        ("one byte of close code", masked(0x88, &[3])),
        ("close code 1005", masked(0x88, &1005u16.to_be_bytes())),
    ];
    for (name, frame) in invalid {
        let error = decode(&[&frame]).expect_err(name);
        assert_eq!(error.code(), 1002, "{name}: {error}");
    }
}

/// "Hello", compressed as in RFC 7692.
const HELLO: [u8; 7] = [0xf2, 0x48, 0xcd, 0xc9, 0xc9, 0x07, 0x00];

#[test]
fn compressed_messages_are_decoded_if_compression_is_enabled() {
    let (begin, end) = HELLO.split_at(3);
    let frames = [
        masked(0xc1, &HELLO),
        masked(0x41, begin),
        masked(0x89, b"hi"),
        masked(0x80, end),
        masked(0x81, b"plain"),
    ]
    .concat();
    let received = decode_with(Decoder::with_compression(), &[&frames]).expect("valid");
    let text = |text: &str| OwnedIncoming::Text(text.to_owned());
    assert_eq!(
        received,
        [text("Hello"), OwnedIncoming::Ping(b"hi".to_vec()), text("Hello"), text("plain")]
    );
    for (name, frames) in [
        ("a compressed ping", masked(0xc9, &HELLO)),
        ("a compressed continuation", [masked(0x41, begin), masked(0xc0, end)].concat()),
        ("another reserved bit", masked(0xa1, &HELLO)),
        ("noise", masked(0xc1, &[0xff; 9])),
    ] {
        let error = decode_with(Decoder::with_compression(), &[&frames]).expect_err(name);
        assert_eq!(error.code(), 1002, "{name}: {error}");
    }
}

#[test]
fn the_size_limit_applies_after_decompression() {
    let largest = " ".repeat(MESSAGE_BYTES_MAX);
    let read = |text: &str| {
        // The payload of the frame that a client would send, without its header of four bytes.
        let frame = deflate::compress_frame(true, text.as_bytes()).expect("shorter");
        decode_with(Decoder::with_compression(), &[&masked(0xc1, &frame[4..])])
    };
    assert!(read(&largest) == Ok(vec![OwnedIncoming::Text(largest.clone())]));
    assert_eq!(read(&format!("{largest} ")), Err(WsError::TooBig));

    // Many of them in a row cost as much as their uncompressed equivalent.
    let frame = deflate::compress_frame(true, largest.as_bytes()).expect("shorter");
    let (mut decoder, mut count) = (Decoder::with_compression(), 0);
    let read = decoder.feed(&mut masked(0xc1, &frame[4..]).repeat(100), |_| {
        count += 1;
        Flow::Continue
    });
    assert_eq!((read, count), (Err(WsError::TooBig), 4));
    decoder = Decoder::with_compression();
    decoder.feed(&mut masked(0xc1, &frame[4..]), |_| Flow::Continue).expect("a message");
    assert_eq!(decoder.decompression_cost(), 256);
    decoder.feed(&mut masked(0x81, b"plain"), |_| Flow::Continue).expect("a message");
    assert_eq!(decoder.decompression_cost(), 0);
}

#[test]
fn text_must_be_utf8() {
    assert_eq!(decode(&[&masked(0x81, &[0xff])]), Err(WsError::NotUtf8));
    let reason = [&4000u16.to_be_bytes()[..], &[0xff]].concat();
    assert_eq!(decode(&[&masked(0x88, &reason)]), Err(WsError::NotUtf8));
}

#[test]
fn size_limits_apply_before_the_payload_arrives() {
    let largest = masked(0x81, &vec![b'x'; MESSAGE_BYTES_MAX]);
    assert_eq!(decode(&[&largest]).expect("the maximum size").len(), 1);
    let too_large = (MESSAGE_BYTES_MAX as u64 + 1).to_be_bytes();
    let header = [&[0x81, 0xff][..], &too_large].concat();
    assert_eq!(decode(&[&header]), Err(WsError::TooBig), "of {} bytes", header.len());
    let half = vec![b'x'; MESSAGE_BYTES_MAX / 2 + 1];
    let fragments = [masked(0x01, &half), masked(0x80, &half)].concat();
    assert_eq!(decode(&[&fragments]), Err(WsError::TooBig));
    let mut empty = masked(0x01, b"");
    for _ in 0..FRAGMENTS_MAX {
        empty.extend(masked(0x00, b""));
    }
    assert_eq!(decode(&[&empty]), Err(WsError::TooBig));
}

#[test]
fn the_fragment_limit_scales_with_the_message_limit() {
    const TWICE: usize = 2 * MESSAGE_BYTES_MAX;
    let read = |mut frames: Vec<u8>| {
        let (mut decoder, mut received) = (SizedDecoder::<TWICE>::default(), Vec::new());
        let read = decoder.feed(&mut frames, |incoming| {
            received.push(to_owned(incoming));
            Flow::Continue
        });
        read.map(|()| received)
    };
    let largest = vec![b'x'; TWICE];
    assert_eq!(read(masked(0x82, &largest)), Ok(vec![OwnedIncoming::Binary(largest.clone())]));
    assert_eq!(read(masked(0x82, &[&largest[..], b"x"].concat())), Err(WsError::TooBig));
    let mut empty = masked(0x02, b"");
    for _ in 0..2 * FRAGMENTS_MAX - 2 {
        empty.extend(masked(0x00, b""));
    }
    assert_eq!(
        read([empty, masked(0x80, b"x")].concat()),
        Ok(vec![OwnedIncoming::Binary(b"x".to_vec())])
    );
}

#[test]
fn nothing_is_read_after_a_close_frame() {
    let frames = [masked(0x88, &1000u16.to_be_bytes()), masked(0x81, b"late")].concat();
    assert_eq!(decode(&[&frames]), Ok(vec![OwnedIncoming::Close(1000)]));
    assert_eq!(decode(&[&masked(0x88, b"")]), Ok(vec![OwnedIncoming::Close(1005)]));
}

#[test]
fn long_reasons_are_truncated_at_a_character_boundary() {
    let frame = close(4000, &"\u{f6}".repeat(100));
    assert!(frame.len() <= 2 + CONTROL_BYTES_MAX);
    assert!(std::str::from_utf8(&frame[4..]).is_ok());
    assert_eq!(&close(3001, "shutdown")[4..], b"shutdown");
}

#[test]
fn nothing_is_buffered_between_messages() {
    let mut decoder = Decoder::default();
    let mut frame = masked(0x81, &[b'x'; 5000]);
    let (head, tail) = frame.split_at_mut(1000);
    decoder.feed(head, |_| panic!("not complete")).expect("valid");
    assert!(decoder.buffered_bytes() >= 1000);
    decoder.feed(tail, |_| Flow::Continue).expect("valid");
    assert_eq!(decoder.buffered_bytes(), 0);
}
