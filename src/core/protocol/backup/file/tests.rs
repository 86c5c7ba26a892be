//! The backup file: the fixtures of all formats, and damaged files.
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::backup::Content;
use crate::channel::Channel;
use crate::ids::ClientId;
use crate::message::{ClientInfo, Message};
use crate::user::TokenRevocation;
use crate::value::{KeySpace, QueueName, ValueKey};

/// The file of a released format never changes.
const FORMAT_1: &[u8] = include_bytes!("../../../../../tests/fixtures/backup-1.orbweb");
const STARTED_AT_MS: u64 = 1_767_225_600_000;

fn channel(name: &str) -> Channel {
    Channel::parse(name).expect("a short name")
}

fn value(space: KeySpace, name: &[u8], bytes: &'static [u8], ttl_ms: Option<u64>) -> Entry {
    let key = ValueKey::new(space, name).expect("a short name");
    Entry::Value { key, content: Content::String(Bytes::from_static(bytes)), ttl_ms }
}

fn publication(message: Message) -> Entry {
    Entry::Publication {
        channel: channel("chat:lobby"),
        history_size: 100,
        history_ttl_ms: 3_600_000,
        message: Arc::new(message),
        ttl_ms: 3_000_000,
    }
}

fn header() -> Header {
    let id = u128::from(STARTED_AT_MS) << 64 | 7;
    Header { id, started_at_ms: STARTED_AT_MS, version: "0.4.0".to_owned(), layout: None }
}

/// Every kind of entry that format 1 has.
fn blocks() -> Vec<Block> {
    let user = || channel("#alice");
    let revocation = |revoked| Entry::Revocation { user: user(), revoked, ttl_ms: 86_400_000 };
    let info = ClientInfo {
        user: "alice".into(),
        client: ClientId(9),
        conn_info: r#"{"name":"Alice"}"#.into(),
        chan_info: Bytes::new(),
    };
    let values = vec![
        value(KeySpace::Database(0), b"greeting", b"hello", None),
        value(KeySpace::Database(3), b"\xff{tag}\r\n", b"\0\xfe\n", Some(3_600_000)),
        value(KeySpace::Variables, b"visits", b"i:41;", None),
        Entry::Job { queue: QueueName::new(b"mails").expect("a short name"), bytes: "N;".into() },
    ];
    let channels = vec![
        Entry::Attribute { user: user(), key: "theme".into(), value: r#""dark""#.into() },
        Entry::Subscription { user: user(), channel: channel("chat:lobby") },
        revocation(TokenRevocation::Token("stolen".into())),
        revocation(TokenRevocation::IssuedBefore(1_700_000_000)),
        publication(Message { data: "1".into(), ..Message::default() }),
        publication(Message {
            data: r#"{"text":"hi"}"#.into(),
            info: Some(info),
            tags: [("kind".to_owned(), "text".to_owned())].into(),
            time_ms: STARTED_AT_MS - 5,
        }),
    ];
    vec![
        Block { read_at_ms: STARTED_AT_MS + 1, entries: values },
        Block { read_at_ms: STARTED_AT_MS + 2, entries: channels },
    ]
}

fn write(blocks: Vec<Block>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, header()).expect("memory");
    for block in blocks {
        writer.write(block).expect("memory");
    }
    writer.finish().expect("memory");
    bytes
}

fn read(bytes: &[u8]) -> Result<(Header, Vec<Block>), FileError> {
    let (mut reader, header) = Reader::open(bytes)?;
    let blocks = std::iter::from_fn(|| reader.next_block().transpose());
    Ok((header, blocks.collect::<Result<_, _>>()?))
}

fn error(bytes: &[u8]) -> String {
    read(bytes).expect_err("the file is refused").to_string()
}

#[test]
fn the_fixture_of_each_format_is_read() {
    assert_eq!(read(FORMAT_1).expect("an intact file"), (header(), blocks()));
}

#[test]
fn this_version_writes_the_bytes_of_the_newest_fixture() {
    let written = write(blocks());
    let hex: String = written.iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(written == FORMAT_1, "increment FORMAT, and add a fixture with these bytes: {hex}");
}

#[test]
fn a_file_that_is_cut_off_anywhere_is_refused_as_truncated() {
    for length in 1..FORMAT_1.len() {
        let expected = format!("truncated: it ends after {length} bytes");
        assert!(error(&FORMAT_1[..length]).contains(&expected), "{length}");
    }
}

#[test]
fn any_flipped_bit_is_detected() {
    for bit in 0..8 * FORMAT_1.len() {
        let mut bytes = FORMAT_1.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert!(read(&bytes).is_err(), "bit {bit}");
    }
}

#[test]
fn missing_repeated_and_swapped_blocks_are_detected() {
    let (mut reader, _) = Reader::open(FORMAT_1).expect("an intact file");
    let [first, second, end] = [(); 3].map(|()| {
        let offset = reader.offset() as usize;
        reader.next_block().expect("an intact file");
        offset
    });
    let (head, tail) = (&FORMAT_1[..first], &FORMAT_1[end..]);
    let (one, two) = (&FORMAT_1[first..second], &FORMAT_1[second..end]);
    for middle in [&[one][..], &[two], &[two, one], &[one, one, two], &[]] {
        assert!(error(&[head, &middle.concat(), tail].concat()).contains("damaged"));
    }
}

#[test]
fn the_error_says_what_happened_to_a_file() {
    let without = |removed: u8| FORMAT_1.iter().copied().filter(|it| *it != removed).collect();
    let with_crlf = FORMAT_1.split(|byte| *byte == b'\n').collect::<Vec<_>>().join(&b"\r\n"[..]);
    let utf16 = [0xff, 0xfe].into_iter().chain(FORMAT_1.iter().flat_map(|byte| [*byte, 0]));
    let cases: [(Vec<u8>, &str); 11] = [
        (vec![], "empty"),
        (b"REDIS0011".to_vec(), "not a file that `orbweb backup` has written"),
        (b"\x1f\x8b\x08".to_vec(), "compressed with gzip"),
        ([&[0; 257][..], b"ustar", &[0; 250], FORMAT_1].concat(), "tar archive"),
        (without(b'\r'), "binary mode"),
        (with_crlf, "binary mode"),
        (utf16.collect(), "binary mode"),
        ([b"\xef\xbb\xbf", FORMAT_1].concat(), "binary mode"),
        ([FORMAT_1, b"\n"].concat(), "other data follows"),
        ([FORMAT_1, FORMAT_1].concat(), "other data follows"),
        ([&SIGNATURE[..], &(FORMAT + 1).to_le_bytes()].concat(), "upgrade"),
    ];
    for (bytes, expected) in cases {
        assert!(error(&bytes).contains(expected), "{}", error(&bytes));
    }
}

#[test]
fn an_invalid_entry_is_refused_despite_a_correct_checksum() {
    let attribute = |key: &str, value: &'static str| Entry::Attribute {
        user: channel("#alice"),
        key: key.into(),
        value: value.into(),
    };
    for entry in [
        publication(Message { data: "{".into(), ..Message::default() }),
        value(KeySpace::Jobs, b"key", b"", None),
        value(KeySpace::Variables, b"key", b"", Some(u64::MAX)),
        attribute("\0reserved", "1"),
        attribute("key", "not JSON"),
        Entry::Subscription { user: channel("news"), channel: channel("news") },
    ] {
        let bytes = write(vec![Block { read_at_ms: 0, entries: vec![entry] }]);
        assert!(error(&bytes).starts_with("invalid entry"), "{}", error(&bytes));
    }
}
