//! Reads the fields of Protobuf messages. It borrows everything, so a length that a client claims allocates
//! nothing.
use std::borrow::Cow;
use std::fmt;

/// The wire type of a number.
pub(super) const NUMBER: u8 = 0;
/// The wire type of bytes behind their length.
pub(super) const BYTES: u8 = 2;
/// Eight bytes, and four. No message of the protocol has them, but a field that is unknown here may.
const FIXED: [(u8, usize); 2] = [(1, 8), (5, 4)];

/// A fault of a message.
#[derive(Debug)]
pub(super) struct Fault {
    /// The names of the fields around the wrong place, the outer one first. Empty = the message itself.
    path: Vec<&'static str>,
    why: String,
}

impl Fault {
    pub(super) fn of(field: &'static str, why: impl Into<String>) -> Self {
        Self { path: vec![field], why: why.into() }
    }
}

impl<T: Into<String>> From<T> for Fault {
    fn from(why: T) -> Self {
        Self { path: Vec::new(), why: why.into() }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path.join("."))?;
        }
        f.write_str(&self.why)
    }
}

/// A message that can be read.
pub(super) trait Decode<'a> {
    /// Takes a field, and skips one that it doesn't know.
    fn take(&mut self, number: u32, value: WireValue<'a>) -> Result<(), Fault>;
}

/// Reads a message into one that may have some fields already. As in all Protobuf decoders, the last of several
/// values counts.
pub(super) fn read<'a>(bytes: &'a [u8], into: &mut impl Decode<'a>) -> Result<(), Fault> {
    Fields(bytes).try_for_each(|field| {
        let (number, value) = field?;
        into.take(number, value)
    })
}

/// The fields of a message. It ends behind a field that can't be read.
pub(super) struct Fields<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = Result<(u32, WireValue<'a>), Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = field(&mut self.0);
        if field.is_err() {
            self.0 = &[];
        }
        Some(field)
    }
}

fn field<'a>(rest: &mut &'a [u8]) -> Result<(u32, WireValue<'a>), Fault> {
    let tag = number(rest)?;
    let field = u32::try_from(tag >> 3).map_err(|_| "a field has too high a number")?;
    let kind = (tag & 7) as u8;
    let value = match (kind, FIXED.iter().find(|(fixed, _)| *fixed == kind)) {
        (NUMBER, _) => WireValue::Number(number(rest)?),
        (BYTES, _) => WireValue::Bytes(bytes(rest)?),
        (_, Some((_, length))) => {
            cut(rest, *length as u64)?;
            WireValue::Fixed
        }
        _ => return Err(format!("field {field} has the unknown wire type {kind}").into()),
    };
    Ok((field, value))
}

/// Takes bytes that stand behind their length.
pub(super) fn bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], Fault> {
    let length = number(rest)?;
    cut(rest, length)
}

fn cut<'a>(rest: &mut &'a [u8], length: u64) -> Result<&'a [u8], Fault> {
    let wanted = usize::try_from(length).ok().and_then(|length| rest.split_at_checked(length));
    let (bytes, behind) =
        wanted.ok_or_else(|| format!("{length} bytes are announced, but {} follow", rest.len()))?;
    *rest = behind;
    Ok(bytes)
}

fn number(rest: &mut &[u8]) -> Result<u64, Fault> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, behind) = rest.split_first().ok_or("a number ends too early")?;
        *rest = behind;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err("a number has more than 64 bits".into())
}

/// The value of a field.
#[derive(Clone, Copy, Debug)]
pub(super) enum WireValue<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    Fixed,
}

impl<'a> WireValue<'a> {
    pub(super) fn number(self, name: &'static str) -> Result<u64, Fault> {
        match self {
            Self::Number(number) => Ok(number),
            _ => Err(self.instead_of(name, "a number")),
        }
    }

    pub(super) fn small(self, name: &'static str) -> Result<u32, Fault> {
        let number = self.number(name)?;
        number.try_into().map_err(|_| Fault::of(name, format!("{number} has more than 32 bits")))
    }

    pub(super) fn flag(self, name: &'static str) -> Result<bool, Fault> {
        Ok(self.number(name)? != 0)
    }

    pub(super) fn bytes(self, name: &'static str) -> Result<&'a [u8], Fault> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            _ => Err(self.instead_of(name, "bytes")),
        }
    }

    pub(super) fn text(self, name: &'static str) -> Result<Cow<'a, str>, Fault> {
        let text = std::str::from_utf8(self.bytes(name)?);
        text.map(Cow::Borrowed).map_err(|_| Fault::of(name, "the text isn't UTF-8"))
    }

    /// Reads a message that this field holds.
    pub(super) fn message(
        self,
        name: &'static str,
        into: &mut impl Decode<'a>,
    ) -> Result<(), Fault> {
        read(self.bytes(name)?, into).map_err(|mut fault| {
            fault.path.insert(0, name);
            fault
        })
    }

    fn instead_of(self, name: &'static str, expected: &str) -> Fault {
        let found = match self {
            Self::Number(_) => "a number",
            Self::Bytes(_) => "bytes",
            Self::Fixed => "a number of fixed length",
        };
        Fault::of(name, format!("expected {expected}, found {found}"))
    }
}
