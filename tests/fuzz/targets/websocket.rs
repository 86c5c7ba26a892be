//! Feeds the WebSocket decoder in chunks, and compares it with tungstenite. Both must produce the same messages and
//! reject the same inputs.
//!
//! The first byte of an input selects the chunk size, and whether the rest is raw client bytes or a description of
//! frames. Each described frame has a first byte, a size and a payload, as [`Frames::add`] reads them.
use std::io::{self, Cursor, ErrorKind, Read, Write};

use orbweb_gateway::ws::{Decoder, Flow, Incoming, MESSAGE_BYTES_MAX, WsError};
use tungstenite::error::Error;
use tungstenite::protocol::{Role, WebSocketConfig};
use tungstenite::{Message, WebSocket};

use super::{outcome, size_bucket};

const CHUNK_SIZES: [usize; 8] = [1, 2, 3, 7, 64, 1_000, 4_096, usize::MAX];
const RAW: u8 = 0x80;
/// The maximum size of a frame header, including the mask.
const HEADER_BYTES_MAX: usize = 14;
/// The mask of all described frames.
const MASK: [u8; 4] = [0x11, 0x52, 0xa3, 0xf4];

#[derive(Clone, PartialEq, Eq, Debug)]
enum Received {
    Text(String),
    Binary(Vec<u8>),
    Ping(Vec<u8>),
    Pong,
    Close(u16),
}

pub(crate) fn run(input: &[u8]) -> u64 {
    let Some((&mode, rest)) = input.split_first() else { return 0 };
    let frames = match mode & RAW {
        0 => Frames::from_description(rest),
        _ => Frames { bytes: rest.to_vec(), may_differ: true },
    };
    // Use larger chunks for long inputs, to limit the run time.
    let chunk_size =
        CHUNK_SIZES[usize::from(mode) % CHUNK_SIZES.len()].max(frames.bytes.len() / 1_024);
    // The decoder may reject an incomplete header early or late. The padding completes the header.
    let padded = [&frames.bytes[..], &[0; HEADER_BYTES_MAX]].concat();
    assert_eq!(
        read(&padded, chunk_size),
        read(&padded, usize::MAX),
        "chunks of {chunk_size} bytes change the result"
    );
    let (received, decision) = read(&frames.bytes, usize::MAX);
    compare(&frames, &received, decision);
    let kinds: Vec<_> = received.iter().take(8).map(std::mem::discriminant).collect();
    outcome((decision.map_err(|error| error.to_string()), kinds, size_bucket(received.len())))
}

fn read(bytes: &[u8], chunk: usize) -> (Vec<Received>, Result<(), WsError>) {
    let (mut decoder, mut received, mut closed) = (Decoder::default(), Vec::new(), false);
    for chunk in bytes.chunks(chunk) {
        let result = decoder.feed(&mut chunk.to_vec(), |incoming| {
            received.push(match incoming {
                Incoming::Text(text) => Received::Text(text.to_owned()),
                Incoming::Binary(bytes) => Received::Binary(bytes.to_vec()),
                Incoming::Ping(bytes) => Received::Ping(bytes.to_vec()),
                Incoming::Pong => Received::Pong,
                Incoming::Close(code) => Received::Close(code),
            });
            Flow::Continue
        });
        closed |= matches!(received.last(), Some(Received::Close(_)));
        if closed || result.is_err() {
            return (received, result);
        }
        let buffered = decoder.buffered_bytes();
        assert!(
            buffered <= 4 * (MESSAGE_BYTES_MAX + chunk.len()) + 64,
            "{buffered} bytes are buffered"
        );
    }
    (received, Ok(()))
}

/// A stream that returns `WouldBlock` once all its bytes are read, and discards writes.
struct MockStream(Cursor<Vec<u8>>);

impl Read for MockStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer)? {
            0 => Err(ErrorKind::WouldBlock.into()),
            read => Ok(read),
        }
    }
}

impl Write for MockStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the messages that tungstenite reads, and the error that stopped it.
fn oracle(bytes: &[u8]) -> (Vec<Received>, Option<Error>) {
    let config = WebSocketConfig::default()
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    let stream = MockStream(Cursor::new(bytes.to_vec()));
    let (mut server, mut received) =
        (WebSocket::from_raw_socket(stream, Role::Server, Some(config)), vec![]);
    loop {
        received.push(match server.read() {
            Ok(Message::Text(text)) => Received::Text(text.as_str().to_owned()),
            Ok(Message::Binary(bytes)) => Received::Binary(bytes.to_vec()),
            Ok(Message::Ping(bytes)) => Received::Ping(bytes.to_vec()),
            Ok(Message::Pong(_)) => Received::Pong,
            Ok(Message::Close(close)) => {
                received.push(Received::Close(close.map_or(1005, |close| close.code.into())));
                return (received, None);
            }
            Ok(Message::Frame(frame)) => panic!("unexpected raw frame: {frame}"),
            Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => {
                return (received, None);
            }
            Err(error) => return (received, Some(error)),
        });
    }
}

