//! RESP2 and RESP3, the wire format of Redis. [`RequestReader`] parses client requests, and [`Resp`] encodes replies.
mod double;
mod inline;
mod parts;
mod reader;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use bytes::{BufMut as _, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub(crate) use double::format_double;
pub use reader::{Args, RequestReader, RespLimits, RespRequest};

/// Approximate encoding overhead of a value: its type byte, length and CRLFs.
const FRAMING_BYTES: usize = 8;

/// The RESP version of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RespVersion {
    /// RESP2, the default for a new connection.
    #[default]
    Two = 2,
    /// RESP3, selected by `HELLO 3`.
    Three = 3,
}

/// The input isn't valid RESP. The parser can't find the start of the next request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ProtocolError {
    /// The argument count is not an integer, or is too large.
    #[error("invalid multibulk length")]
    MultibulkLength,
    /// The length of a bulk string is not an integer, or is out of range.
    #[error("invalid bulk length")]
    BulkLength,
    /// An argument starts with a byte other than `$`.
    #[error("expected '$', got '{}'", char::from(*.0))]
    UnexpectedType(u8),
    /// A bulk string is longer than its declared length.
    #[error("expected CRLF after a bulk string")]
    MissingCrlf,
    /// An inline command exceeds the length limit.
    #[error("too big inline request")]
    InlineTooLong,
    /// A quote in an inline command isn't closed, or isn't followed by a space.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
}

/// A reply to a command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Resp {
    /// A simple string, such as `OK`.
    Status(Cow<'static, str>),
    /// An error. It starts with an error code, such as `ERR`.
    Error(Cow<'static, str>),
    /// Sent as `:N` in RESP2 and RESP3.
    Integer(i64),
    /// A bulk string of arbitrary bytes.
    Bulk(Bytes),
    /// Human-readable text: a verbatim string in RESP3, a bulk string in RESP2.
    Verbatim(String),
    /// A null bulk string.
    Nil,
    /// A null array.
    NilArray,
    /// An ordered list of replies.
    Array(Vec<Resp>),
    /// An unordered set of replies.
    Set(Vec<Resp>),
    /// A map, as alternating keys and values.
    Map(Vec<Resp>),
    /// An out-of-band push to a subscriber.
    Push(Vec<Resp>),
    /// A floating-point number as text. In RESP2 it is a bulk string.
    Double(String),
    /// Alternating names and values. In RESP3 each pair is an array.
    Pairs(Vec<Resp>),
    /// A large reply that is already encoded for its connection, in parts.
    Encoded(Vec<Bytes>),
    /// Like `Map`, but in RESP2 each pair is an array.
    NestedMap(Vec<Resp>),
}

impl From<Option<Bytes>> for Resp {
    fn from(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Nil, Self::Bulk)
    }
}

impl Resp {
    /// The reply of a command that has no result.
    pub const OK: Self = Self::status("OK");

    /// Creates a simple string.
    pub const fn status(text: &'static str) -> Self {
        Self::Status(Cow::Borrowed(text))
    }

    /// Creates an error with a constant text.
    pub const fn static_error(text: &'static str) -> Self {
        Self::Error(Cow::Borrowed(text))
    }

