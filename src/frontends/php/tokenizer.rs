//! Splits serialized bytes into tokens. Each method returns `None` if the input is malformed.
//!
//! Numbers and booleans are validated, too: a PHP process exits if it can't unserialize an event.
use crate::number::PhpNumber;

/// A value that contains no others.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum PhpScalar<'a> {
    /// Serialized as `N;`.
    Null,
    /// `b:0;` or `b:1;`
    Bool(bool),
    /// `i:NUMBER;` or `d:NUMBER;`
    Number(PhpNumber),
    /// `s:LENGTH:"BYTES";`
    String(&'a [u8]),
    /// `E:LENGTH:"CLASS:CASE";`
    EnumCase,
}

/// The key of an entry in an array or an object.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum PhpKey<'a> {
    /// An integer key.
    Integer(i64),
    /// A string key, or the name of a property.
    String(&'a [u8]),
}

/// The start of a value. Only arrays and objects continue after it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Token<'a> {
    Scalar(PhpScalar<'a>),
    /// An array, `a:ENTRIES:{`, or an object, `O:LENGTH:"CLASS":ENTRIES:{`.
    Compound {
        class: Option<&'a [u8]>,
        entries: usize,
    },
    /// An object with custom serialization: `C:LENGTH:"CLASS":LENGTH:{PAYLOAD}`.
    Custom {
        class: &'a [u8],
        payload: &'a [u8],
    },
    /// A back-reference to the value with this index.
    BackReference(ReferenceKind, usize),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReferenceKind {
    /// `r:INDEX;` is the same object again. It has an index of its own.
    Object,
    /// `R:INDEX;` is a PHP reference (`&`). It has no index.
    Variable,
}

impl<'a> PhpScalar<'a> {
    /// Returns `None` unless the input starts with a scalar.
    pub fn parse(serialized: &'a [u8]) -> Option<Self> {
        Tokenizer { rest: serialized }.scalar()
    }
}

impl PhpNumber {
    /// Parses a serialized value for which PHP's `is_numeric` is true.
    pub fn parse(serialized: &[u8]) -> Option<Self> {
        match PhpScalar::parse(serialized)? {
            PhpScalar::Number(number) => Some(number),
            PhpScalar::String(string) => {
                let whitespace = [' ', '\t', '\n', '\r', '\x0b', '\x0c'];
                let digits = str::from_utf8(string).ok()?.trim_matches(whitespace);
                digits
                    .parse()
                    .ok()
                    .map(Self::Integer)
                    .or_else(|| parse_float(digits).map(Self::Float))
            }
            _ => None,
        }
    }

    /// Like [`Self::parse`], for the operand of an addition, where null and booleans are numbers, too.
    pub fn parse_operand(serialized: &[u8]) -> Option<Self> {
        match PhpScalar::parse(serialized)? {
            PhpScalar::Null => Some(Self::Integer(0)),
            PhpScalar::Bool(flag) => Some(Self::Integer(flag.into())),
            _ => Self::parse(serialized),
        }
    }
}

/// Rust parses the same floats as PHP, but also names such as `inf`, which this function rejects.
fn parse_float(text: &str) -> Option<f64> {
    let is_numeric = text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    text.parse().ok().filter(|_| is_numeric)
}

#[derive(Clone, Debug)]
pub(crate) struct Tokenizer<'a> {
    /// The unread input.
    pub(crate) rest: &'a [u8],
}

impl<'a> Tokenizer<'a> {
    pub(crate) fn token(&mut self) -> Option<Token<'a>> {
        let [tag @ (b'a' | b'O' | b'C' | b'r' | b'R'), b':', rest @ ..] = self.rest else {
            return self.scalar().map(Token::Scalar);
        };
        self.rest = rest;
        Some(match tag {
            b'a' => Token::Compound { class: None, entries: self.count()? },
            b'O' => Token::Compound { class: Some(self.quoted(b"\":")?), entries: self.count()? },
            b'C' => {
                let (class, length) = (self.quoted(b"\":")?, self.count()?);
                Token::Custom { class, payload: self.take(length, b"}")? }
            }
            b'r' => {
                Token::BackReference(ReferenceKind::Object, self.text_until(b';')?.parse().ok()?)
            }
            _ => {
                Token::BackReference(ReferenceKind::Variable, self.text_until(b';')?.parse().ok()?)
            }
        })
    }

    pub(crate) fn key(&mut self) -> Option<PhpKey<'a>> {
        match self.scalar()? {
            PhpScalar::Number(PhpNumber::Integer(integer)) => Some(PhpKey::Integer(integer)),
            PhpScalar::String(string) => Some(PhpKey::String(string)),
            _ => None,
        }
    }

    /// Reads the end of an array or an object.
    pub(crate) fn end(&mut self) -> Option<()> {
        self.skip(b"}")
    }

    fn scalar(&mut self) -> Option<PhpScalar<'a>> {
        let (tag, rest) = self.rest.split_first_chunk::<2>()?;
        self.rest = rest;
        Some(match tag {
            b"N;" => PhpScalar::Null,
            b"b:" => match self.text_until(b';')? {
                "0" => PhpScalar::Bool(false),
                "1" => PhpScalar::Bool(true),
                _ => return None,
            },
            b"i:" => PhpScalar::Number(PhpNumber::Integer(self.text_until(b';')?.parse().ok()?)),
            b"d:" => PhpScalar::Number(PhpNumber::Float(match self.text_until(b';')? {
                "INF" => f64::INFINITY,
                "-INF" => f64::NEG_INFINITY,
                "NAN" => f64::NAN,
                digits => parse_float(digits)?,
            })),
            b"s:" => PhpScalar::String(self.quoted(b"\";")?),
            b"E:" => self.quoted(b"\";").map(|_| PhpScalar::EnumCase)?,
            _ => return None,
        })
    }

    /// Reads `COUNT:{`.
    fn count(&mut self) -> Option<usize> {
        let count = self.text_until(b':')?.parse().ok()?;
        self.skip(b"{").map(|()| count)
    }

    /// Reads `LENGTH:"BYTES` and the suffix.
    fn quoted(&mut self, suffix: &[u8]) -> Option<&'a [u8]> {
        let length = self.text_until(b':')?.parse().ok()?;
        self.skip(b"\"")?;
        self.take(length, suffix)
    }

    /// Reads a text and the byte that terminates it.
    fn text_until(&mut self, terminator: u8) -> Option<&'a str> {
        let length = self.rest.iter().position(|byte| *byte == terminator)?;
        str::from_utf8(self.take(length, &[terminator])?).ok()
    }

    /// Reads this many bytes and the suffix.
    fn take(&mut self, length: usize, suffix: &[u8]) -> Option<&'a [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest.strip_prefix(suffix)?;
        Some(bytes)
    }

    fn skip(&mut self, expected: &[u8]) -> Option<()> {
        self.take(0, expected).map(drop)
    }
}
