//! Decodes the fields of Protobuf messages. It only borrows, so an untrusted length prefix never causes an allocation.
use std::borrow::Cow;
use std::fmt;

/// The wire type of a varint.
pub(super) const VARINT: u8 = 0;
/// The wire type of length-delimited bytes.
pub(super) const LENGTH_DELIMITED: u8 = 2;
/// The fixed-size wire types with their sizes. No message of the protocol uses them, but an unknown field may.
const FIXED: [(u8, usize); 2] = [(1, 8), (5, 4)];

/// Why a message can't be decoded.
#[derive(Debug)]
pub(super) struct DecodeError {
    /// The names of the fields that enclose the error, outermost first. Empty = the message itself.
    path: Vec<&'static str>,
    reason: String,
}

impl DecodeError {
    pub(super) fn in_field(field: &'static str, reason: impl Into<String>) -> Self {
        Self { path: vec![field], reason: reason.into() }
    }
}

impl<T: Into<String>> From<T> for DecodeError {
    fn from(reason: T) -> Self {
        Self { path: Vec::new(), reason: reason.into() }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path.join("."))?;
        }
        f.write_str(&self.reason)
    }
}

/// A message that can be decoded.
pub(super) trait Decode<'a> {
    /// Merges one field into the message. Skips an unknown field.
    fn merge_field(&mut self, number: u32, value: WireValue<'a>) -> Result<(), DecodeError>;
}

/// Decodes a message and merges it into one that may have some fields already. As in all Protobuf decoders, the last
/// value of a field wins.
pub(super) fn merge_message<'a>(
    bytes: &'a [u8],
    message: &mut impl Decode<'a>,
) -> Result<(), DecodeError> {
    Fields(bytes).try_for_each(|field| {
        let (number, value) = field?;
        message.merge_field(number, value)
    })
}

/// An iterator over the fields of a message. It stops after a malformed field.
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u32, WireValue<'a>), DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = read_field(&mut self.0);
        if field.is_err() {
            self.0 = &[];
        }
        Some(field)
    }
}

fn read_field<'a>(rest: &mut &'a [u8]) -> Result<(u32, WireValue<'a>), DecodeError> {
    let tag = read_varint(rest)?;
    let field = u32::try_from(tag >> 3).map_err(|_| "a field number is out of range")?;
    let wire_type = (tag & 7) as u8;
    let value = match (wire_type, FIXED.iter().find(|(fixed, _)| *fixed == wire_type)) {
        (VARINT, _) => WireValue::Number(read_varint(rest)?),
        (LENGTH_DELIMITED, _) => WireValue::Bytes(read_bytes(rest)?),
        (_, Some((_, length))) => {
            take_bytes(rest, *length as u64)?;
            WireValue::Fixed
        }
        _ => return Err(format!("field {field} has the unknown wire type {wire_type}").into()),
    };
    Ok((field, value))
}

/// Consumes length-prefixed bytes.
pub(super) fn read_bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], DecodeError> {
    let length = read_varint(rest)?;
    take_bytes(rest, length)
}

fn take_bytes<'a>(rest: &mut &'a [u8], length: u64) -> Result<&'a [u8], DecodeError> {
    let split = usize::try_from(length).ok().and_then(|length| rest.split_at_checked(length));
    let (bytes, after) =
        split.ok_or_else(|| format!("expected {length} bytes, found {}", rest.len()))?;
    *rest = after;
    Ok(bytes)
}

fn read_varint(rest: &mut &[u8]) -> Result<u64, DecodeError> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, after) = rest.split_first().ok_or("a varint is truncated")?;
        *rest = after;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err("a varint has more than 64 bits".into())
}

/// The value of a field.
#[derive(Clone, Copy, Debug)]
pub(super) enum WireValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    /// A fixed-size number, whose value is skipped.
    Fixed,
}

impl<'a> WireValue<'a> {
    pub(super) fn number(self, name: &'static str) -> Result<u64, DecodeError> {
        match self {
            Self::Number(number) => Ok(number),
            _ => Err(self.type_error(name, "a number")),
        }
    }

    pub(super) fn uint32(self, name: &'static str) -> Result<u32, DecodeError> {
        let number = self.number(name)?;
        number
            .try_into()
            .map_err(|_| DecodeError::in_field(name, format!("{number} has more than 32 bits")))
    }

    /// Decodes the field as a boolean.
    pub(super) fn flag(self, name: &'static str) -> Result<bool, DecodeError> {
        Ok(self.number(name)? != 0)
    }

    pub(super) fn bytes(self, name: &'static str) -> Result<&'a [u8], DecodeError> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            _ => Err(self.type_error(name, "bytes")),
        }
    }

    pub(super) fn string(self, name: &'static str) -> Result<Cow<'a, str>, DecodeError> {
        let text = std::str::from_utf8(self.bytes(name)?);
        text.map(Cow::Borrowed).map_err(|_| DecodeError::in_field(name, "the string isn't UTF-8"))
    }

    /// Decodes the field as a nested message.
    pub(super) fn message(
        self,
        name: &'static str,
        message: &mut impl Decode<'a>,
    ) -> Result<(), DecodeError> {
        merge_message(self.bytes(name)?, message).map_err(|mut error| {
            error.path.insert(0, name);
            error
        })
    }

    fn type_error(self, name: &'static str, expected: &str) -> DecodeError {
        let found = match self {
            Self::Number(_) => "a number",
            Self::Bytes(_) => "bytes",
            Self::Fixed => "a fixed-size number",
        };
        DecodeError::in_field(name, format!("expected {expected}, found {found}"))
    }
}
