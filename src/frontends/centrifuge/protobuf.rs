//! A hand-written Protobuf encoder. The protocol needs only two wire types: varints and length-delimited bytes.
//! Strings, payloads and messages are length-delimited.
use std::fmt::Display;
use std::io::Write as _;

use orbweb_protocol::payload;

use super::writer::{Field, Writer, field};

mod commands;
mod wire;

pub(super) use commands::ProtobufCommands;
pub use commands::{EmulationRequest, byte_fields, first_message, message_len};
use wire::{LENGTH_DELIMITED, VARINT};

/// Appends a length-prefixed message to a frame.
pub(super) fn append(frame: &mut Vec<u8>, write: impl FnOnce(&mut Encoder<'_>)) {
    length_prefixed(frame, |frame| write(&mut Encoder(frame)));
}

/// Appends the prefix of a reply. `result` is the field number of its result, and `first_fields` are the first fields
/// of that result. `suffix_len` is the length of the remaining fields, which the caller appends.
pub(super) fn write_reply_prefix(
    frame: &mut Vec<u8>,
    id: u32,
    result: u32,
    first_fields: &[u8],
    suffix_len: usize,
) {
    let mut reply = Vec::with_capacity(32 + first_fields.len());
    Encoder(&mut reply).number(field("id", 1), u64::from(id));
    write_tag(&mut reply, result, LENGTH_DELIMITED);
    write_varint(&mut reply, (first_fields.len() + suffix_len) as u64);
    reply.extend_from_slice(first_fields);
    write_varint(frame, (reply.len() + suffix_len) as u64);
    frame.extend_from_slice(&reply);
}

/// A message being written.
pub(super) struct Encoder<'a>(pub(super) &'a mut Vec<u8>);

impl Encoder<'_> {
    fn length_delimited(&mut self, Field { number, .. }: Field, write: impl FnOnce(&mut Vec<u8>)) {
        write_tag(self.0, number, LENGTH_DELIMITED);
        length_prefixed(self.0, write);
    }
}

impl Writer for Encoder<'_> {
    fn string(&mut self, field: Field, value: &str) {
        if !value.is_empty() {
            self.length_delimited(field, |out| out.extend_from_slice(value.as_bytes()));
        }
    }

    fn display(&mut self, field: Field, value: impl Display) {
        self.length_delimited(field, |out| {
            // Writing to a Vec can't fail.
            let written = write!(out, "{value}");
            debug_assert!(written.is_ok(), "writing to a Vec failed");
        });
    }

    fn number(&mut self, field: Field, value: u64) {
        if value != 0 {
            write_tag(self.0, field.number, VARINT);
            write_varint(self.0, value);
        }
    }

    fn required_number(&mut self, field: Field, value: u64) {
        self.number(field, value);
    }

    fn flag(&mut self, field: Field, value: bool) {
        self.number(field, u64::from(value));
    }

    fn payload(&mut self, field: Field, value: &[u8]) {
        if !value.is_empty() {
            self.length_delimited(field, |out| payload::write_original(out, value));
        }
    }

    fn delta_payload(&mut self, field: Field, value: &[u8]) {
        self.payload(field, value);
    }

    fn message(&mut self, field: Field, write: impl FnOnce(&mut Self)) {
        write_tag(self.0, field.number, LENGTH_DELIMITED);
        let start = self.0.len();
        write(self);
        insert_length(self.0, start);
    }

    fn messages<T>(&mut self, field: Field, items: &[T], write: impl Fn(&mut Self, &T)) {
        for item in items {
            self.message(field, |message| write(message, item));
        }
    }

    fn message_map<'n, T>(
        &mut self,
        map_field: Field,
        entries: impl ExactSizeIterator<Item = (&'n str, T)>,
        write: impl Fn(&mut Self, T),
    ) {
        for (name, entry) in entries {
            self.message(map_field, |pair| {
                pair.string(field("key", 1), name);
                pair.message(field("value", 2), |message| write(message, entry));
            });
        }
    }

    fn string_map<'n>(
        &mut self,
        map_field: Field,
        entries: impl ExactSizeIterator<Item = (&'n String, &'n String)>,
    ) {
        for (name, value) in entries {
            self.message(map_field, |pair| {
                pair.string(field("key", 1), name);
                pair.string(field("value", 2), value);
            });
        }
    }
}

fn write_tag(out: &mut Vec<u8>, field: u32, wire_type: u8) {
    write_varint(out, u64::from(field) << 3 | u64::from(wire_type));
}

/// Writes a varint: groups of seven bits, the lowest first. All groups but the last have the highest bit set.
fn write_varint(out: &mut Vec<u8>, mut value: u64) {
    while value > 0x7f {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn length_prefixed(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    write(out);
    insert_length(out, start);
}

/// Inserts a length prefix for everything after `start`. The prefix is a varint, so its size isn't known beforehand.
fn insert_length(out: &mut Vec<u8>, start: usize) {
    let end = out.len();
    write_varint(out, (end - start) as u64);
    let prefix_len = out.len() - end;
    out[start..].rotate_right(prefix_len);
}

#[cfg(test)]
mod tests;
