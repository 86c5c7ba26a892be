//! Encodes values.
use bytes::Bytes;

use crate::tokenizer::ReferenceKind;

/// Encodes a value in PHP's `serialize` format.
#[derive(Debug, Default)]
pub struct PhpWriter(Vec<u8>);

impl PhpWriter {
    /// Creates a writer with space for this many bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Self(Vec::with_capacity(bytes))
    }

    /// Appends bytes that are already serialized.
    pub fn raw(&mut self, value: &[u8]) {
        self.0.extend_from_slice(value);
    }

    /// Writes `null`.
    pub fn null(&mut self) {
        self.raw(crate::NULL);
    }

    /// Writes an integer.
    pub fn integer(&mut self, number: u64) {
        self.tagged(b'i', number, b";");
    }

    /// Writes an integer from its decimal digits, which may have a sign.
    pub fn decimal(&mut self, digits: &[u8]) {
        self.raw(b"i:");
        self.raw(digits);
        self.raw(b";");
    }

    /// Writes a string, which may contain any bytes.
    pub fn string(&mut self, text: &[u8]) {
        self.quoted(b's', text);
        self.raw(b";");
    }

    /// Writes an array key. PHP converts strings that are integers in canonical form into integers.
    pub fn key(&mut self, key: &[u8]) {
        match std::str::from_utf8(key) {
            Ok(text) if is_canonical_integer(text) => self.decimal(key),
            _ => self.string(key),
        }
    }

    /// Writes an array. `write` writes each entry, key first.
    pub fn array<T>(
        &mut self,
        entries: impl ExactSizeIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T),
    ) {
        self.begin(None, entries.len());
        for entry in entries {
            write(self, entry);
        }
        self.end();
    }

    /// Writes an array whose entries are already serialized.
    pub fn raw_array<'a>(&mut self, count: u64, serialized: impl Iterator<Item = &'a Bytes>) {
        self.tagged(b'a', count, b":{");
        for entries in serialized {
            self.0.extend_from_slice(entries);
        }
        self.end();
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

    /// Starts an array, or an object if there is a class. The entries and [`Self::end`] must follow.
    pub fn begin(&mut self, class: Option<&[u8]>, entries: usize) {
        match class {
            Some(class) => self.quoted(b'O', class),
            None => self.raw(b"a"),
        }
        self.number(entries as u64, b":{");
    }

    /// Ends an array or an object.
    pub fn end(&mut self) {
        self.raw(b"}");
    }

    /// Returns the serialized bytes.
    pub fn finish(self) -> Vec<u8> {
        self.0
    }

    pub(crate) fn custom(&mut self, class: &[u8], payload: &[u8]) {
        self.quoted(b'C', class);
        self.number(payload.len() as u64, b":{");
        self.raw(payload);
        self.end();
    }

    pub(crate) fn back_reference(&mut self, kind: ReferenceKind, target: usize) {
        let tag = if kind == ReferenceKind::Object { b'r' } else { b'R' };
        self.tagged(tag, target as u64, b";");
    }

    /// Writes `TAG:LENGTH:"TEXT"`.
    fn quoted(&mut self, tag: u8, text: &[u8]) {
        self.tagged(tag, text.len() as u64, b":\"");
        self.raw(text);
        self.raw(b"\"");
    }

    /// Writes `TAG:NUMBER` and the suffix.
    fn tagged(&mut self, tag: u8, number: u64, suffix: &[u8]) {
        self.0.push(tag);
        self.number(number, suffix);
    }

    /// Writes `:NUMBER` and the suffix.
    fn number(&mut self, number: u64, suffix: &[u8]) {
        self.raw(b":");
        self.digits(number);
        self.raw(suffix);
    }

    /// Each event has several lengths, and this is faster than `write!`.
    fn digits(&mut self, number: u64) {
        if number >= 10 {
            self.digits(number / 10);
        }
        self.0.push(b'0' + (number % 10) as u8);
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
