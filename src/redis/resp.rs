//! RESP, the wire format of Redis, in its versions 2 and 3: [`RequestReader`] reads what clients send, and [`Resp`]
//! is an answer.
mod inline;
mod reader;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use bytes::{BufMut as _, Bytes, BytesMut};

pub use reader::{Args, ProtocolError, RequestReader, RespLimits, RespRequest};

/// Roughly what the mark, the length and the ends of lines add to a value.
const FRAMING_BYTES: usize = 8;

/// The version of RESP that a connection speaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RespVersion {
    /// Every connection begins with it.
    #[default]
    Two = 2,
    /// `HELLO 3` asks for it.
    Three = 3,
}

/// An answer to a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Resp {
    /// A short word, such as `OK`.
    Status(Cow<'static, str>),
    /// An error. Its first word is its code, such as `ERR`.
    Error(Cow<'static, str>),
    /// A number.
    Integer(i64),
    /// Any bytes.
    Bulk(Bytes),
    /// A text for people.
    Verbatim(String),
    /// Nothing, in place of bytes.
    Nil,
    /// Nothing, in place of an array.
    NilArray,
    /// Answers in an order.
    Array(Vec<Resp>),
    /// Answers without an order.
    Set(Vec<Resp>),
    /// Names and their values, in turns.
    Map(Vec<Resp>),
    /// Something that a subscriber is told.
    Push(Vec<Resp>),
}

impl Resp {
    /// `+OK`.
    pub const OK: Self = Self::status("OK");

    /// A short word.
    pub const fn status(text: &'static str) -> Self {
        Self::Status(Cow::Borrowed(text))
    }

    /// An error whose text is always the same.
    pub const fn static_error(text: &'static str) -> Self {
        Self::Error(Cow::Borrowed(text))
    }

    /// An error; the text begins with its code.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Error(text.into())
    }

    /// A copy of these bytes.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// A number of things.
    pub fn count(count: impl TryInto<i64>) -> Self {
        Self::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    /// Names and their values.
    pub fn map<const N: usize>(fields: [(&str, Resp); N]) -> Self {
        Self::Map(fields.into_iter().flat_map(|(name, value)| [Self::bulk(name), value]).collect())
    }

    /// Roughly the bytes that it has on the wire.
    pub fn encoded_size(&self) -> usize {
        FRAMING_BYTES
            + match self {
                Self::Status(text) | Self::Error(text) => text.len(),
                Self::Bulk(bytes) => bytes.len(),
                Self::Verbatim(text) => text.len(),
                Self::Array(items) | Self::Set(items) | Self::Map(items) | Self::Push(items) => {
                    items.iter().map(Self::encoded_size).sum()
                }
                Self::Integer(_) | Self::Nil | Self::NilArray => 0,
            }
    }

    /// Appends it as it goes over the wire.
    pub fn write(&self, version: RespVersion, out: &mut BytesMut) {
        let is_resp3 = version == RespVersion::Three;
        let mut write_aggregate = |type_byte: u8, count: usize, items: &[Resp]| {
            write_header(if is_resp3 { type_byte } else { b'*' }, count, out);
            items.iter().for_each(|item| item.write(version, out));
        };
        match self {
            Self::Array(items) => write_aggregate(b'*', items.len(), items),
            Self::Set(items) => write_aggregate(b'~', items.len(), items),
            Self::Push(items) => write_aggregate(b'>', items.len(), items),
            Self::Map(items) => {
                write_aggregate(b'%', items.len() / if is_resp3 { 2 } else { 1 }, items)
            }
            Self::Status(text) => write_line(b'+', text, out),
            Self::Error(text) => write_line(b'-', text, out),
            Self::Integer(number) => {
                out.extend_from_slice(if *number < 0 { b":-" } else { b":" });
                write_digits(number.unsigned_abs(), out);
            }
            Self::Bulk(bytes) => write_bulk(bytes, out),
            Self::Verbatim(text) if is_resp3 => {
                write_header(b'=', "txt:".len() + text.len(), out);
                for part in [b"txt:", text.as_bytes(), b"\r\n"] {
                    out.extend_from_slice(part);
                }
            }
            Self::Verbatim(text) => write_bulk(text.as_bytes(), out),
            Self::Nil | Self::NilArray if is_resp3 => out.extend_from_slice(b"_\r\n"),
            Self::Nil => out.extend_from_slice(b"$-1\r\n"),
            Self::NilArray => out.extend_from_slice(b"*-1\r\n"),
        }
    }
}

/// Appends a push that consists of bytes alone, such as a message.
pub fn write_push(parts: &[&[u8]], version: RespVersion, out: &mut BytesMut) {
    write_header(if version == RespVersion::Three { b'>' } else { b'*' }, parts.len(), out);
    parts.iter().for_each(|part| write_bulk(part, out));
}

fn write_bulk(bytes: &[u8], out: &mut BytesMut) {
    out.reserve(bytes.len() + 16);
    write_header(b'$', bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// An error may repeat words of the client, which must not end its line.
fn write_line(type_byte: u8, text: &str, out: &mut BytesMut) {
    out.put_u8(type_byte);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

fn write_header(type_byte: u8, count: usize, out: &mut BytesMut) {
    out.put_u8(type_byte);
    write_digits(count as u64, out);
}

fn write_digits(mut number: u64, out: &mut BytesMut) {
    let mut line = *b"00000000000000000000\r\n";
    let mut start = line.len() - 2;
    loop {
        start -= 1;
        line[start] += (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return out.extend_from_slice(&line[start..]);
        }
    }
}

/// Reads a number as Redis does: no `+`, no space and no 0 before it.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'0'] => return Some(0),
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if matches!(digits, [] | [b'0', ..]) {
        return None;
    }
    let negated = digits.iter().try_fold(0_i64, |sum, byte| {
        let digit = byte.is_ascii_digit().then(|| i64::from(byte - b'0'))?;
        sum.checked_mul(10)?.checked_sub(digit)
    })?;
    if negative { Some(negated) } else { negated.checked_neg() }
}