fn compare(frames: &Frames, received: &[Received], decision: Result<(), WsError>) {
    let (mut expected, error) = oracle(&frames.bytes);
    // Tungstenite maps a forbidden close code to 1002. Orbweb rejects such a code, but accepts 1014, which was
    // registered later.
    let invalid_close_code =
        expected.last() == Some(&Received::Close(1002)) && received.last() != expected.last();
    if invalid_close_code {
        expected.pop();
        assert!(
            decision.is_err() || received.last() == Some(&Received::Close(1014)),
            "{received:?}"
        );
    }
    let common = received.len().min(expected.len());
    assert_eq!(received[..common], expected[..common], "the messages differ from tungstenite's");
    match error {
        // Tungstenite validates UTF-8 before all fragments have arrived.
        Some(Error::Utf8(_)) => {
            let mut more = received[common..].iter();
            assert!(more.all(|received| matches!(
                received,
                Received::Ping(_) | Received::Pong | Received::Close(_)
            )));
        }
        Some(error) => assert!(decision.is_err(), "tungstenite refuses: {error}"),
        None if frames.may_differ || invalid_close_code => {}
        None => assert_eq!(
            (decision, received.len()),
            (Ok(()), expected.len()),
            "tungstenite accepts it"
        ),
    }
}

/// The bytes that a client sends.
struct Frames {
    bytes: Vec<u8>,
    /// Whether the bytes may contain something that tungstenite accepts and Orbweb rejects.
    may_differ: bool,
}

impl Frames {
    fn from_description(mut rest: &[u8]) -> Self {
        let (mut frames, mut count) = (Self { bytes: vec![], may_differ: false }, 0);
        while let [first, size, after @ ..] = rest
            && frames.bytes.len() < 4 * MESSAGE_BYTES_MAX
        {
            rest = frames.add(*first, *size, after);
            count += 1;
        }
        // Orbweb rejects this many fragments.
        frames.may_differ |= count > 256;
        frames
    }

    /// Adds a frame, and returns the bytes that remain after its payload. Some high values of `size` select payloads
    /// near the limits, or lengths that aren't minimally encoded.
    fn add<'a>(&mut self, first: u8, size: u8, rest: &'a [u8]) -> &'a [u8] {
        let filled = |length: usize| vec![b'x'; length];
        let (payload, rest, width) = match size {
            0xf0 => (filled(126), rest, 2),
            0xf1 => (filled(0xffff), rest, 2),
            0xf2 => (filled(MESSAGE_BYTES_MAX), rest, 8),
            0xf3 => (filled(MESSAGE_BYTES_MAX + 1), rest, 8),
            0xf4 => (filled(MESSAGE_BYTES_MAX / 2), rest, 8),
            0xf5 => (filled(5), rest, 2),
            0xf6 => (filled(300), rest, 8),
            size => {
                let (payload, rest) = rest.split_at(rest.len().min(size.into()));
                (payload.to_vec(), rest, if payload.len() > 125 { 2 } else { 0 })
            }
        };
        self.may_differ |= matches!(size, 0xf5 | 0xf6);
        self.bytes.push(first);
        let length = payload.len() as u64;
        match width {
            0 => self.bytes.push(0x80 | payload.len() as u8),
            2 => self.bytes.push(0x80 | 126),
            _ => self.bytes.push(0x80 | 127),
        }
        self.bytes.extend(&length.to_be_bytes()[8 - width..]);
        self.bytes.extend(MASK);
        self.bytes.extend(payload.iter().zip(MASK.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        rest
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let described: [&[u8]; 10] = [
        b"\x81\x05hello\x89\x02hi\x8a\x00\x88\x02\x03\xe8",
        b"\x01\x04sch\xc3\x89\x02hi\x00\x02\xb6n\x80\x01!",
        b"\x82\xf0\x82\xf1\x82\xf2",
        b"\x81\xf3",
        b"\x01\xf4\x00\xf4\x80\x00",
        b"\x01\xf4\x00\xf4\x80\x01x",
        b"\x81\xf5\x81\xf6",
        b"\x88\x01\x03",
        b"\x88\x05\x0f\xa0bye",
        b"\x01\x00\x00\x00\x00\x00\x00\x00\x80\x00",
    ];
    let raw: [&[u8]; 4] = [
        b"\x81\x00",
        b"\x81\xfe\x00\x05",
        b"\x81\xff\x00\x00\x00\x00\x00\x01\x00\x01",
        b"\x81\x85\x01\x02\x03\x04igohn",
    ];
    let with_mode = |first: u8, rest: &[u8]| [&[first], rest].concat();
    let described =
        described.iter().enumerate().map(|(at, frames)| with_mode(at as u8 % 8, frames));
    described
        .chain(raw.iter().enumerate().map(|(at, bytes)| with_mode(RAW | at as u8, bytes)))
        .collect()
}
