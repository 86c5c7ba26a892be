//! Steps through the text of a serialized value. Each method returns `None` if the text doesn't go on as it should.
use std::str;

/// A place in a serialized text.
#[derive(Clone, Debug)]
pub(crate) struct PhpCursor<'a> {
    input: &'a [u8],
    position: usize,
}

impl<'a> PhpCursor<'a> {
    pub(crate) fn new(input: &'a [u8]) -> Self {
        Self { input, position: 0 }
    }

    /// How many bytes have been read.
    pub(crate) fn position(&self) -> usize {
        self.position
    }

    /// The bytes that have been read since an earlier place.
    pub(crate) fn since(&self, start: usize) -> &'a [u8] {
        &self.input[start..self.position]
    }

    /// The next byte, which tells the kind of a value.
    pub(crate) fn peek(&self) -> Option<u8> {
        self.input.get(self.position).copied()
    }

    /// A value that can't contain others: null, a truth value, a number, a text, or a case of an enum.
    pub(crate) fn scalar(&mut self) -> Option<&'a [u8]> {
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

    /// The key of an entry: a whole number or a text.
    pub(crate) fn key(&mut self) -> Option<&'a [u8]> {
        if matches!(self.peek()?, b'i' | b's') { self.scalar() } else { None }
    }

    /// `O:LENGTH:"CLASS":` or the same with `C`. Returns it without the last colon.
    pub(crate) fn class(&mut self) -> Option<&'a [u8]> {
        let start = self.position;
        self.take(1)?;
        self.skip(b":")?;
        self.quoted()?;
        let class = self.since(start);
        self.skip(b":").map(|()| class)
    }

    /// `COUNT:{`, which begins the entries of an array or an object.
    pub(crate) fn entry_count(&mut self) -> Option<usize> {
        let count = self.number_until(b':')?;
        self.skip(b"{").map(|()| count)
    }

    /// `LENGTH:{BYTES}`, which a class has written in its own way.
    pub(crate) fn braced(&mut self) -> Option<&'a [u8]> {
        let length = self.entry_count()?;
        let bytes = self.take(length)?;
        self.skip(b"}").map(|()| bytes)
    }

    /// `r:N;` or `R:N;`
    pub(crate) fn back_reference(&mut self) -> Option<usize> {
        self.take(1)?;
        self.skip(b":")?;
        self.number_until(b';')
    }

    /// `LENGTH:"TEXT"`
    pub(crate) fn quoted(&mut self) -> Option<&'a [u8]> {
        let length = self.number_until(b':')?;
        self.skip(b"\"")?;
        let string = self.take(length)?;
        self.skip(b"\"").map(|()| string)
    }

    pub(crate) fn skip(&mut self, expected: &[u8]) -> Option<()> {
        self.input[self.position..].starts_with(expected).then(|| self.position += expected.len())
    }

    /// A number and the byte behind it.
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
