//! PHP's `serialize` format: [`PhpWriter`] encodes values, and [`PhpCursor`] reads those that applications send.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod cursor;

use std::io::Write as _;

use bytes::Bytes;

pub use cursor::PhpCursor;

/// Encodes a value in PHP's `serialize` format.
#[derive(Debug, Default)]
pub struct PhpWriter(Vec<u8>);

impl PhpWriter {
    /// Appends bytes that are already serialized.
    pub fn raw(&mut self, value: &[u8]) {
        self.0.extend_from_slice(value);
    }

    /// Writes `null`.
    pub fn null(&mut self) {
        self.0.extend_from_slice(b"N;");
    }

    /// Writes an integer.
    pub fn integer(&mut self, number: u64) {
        self.put(format_args!("i:{number};"));
    }

    /// Writes a string, which may contain any bytes.
    pub fn string(&mut self, text: &[u8]) {
        self.put(format_args!("s:{}:\"", text.len()));
        self.0.extend_from_slice(text);
        self.0.extend_from_slice(b"\";");
    }

    /// Writes an array key. PHP converts strings that are integers in canonical form into integers.
    pub fn key(&mut self, key: &[u8]) {
        match std::str::from_utf8(key) {
            Ok(text) if is_canonical_integer(text) => self.put(format_args!("i:{text};")),
            _ => self.string(key),
        }
    }

    /// Writes an array. `write` writes each entry, key first.
    pub fn array<T>(
        &mut self,
        entries: impl ExactSizeIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        self.put(format_args!("a:{}:{{", entries.len()));
        entries.for_each(|entry| write(self, entry));
        self.0.push(b'}');
    }

    /// Writes an array whose entries are already serialized.
    pub fn raw_array<'a>(&mut self, count: u64, serialized: impl Iterator<Item = &'a Bytes>) {
        self.put(format_args!("a:{count}:{{"));
        serialized.for_each(|entries| self.0.extend_from_slice(entries));
        self.0.push(b'}');
    }

    /// Writes an array with the keys 0, 1, 2, …
    pub fn list<T>(
        &mut self,
        entries: impl ExactSizeIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        let mut index = 0;
        self.array(entries, |writer, entry| {
            writer.integer(index);
            index += 1;
            write(writer, entry);
        });
    }

    /// Returns the serialized bytes.
    pub fn finish(self) -> Vec<u8> {
        self.0
    }

    fn put(&mut self, text: std::fmt::Arguments<'_>) {
        self.0.write_fmt(text).expect("writing to memory never fails");
    }
}

fn is_canonical_integer(text: &str) -> bool {
    text.parse::<i64>().is_ok_and(|number| number.to_string() == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numeric_keys_become_integers_as_in_php() {
        for (key, serialized) in [
            ("12", "i:12;"),
            ("-3", "i:-3;"),
            ("0", "i:0;"),
            ("012", "s:3:\"012\";"),
            ("+1", "s:2:\"+1\";"),
            ("-0", "s:2:\"-0\";"),
            ("9223372036854775808", "s:19:\"9223372036854775808\";"),
            ("ä", "s:2:\"ä\";"),
        ] {
            let mut writer = PhpWriter::default();
            writer.key(key.as_bytes());
            assert_eq!(String::from_utf8(writer.finish()).as_deref(), Ok(serialized));
        }
    }

    #[test]
    fn arrays_start_with_their_entry_count() {
        let mut writer = PhpWriter::default();
        writer.list([None, Some("a")].into_iter(), |writer, entry| match entry {
            Some(text) => writer.string(text.as_bytes()),
            None => writer.null(),
        });
        assert_eq!(writer.finish(), b"a:2:{i:0;N;i:1;s:1:\"a\";}");
    }
}
