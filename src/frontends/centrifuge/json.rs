//! Writes JSON field by field. Payloads are copied verbatim, so nothing is parsed again.
use std::fmt::Display;
use std::io::Write as _;

use super::writer::{Field, Writer};

/// Appends a message to a frame.
pub(super) fn append(frame: &mut Vec<u8>, write: impl FnOnce(&mut Object<'_>)) {
    if !frame.is_empty() {
        frame.push(b'\n');
    }
    object(frame, write);
}

/// Writes one object.
pub(super) fn object(out: &mut Vec<u8>, write: impl FnOnce(&mut Object<'_>)) {
    let mut object = Object::open(out);
    write(&mut object);
    object.out.push(b'}');
}

/// An object being written.
pub(super) struct Object<'a> {
    out: &'a mut Vec<u8>,
    empty: bool,
}

impl<'a> Object<'a> {
    /// Opens an object that the caller closes.
    pub(super) fn open(out: &'a mut Vec<u8>) -> Self {
        out.push(b'{');
        Self { out, empty: true }
    }

    /// Continues an object that already has fields.
    pub(super) fn resume(out: &'a mut Vec<u8>) -> Self {
        Self { out, empty: false }
    }

    /// Starts a field whose value the caller writes.
    // Inlined with a constant name, this only copies a few bytes; each publication has ten fields.
    #[inline(always)]
    pub(super) fn field(&mut self, name: &str) -> &mut Vec<u8> {
        self.write_separator();
        self.out.push(b'"');
        self.out.extend_from_slice(name.as_bytes());
        self.out.extend_from_slice(b"\":");
        self.out
    }

    /// Starts a field whose name is untrusted and may need escaping.
    fn escaped_field(&mut self, name: &str) -> &mut Vec<u8> {
        self.write_separator();
        write_string(self.out, name);
        self.out.push(b':');
        self.out
    }

    #[inline(always)]
    fn write_separator(&mut self) {
        if !self.empty {
            self.out.push(b',');
        }
        self.empty = false;
    }

    /// Writes an array of objects, even an empty one.
    pub(super) fn list<T>(&mut self, name: &str, items: &[T], write: impl Fn(&mut Self, &T)) {
        self.field(name).push(b'[');
        for (n, item) in items.iter().enumerate() {
            if n > 0 {
                self.out.push(b',');
            }
            self.nest(|object| write(object, item));
        }
        self.out.push(b']');
    }

    /// Writes an object as the value of a field.
    pub(super) fn nest(&mut self, write: impl FnOnce(&mut Self)) {
        self.out.push(b'{');
        self.empty = true;
        write(self);
        self.out.push(b'}');
        self.empty = false;
    }
}

impl Writer for Object<'_> {
    fn string(&mut self, Field { name, .. }: Field, value: &str) {
        if !value.is_empty() {
            write_string(self.field(name), value);
        }
    }

    fn display(&mut self, Field { name, .. }: Field, value: impl Display) {
        // Writing to a Vec can't fail.
        let written = write!(self.field(name), "\"{value}\"");
        debug_assert!(written.is_ok(), "writing to a Vec failed");
    }

    fn number(&mut self, field: Field, value: u64) {
        if value != 0 {
            self.required_number(field, value);
        }
    }

    fn required_number(&mut self, Field { name, .. }: Field, value: u64) {
        // Half the work of `write!`, and each publication has two numbers.
        let written = serde_json::to_writer(self.field(name), &value);
        debug_assert!(written.is_ok(), "writing to a Vec failed");
    }

    fn flag(&mut self, Field { name, .. }: Field, value: bool) {
        if value {
            self.field(name).extend_from_slice(b"true");
        }
    }

    fn payload(&mut self, Field { name, .. }: Field, value: &[u8]) {
        if !value.is_empty() {
            orbweb_protocol::payload::write_on_one_line(self.field(name), value);
        }
    }

    fn delta_payload(&mut self, Field { name, .. }: Field, value: &[u8]) {
        write_string(self.field(name), &String::from_utf8_lossy(value));
    }

    fn message(&mut self, Field { name, .. }: Field, write: impl FnOnce(&mut Self)) {
        self.field(name);
        self.nest(write);
    }

    fn messages<T>(
        &mut self,
        Field { name, .. }: Field,
        items: &[T],
        write: impl Fn(&mut Self, &T),
    ) {
        if !items.is_empty() {
            self.list(name, items, write);
        }
    }

    fn message_map<'n, T>(
        &mut self,
        field: Field,
        entries: impl ExactSizeIterator<Item = (&'n str, T)>,
        write: impl Fn(&mut Self, T),
    ) {
        if entries.len() == 0 {
            return;
        }
        self.message(field, |object| {
            for (name, entry) in entries {
                object.escaped_field(name);
                object.nest(|object| write(object, entry));
            }
        });
    }

    fn string_map<'n>(
        &mut self,
        field: Field,
        entries: impl ExactSizeIterator<Item = (&'n String, &'n String)>,
    ) {
        if entries.len() == 0 {
            return;
        }
        self.message(field, |object| {
            for (name, value) in entries {
                write_string(object.escaped_field(name), value);
            }
        });
    }
}

fn write_string(out: &mut Vec<u8>, value: &str) {
    let written = serde_json::to_writer(out, value);
    debug_assert!(written.is_ok(), "writing to a Vec failed");
}
