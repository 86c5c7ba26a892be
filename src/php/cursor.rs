//! Steps through the text of a serialized value. Each method returns `None` if the text doesn't go on as it should.
use std::str;

/// A place in a serialized text.
#[derive(Clone, Debug)]
pub(crate) struct PhpCursor<'a> {
    text: &'a [u8],
    at: usize,
}

impl<'a> PhpCursor<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Self {
        Self { text, at: 0 }
    }

    /// How many bytes have been read.
    pub(crate) fn at(&self) -> usize {
        self.at
    }

    /// The bytes that have been read since an earlier place.
    pub(crate) fn since(&self, from: usize) -> &'a [u8] {
        &self.text[from..self.at]
    }

    /// The next byte, which tells the kind of a value.
    pub(crate) fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    /// A value that can't contain others: null, a truth value, a number, a text, or a case of an enum.
    pub(crate) fn plain(&mut self) -> Option<&'a [u8]> {
        let from = self.at;
        match self.text.get(from..from + 2)? {
            b"s:" | b"E:" => {
                self.at += 2;
                self.quoted()?;
                self.skip(b";")?;
            }
            b"N;" => self.at += 2,
            b"b:" | b"i:" | b"d:" => {
                let end = self.text[from..].iter().position(|byte| *byte == b';')?;
                self.at += end + 1;
            }
            _ => return None,
        }
        Some(self.since(from))
    }

    /// The key of an entry: a whole number or a text.
    pub(crate) fn key(&mut self) -> Option<&'a [u8]> {
        if matches!(self.peek()?, b'i' | b's') { self.plain() } else { None }
    }

    /// `O:LENGTH:"CLASS":` or the same with `C`. Returns it without the last colon.
    pub(crate) fn class(&mut self) -> Option<&'a [u8]> {
        let from = self.at;
        self.take(1)?;
        self.skip(b":")?;
        self.quoted()?;
        let class = self.since(from);
        self.skip(b":").map(|()| class)
    }

    /// `COUNT:{`, which begins the entries of an array or an object.
    pub(crate) fn opening(&mut self) -> Option<usize> {
        let count = self.count(b':')?;
        self.skip(b"{").map(|()| count)
    }

    /// `LENGTH:{BYTES}`, which a class has written in its own way.
    pub(crate) fn braced(&mut self) -> Option<&'a [u8]> {
        let length = self.opening()?;
        let bytes = self.take(length)?;
        self.skip(b"}").map(|()| bytes)
    }

    /// `r:N;` or `R:N;`
    pub(crate) fn link(&mut self) -> Option<usize> {
        self.take(1)?;
        self.skip(b":")?;
        self.count(b';')
    }

    /// `LENGTH:"TEXT"`
    pub(crate) fn quoted(&mut self) -> Option<&'a [u8]> {
        let length = self.count(b':')?;
        self.skip(b"\"")?;
        let text = self.take(length)?;
        self.skip(b"\"").map(|()| text)
    }

    pub(crate) fn skip(&mut self, expected: &[u8]) -> Option<()> {
        self.text[self.at..].starts_with(expected).then(|| self.at += expected.len())
    }

    /// A number and the byte behind it.
    fn count(&mut self, end: u8) -> Option<usize> {
        let length = self.text[self.at..].iter().take(20).position(|byte| *byte == end)?;
        let number = str::from_utf8(&self.text[self.at..self.at + length]).ok()?.parse().ok()?;
        self.at += length + 1;
        Some(number)
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let from = self.at;
        self.at = from.checked_add(length).filter(|end| *end <= self.text.len())?;
        Some(self.since(from))
    }
}
