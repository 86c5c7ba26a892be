//! Fuzzes Protobuf client frames. Each command is either parsed or refused with an error that identifies it.
use orbweb_centrifuge::command::PublishRequest;
use orbweb_centrifuge::{
    Content, EmulationRequest, Format, Method, PublicationFields, Push, message_len,
    protobuf_commands,
};
use orbweb_protocol::message::Message;
use orbweb_protocol::payload::Payload;
use serde_json::value::RawValue;

use super::{outcome, seeds::golden, size_bucket};

/// The maximum size of an error reason. The reason is sent in the reply, so it must not grow with the command.
const REASON_BYTES_MAX: usize = 200;

const GOLDEN: &str = include_str!("../../fixtures/golden/client-messages.txt");

pub(crate) fn run(input: &[u8]) -> u64 {
    let (mut methods, mut refused) = (Vec::new(), Vec::new());
    let (mut commands, mut count, mut start) = (protobuf_commands(input), 0, 0);
    while let Some(command) = commands.next() {
        count += 1;
        let end = commands.byte_offset();
        assert_eq!(end, start + message_len(&input[start..]), "a message is truncated or skipped");
        start = end;
        match command {
            Ok(command) => {
                let method = command.method();
                methods.push(std::mem::discriminant(&method));
                if let Method::Publish(PublishRequest { data: Some(data), .. }) = method {
                    check_round_trip(data);
                }
            }
            Err(invalid) => {
                let reason = &invalid.reason;
                assert!(
                    !reason.is_empty() && reason.len() <= REASON_BYTES_MAX,
                    "{} bytes",
                    reason.len()
                );
                refused.push(invalid.reason);
            }
        }
    }
    assert_eq!(start, input.len(), "trailing bytes aren't parsed");
    let emulation = EmulationRequest::decode(input).is_ok();
    methods.truncate(8);
    refused.truncate(4);
    let refused: Vec<&str> = refused
        .iter()
        .filter_map(|reason| reason.split(|c: char| c.is_ascii_digit()).next())
        .collect();
    outcome((methods, size_bucket(count), refused, emulation))
}

/// A payload is JSON inside the cluster, and Protobuf clients receive the bytes that were published.
fn check_round_trip(published: Payload<'_>) {
    let Payload::Bytes(bytes) = published else { panic!("JSON in a Protobuf frame") };
    let Ok(data) = published.to_internal() else { return };
    assert!(serde_json::from_slice::<&RawValue>(&data).is_ok(), "{data:?} isn't JSON");
    let message = Message { data, ..Message::default() };
    let publication =
        PublicationFields { message: &message, offset: 0, epoch: None, content: Content::Full };
    let mut frame = Vec::new();
    Format::Protobuf.push(&mut frame, &Push::Publication { channel: "", publication });
    assert!(frame.ends_with(bytes), "{bytes:?} arrives as {frame:?}");
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let columns = |line: &str| line.rsplit_once(' ').map(|(start, _)| start.to_owned());
    let length_prefixed = |message: Vec<u8>| [vec![message.len() as u8], message].concat();
    let lines: Vec<String> = GOLDEN.lines().filter_map(columns).collect();
    let commands = golden(&lines.join("\n"), &["Command"]).into_iter().map(length_prefixed);
    let pongs = vec![0; 64 * 1024];
    let nested = [&b"\x85\x08\x08\x01\x22\x80\x08"[..], &b"\x1a\x06\x0a\x02aa\x12\x00".repeat(128)];
    commands.chain([pongs, nested.concat()]).collect()
}
