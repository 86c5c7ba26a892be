//! Golden messages: the encoding of each message in both formats. An SDK test compares the file with the protocol's
//! official definition.
//!
//! A new kind of message or a new field adds lines. The failing test prints them.
use std::fmt::Write as _;

use bytes::Bytes;

use orbweb_protocol::codes::{ErrorCode, UnsubscribeCode};
use orbweb_protocol::ids::{ClientId, Epoch, Incarnation, Position, StreamEpoch};
use orbweb_protocol::message::{ClientInfo, Message, Publication};

use super::command::PublishRequest;
use super::*;

const LINES: &str = include_str!("../../../tests/fixtures/golden/client-messages.txt");

const CLIENT: ClientId = ClientId(0xffee_ddcc_bbaa_9988_7766_5544_3322_1100);
const EPOCH: StreamEpoch =
    StreamEpoch { epoch: Epoch { term: 7, owner: Incarnation(9) }, index: 3 };
const POSITION: Position = Position { epoch: EPOCH, offset: 300 };

/// The Protobuf and the JSON of the messages of one kind.
fn lines(kind: &str) -> impl Iterator<Item = (Vec<u8>, &'static str)> {
    let lines = LINES.lines().filter_map(move |line| line.strip_prefix(kind)?.strip_prefix(' '));
    lines.filter_map(|line| line.split_once(' ')).map(|(digits, json)| (unhex(digits), json))
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |index| u8::from_str_radix(&text[index..index + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(byte).collect()
}

/// A length-prefixed message.
fn frame(message: &[u8]) -> Vec<u8> {
    assert!(message.len() < 0x80, "its length takes more than one byte");
    [&[message.len() as u8], message].concat()
}

fn describe(command: Command<'_>) -> String {
    let id = command.id;
    match command.method() {
        // The payloads are different variants until they are converted to the internal form.
        Method::Publish(PublishRequest { channel, data, key }) => {
            format!("{id} {channel} {key} {:?}", data.map(|data| data.to_internal()))
        }
        other => format!("{id} {other:?}"),
    }
}

#[test]
fn commands_mean_the_same_in_both_formats() {
    let mut kinds = std::collections::HashSet::new();
    for (bytes, json) in lines("Command") {
        let frame = frame(&bytes);
        let mut binary = protobuf_commands(&frame);
        let binary = binary.next().expect("one").expect("valid");
        let text = json_commands(json).next().expect("one").expect("valid");
        kinds.insert(std::mem::discriminant(
            &json_commands(json).next().expect("one").expect("valid").method(),
        ));
        assert_eq!(describe(binary), describe(text), "{json}");
    }
    assert_eq!(kinds.len(), 13, "every kind of command, and the empty one");
}

fn info() -> ClientInfo {
    let (conn_info, chan_info) = (Bytes::from_static(b"{\"n\":1}"), Bytes::from_static(b"[]"));
    ClientInfo { user: "alice".into(), client: CLIENT, conn_info, chan_info }
}

fn message() -> Message {
    Message {
        data: Bytes::from_static("{\"text\":\"Grüße\"}".as_bytes()),
        info: Some(info()),
        tags: [("lang".to_owned(), "de".to_owned()), ("empty".to_owned(), String::new())].into(),
        time_ms: 1_700_000_000_000,
    }
}

fn replies() -> Vec<ClientReply<'static>> {
    let publications =
        vec![Publication { epoch: EPOCH, offset: 301, message: message().into() }; 2];
    let subscribed = SubscribeResult {
        position: Some(POSITION),
        was_recovering: true,
        recovered: true,
        publications: publications.leak(),
        data: b"{\"online\":true}",
        ttl: None,
        delta: false,
    };
    vec![
        ClientReply::Error(ErrorCode::Internal),
        ClientReply::Refused {
            code: ErrorCode::PermissionDenied,
            reason: "allow_publish isn't set",
        },
        ClientReply::Connect(ConnectResult {
            client: CLIENT,
            version: "0.1.0",
            ttl: Some(3600),
            data: b"",
            subs: vec![("#alice", subscribed), ("chat:a", SubscribeResult::default())],
            ping: 25,
            pong: true,
            session: CLIENT,
            node: "n1",
            time_ms: 1_700_000_000_000,
        }),
        ClientReply::Subscribe(subscribed),
        ClientReply::Unsubscribe,
        ClientReply::Publish,
        ClientReply::PresenceStats { clients: 2, users: 1 },
        ClientReply::Ping,
        ClientReply::Rpc(b"{\"node\":\"n1\"}"),
        ClientReply::Refresh { client: CLIENT, version: "0.1.0", ttl: Some(60) },
    ]
}

/// All messages to clients in one format.
fn encode_all(format: Format) -> Vec<Vec<u8>> {
    let (message, info) = (message(), info());
    let publication = PublicationFields {
        message: &message,
        offset: 301,
        epoch: Some(EPOCH),
        content: Content::Full,
    };
    let subscribed =
        SubscribeResult { position: Some(POSITION), data: b"[1]", ..Default::default() };
    let channel = "chat:lobby";
    let pushes = [
        Push::Publication { channel, publication },
        Push::Join { channel, info: &info },
        Push::Leave { channel, info: &info },
        Push::Unsubscribe { channel, reason: UnsubscribeCode::InsufficientState },
        Push::Subscribe { channel, result: subscribed },
    ];
    let mut encoded: Vec<Vec<u8>> = Vec::new();
    for reply in replies() {
        encoded.push(Vec::new());
        format.reply(encoded.last_mut().expect("one"), 70_000, &reply);
    }
    for push in pushes {
        encoded.push(Vec::new());
        format.push(encoded.last_mut().expect("one"), &push);
    }
    let suffix = format.presence_suffix(std::slice::from_ref(&info));
    let mut presence = Vec::new();
    format.write_presence_prefix(&mut presence, 5, suffix.len());
    encoded.push([presence, suffix].concat());
    let suffix = format.history_suffix(&[Publication {
        epoch: EPOCH,
        offset: 301,
        message: message.into(),
    }]);
    let mut history = Vec::new();
    format.write_history_prefix(&mut history, 6, POSITION, suffix.len());
    encoded.push([history, suffix].concat());
    encoded
}

#[test]
fn messages_to_clients_are_written_as_in_the_golden_file() {
    let mut missing = String::new();
    for (binary, text) in encode_all(Format::Protobuf).iter().zip(encode_all(Format::Json)) {
        assert_eq!(message_len(binary), binary.len(), "one message");
        let length = binary.iter().take_while(|byte| **byte > 0x7f).count() + 1;
        let text = String::from_utf8(text).expect("JSON");
        let digits: String = binary[length..].iter().map(|byte| format!("{byte:02x}")).collect();
        let line = format!("Reply {digits} {text}");
        if !LINES.lines().any(|known| known == line) {
            writeln!(missing, "{line}").expect("writing to a String can't fail");
        }
    }
    assert!(missing.is_empty(), "missing in tests/fixtures/golden/client-messages.txt:\n{missing}");
}
