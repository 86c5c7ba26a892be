//! Tests of malformed frames, and of messages of every length. The golden messages cover the usual cases.
use std::sync::Arc;

use crate::{
    ClientReply, Command, Content, Format, MalformedCommand, Method, PublicationFields, Push,
    message_len, protobuf_commands,
};
use orbweb_protocol::message::Message;

use super::length_prefixed;
use super::wire::{Fields, WireValue};

/// A frame of length-prefixed messages.
fn frame(messages: &[&[u8]]) -> Vec<u8> {
    let mut frame = Vec::new();
    for message in messages {
        length_prefixed(&mut frame, |out| out.extend_from_slice(message));
    }
    frame
}

fn read(frame: &[u8]) -> Vec<Result<Command<'_>, MalformedCommand>> {
    protobuf_commands(frame).collect()
}

fn refused(message: &[u8]) -> MalformedCommand {
    read(&frame(&[message])).remove(0).expect_err("a malformed command")
}

#[test]
fn an_empty_message_is_a_pong() {
    assert_eq!(Format::Protobuf.ping(), frame(&[b""]));
    let frame = frame(&[b"", b"\x08\x09\x5a\x00"]);
    let methods: Vec<Method<'_>> =
        read(&frame).into_iter().map(|command| command.expect("valid").method()).collect();
    assert!(matches!(methods[..], [Method::Empty, Method::Ping]), "{methods:?}");
}

#[test]
fn a_malformed_command_is_reported_by_id_and_the_next_one_is_parsed() {
    for (broken, id, reason) in [
        (&b"\x08\x05\x3a\x03\x0a\x01\xff"[..], 5, "publish.channel: the string isn't UTF-8"),
        (b"\x3a\x02\x08\x01\x08\x05", 5, "publish.channel: expected bytes, found a number"),
        (b"\x08\x05\x38\x01", 5, "publish: expected bytes, found a number"),
        (b"\x08\x05\x0a\x00", 5, "id: expected a number, found bytes"),
        (b"\x08\x05\x3a\x7f\x0a", 5, "expected 127 bytes, found 1"),
        (b"\x08\x05\x3a\x02\x0a\x7f", 5, "publish: expected 127 bytes, found 0"),
        (b"\x08\x05\x38", 5, "a varint is truncated"),
        (b"\x08\x05\x3b", 5, "field 7 has the unknown wire type 3"),
        (b"\x08\x05\x6a\x03\x0a\x01x", 5, "rpc.data: the methods of this server expect JSON"),
        (b"\x08\x80\x80\x80\x80\x10", 0, "id: 4294967296 has more than 32 bits"),
        (b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01", 0, "a varint has more than 64 bits"),
        (b"\xf8\xff\xff\xff\xff\x01\x01", 0, "a field number is out of range"),
    ] {
        let frame = frame(&[b"\x08\x01", broken, b"\x08\x02"]);
        let ids: Vec<_> =
            read(&frame).into_iter().map(|c| c.map(|c| c.id).map_err(|c| c.id)).collect();
        assert_eq!(ids, [Ok(1), Err(id), Ok(2)], "{reason}");
        assert_eq!(refused(broken).reason, reason);
    }
}

#[test]
fn a_message_that_is_longer_than_its_frame_stops_parsing() {
    for broken in [&b"\x02\x08"[..], b"\xff", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01\x08"] {
        let frame = [&frame(&[b"\x08\x01"]), broken].concat();
        let mut commands = protobuf_commands(&frame);
        assert_eq!(commands.next().expect("one").expect("valid").id, 1);
        assert_eq!(commands.next().expect("a second").expect_err("broken").id, 0);
        assert!(commands.next().is_none());
        assert_eq!(commands.byte_offset(), frame.len());
    }
}

#[test]
fn unknown_fields_are_skipped_and_the_last_value_wins() {
    // Two fixed-size numbers, a string and a varint, with field numbers that the protocol doesn't use.
    let unknown = b"\xf9\x01eight by\xfd\x01four\xfa\x01\x02ab\xf8\x01\x07";
    let twice = b"\x08\x01\x32\x03\x0a\x01a\x32\x03\x0a\x01b\x08\x02";
    let frame = frame(&[&[&unknown[..], twice].concat()]);
    let command = read(&frame).remove(0).expect("valid");
    assert_eq!(command.id, 2);
    match command.method() {
        Method::Unsubscribe(request) => assert_eq!(request.channel, "b"),
        other => panic!("read as {other:?}"),
    }
}

#[test]
fn commands_of_version_1_are_detected() {
    let frame = frame(&[b"\x08\x01\x1a\x00"]);
    assert!(read(&frame).remove(0).expect("valid").params.is_some());
}

fn bytes_field(message: &[u8], wanted: u32) -> &[u8] {
    let found = Fields(message).map(|field| field.expect("valid")).find(|field| field.0 == wanted);
    match found {
        Some((_, WireValue::Bytes(bytes))) => bytes,
        other => panic!("field {wanted} is {other:?}"),
    }
}

#[test]
fn every_message_has_the_correct_length_prefix() {
    // A length prefix grows by one byte at 2^7, 2^14 and 2^21, at each level of the message.
    let around = [7, 14, 21].into_iter().flat_map(|bits| (1 << bits) - 24..(1 << bits) + 2);
    for length in (0..3).chain(around).filter(|length| *length < 1 << 15 || length % 8 == 0) {
        let message = Arc::new(Message { data: vec![b'1'; length].into(), ..Message::default() });
        let publication =
            PublicationFields { message: &message, offset: 1, epoch: None, content: Content::Full };
        let mut frame = Vec::new();
        Format::Protobuf.push(&mut frame, &Push::Publication { channel: "c", publication });
        let push = message_len(&frame);
        assert_eq!(push, frame.len());
        Format::Protobuf.reply(&mut frame, 1, &ClientReply::Publish);
        assert_eq!(message_len(&frame), push, "the first of two");
        let prefix = frame.iter().take_while(|byte| **byte > 0x7f).count() + 1;
        if length > 0 {
            assert_eq!(
                bytes_field(bytes_field(bytes_field(&frame[prefix..push], 4), 4), 4).len(),
                length
            );
        }
    }
}

proptest::proptest! {
    #[test]
    fn every_frame_is_read_to_its_end(frame in proptest::collection::vec(0..20_u8, 0..60)) {
        let mut commands = protobuf_commands(&frame);
        let mut last = 0;
        while let Some(command) = commands.next() {
            let index = commands.byte_offset();
            proptest::prop_assert!(index > last, "{command:?} consumed nothing of {frame:?}");
            last = index;
        }
        proptest::prop_assert_eq!(commands.byte_offset(), frame.len());
    }
}
