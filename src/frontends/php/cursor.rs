//! A cursor over a value in PHP's `serialize` format. Each method returns `None` if the input is malformed.
use std::str;

/// A position in a serialized value.
#[derive(Clone, Debug)]
pub struct PhpCursor<'a> {
    input: &'a [u8],
    position: usize,
}

impl<'a> PhpCursor<'a> {
    /// Creates a cursor at the start of the input.
    pub fn new(input: &'a [u8]) -> Self {
        Self { input, position: 0 }
    }

    /// How many bytes have been read.
    pub fn position(&self) -> usize {
        self.position
    }

    /// The bytes that have been read since the position `start`.
    pub fn since(&self, start: usize) -> &'a [u8] {
        &self.input[start..self.position]
    }

    /// The next byte, which is the type tag at the start of a value.
    pub fn peek(&self) -> Option<u8> {
        self.input.get(self.position).copied()
    }

    /// Reads a value that can't contain others: null, a boolean, a number, a string, or an enum case.
    pub fn scalar(&mut self) -> Option<&'a [u8]> {
        let start = self.position;
        match self.input.get(start..start + 2)? {
            b"s:" | b"E:" => {
                self.position += 2;
                self.quoted()?;
                self.skip(b";")?;
            }
            b"N;" => self.position += 2,
            b"b:" | b"i:" | b"d:" => {
                let end = self.input[start..].iter().position(|byte| *byte == b';')?;
                self.position += end + 1;
            }
            _ => return None,
        }
        Some(self.since(start))
    }

    /// Reads the key of an entry: an integer or a string.
    pub fn key(&mut self) -> Option<&'a [u8]> {
        if matches!(self.peek()?, b'i' | b's') { self.scalar() } else { None }
    }

    /// Reads `O:LENGTH:"CLASS":` or the same with `C`. Returns it without the last colon.
    pub fn class(&mut self) -> Option<&'a [u8]> {
        let start = self.position;
        self.take(1)?;
        self.skip(b":")?;
        self.quoted()?;
        let class = self.since(start);
        self.skip(b":").map(|()| class)
    }

    /// Reads `COUNT:{`, which starts the entries of an array or an object.
    pub fn entry_count(&mut self) -> Option<usize> {
        let count = self.number_until(b':')?;
        self.skip(b"{").map(|()| count)
    }

    /// Reads `LENGTH:{BYTES}`, the payload of a class with custom serialization.
    pub fn braced(&mut self) -> Option<&'a [u8]> {
        let length = self.entry_count()?;
        let bytes = self.take(length)?;
        self.skip(b"}").map(|()| bytes)
    }

    /// Reads `r:N;` or `R:N;`.
    pub fn back_reference(&mut self) -> Option<usize> {
        self.take(1)?;
        self.skip(b":")?;
        self.number_until(b';')
    }

    /// Reads `LENGTH:"STRING"`.
    pub fn quoted(&mut self) -> Option<&'a [u8]> {
        let length = self.number_until(b':')?;
        self.skip(b"\"")?;
        let string = self.take(length)?;
        self.skip(b"\"").map(|()| string)
    }

    /// Consumes `expected`; `None` if the input continues differently.
    pub fn skip(&mut self, expected: &[u8]) -> Option<()> {
        self.input[self.position..].starts_with(expected).then(|| self.position += expected.len())
    }

    /// Reads a number and the byte that terminates it.
    fn number_until(&mut self, terminator: u8) -> Option<usize> {
        let length =
            self.input[self.position..].iter().take(20).position(|byte| *byte == terminator)?;
        let number = str::from_utf8(&self.input[self.position..self.position + length])
            .ok()?
            .parse()
            .ok()?;
        self.position += length + 1;
        Some(number)
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let start = self.position;
        self.position = start.checked_add(length).filter(|end| *end <= self.input.len())?;
        Some(self.since(start))
    }
}