    /// Creates an error. The text starts with the error code.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Error(text.into())
    }

    /// Creates a bulk string by copying the bytes.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(Bytes::copy_from_slice(bytes.as_ref()))
    }

    /// Creates an integer from a count, saturating at `i64::MAX`.
    pub fn count(count: impl TryInto<i64>) -> Self {
        Self::Integer(count.try_into().unwrap_or(i64::MAX))
    }

    /// Creates a map with string keys.
    pub fn map<const N: usize>(fields: [(&str, Resp); N]) -> Self {
        Self::Map(fields.into_iter().flat_map(|(name, value)| [Self::bulk(name), value]).collect())
    }

    /// The approximate size on the wire, in bytes.
    pub fn encoded_size(&self) -> usize {
        FRAMING_BYTES
            + match self {
                Self::Status(text) | Self::Error(text) => text.len(),
                Self::Bulk(bytes) => bytes.len(),
                Self::Verbatim(text) | Self::Double(text) => text.len(),
                Self::Encoded(parts) => parts.iter().map(Bytes::len).sum(),
                Self::Array(items)
                | Self::Set(items)
                | Self::Map(items)
                | Self::Push(items)
                | Self::NestedMap(items)
                | Self::Pairs(items) => items.iter().map(Self::encoded_size).sum(),
                Self::Integer(_) | Self::Nil | Self::NilArray => 0,
            }
    }

    /// The type byte, the announced length and the items, if the reply is an aggregate.
    fn aggregate(&self, version: RespVersion) -> Option<(u8, usize, &[Self])> {
        let (type_byte, items_per_entry, items) = match self {
            Self::Array(items) => (b'*', 1, items),
            Self::Set(items) => (b'~', 1, items),
            Self::Push(items) => (b'>', 1, items),
            Self::NestedMap(items) if version == RespVersion::Two => {
                return Some((b'*', items.len() / 2, items));
            }
            Self::NestedMap(items) | Self::Map(items) => (b'%', 2, items),
            Self::Pairs(items) => (b'*', 2, items),
            _ => return None,
        };
        Some(match version {
            RespVersion::Two => (b'*', items.len(), items),
            RespVersion::Three => (type_byte, items.len() / items_per_entry, items),
        })
    }

    /// Whether each two items of the aggregate are encoded as an array.
    fn nests_pairs(&self, version: RespVersion) -> bool {
        matches!(
            (self, version),
            (Self::Pairs(_), RespVersion::Three) | (Self::NestedMap(_), RespVersion::Two)
        )
    }

    /// Encodes an aggregate without its header, and returns the type byte and the length for that.
    pub(crate) fn write_items(
        &self,
        version: RespVersion,
        out: &mut BytesMut,
    ) -> Option<(u8, usize)> {
        let (type_byte, len, items) = self.aggregate(version)?;
        let nests_pairs = self.nests_pairs(version);
        for (index, item) in items.iter().enumerate() {
            if nests_pairs && index.is_multiple_of(2) {
                write_header(b'*', 2, out);
            }
            item.write(version, out);
        }
        Some((type_byte, len))
    }

    /// Encodes the reply and appends it to `out`.
    pub fn write(&self, version: RespVersion, out: &mut BytesMut) {
        let is_resp3 = version == RespVersion::Three;
        if let Some((type_byte, len, _)) = self.aggregate(version) {
            write_header(type_byte, len, out);
        }
        match self {
            Self::Array(_)
            | Self::Set(_)
            | Self::Push(_)
            | Self::Map(_)
            | Self::NestedMap(_)
            | Self::Pairs(_) => {
                self.write_items(version, out);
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
            Self::Double(text) if is_resp3 => write_line(b',', text, out),
            Self::Verbatim(text) | Self::Double(text) => write_bulk(text.as_bytes(), out),
            Self::Encoded(parts) => {
                for part in parts {
                    out.extend_from_slice(part);
                }
            }
            Self::Nil | Self::NilArray if is_resp3 => out.extend_from_slice(b"_\r\n"),
            Self::Nil => out.extend_from_slice(b"$-1\r\n"),
            Self::NilArray => out.extend_from_slice(b"*-1\r\n"),
        }
    }
}

/// Appends a push that consists only of bulk strings, such as a Pub/Sub message.
pub fn write_push(parts: &[&[u8]], version: RespVersion, out: &mut BytesMut) {
    write_header(if version == RespVersion::Three { b'>' } else { b'*' }, parts.len(), out);
    for part in parts {
        write_bulk(part, out);
    }
}

fn write_bulk(bytes: &[u8], out: &mut BytesMut) {
    out.reserve(bytes.len() + 16);
    write_header(b'$', bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// An error may quote client input, which must not terminate the line.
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

/// Parses an integer as Redis does: no `+`, no spaces and no leading zeros.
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
