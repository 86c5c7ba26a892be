//! Splits MessagePack into tokens, and limits their nesting. It allocates nothing.
use rmp::Marker;

use super::{DEPTH_MAX, DecodeError};

/// A scalar, or the length at the start of an array or a map.
pub(super) enum Token<'a> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'a str),
    Bytes(&'a [u8]),
    Array(usize),
    Map(usize),
}

pub(super) struct Reader<'a> {
    pub(super) rest: &'a [u8],
    /// The number of arrays and maps that are open.
    depth: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, depth: 0 }
    }

    pub(super) fn token(&mut self) -> Result<Token<'a>, DecodeError> {
        self.parse()
    }

    pub(super) fn unsigned(&mut self) -> Result<u64, DecodeError> {
        match self.parse()? {
            Token::Unsigned(number) => Ok(number),
            _ => Err(DecodeError::new(&"expected an unsigned integer")),
        }
    }

    /// MessagePack has no integers of 128 bits, so they are 16 bytes.
    pub(super) fn wide(&mut self) -> Result<u128, DecodeError> {
        if let Token::Bytes(bytes) = self.token()?
            && let Ok(bytes) = bytes.try_into()
        {
            return Ok(u128::from_be_bytes(bytes));
        }
        Err(DecodeError::new(&"expected an integer of 16 bytes"))
    }

    pub(super) fn text(&mut self) -> Result<&'a str, DecodeError> {
        match self.parse()? {
            Token::Text(text) => Ok(text),
            _ => Err(DecodeError::new(&"expected a string")),
        }
    }

    pub(super) fn array_len(&mut self) -> Result<usize, DecodeError> {
        match self.parse()? {
            Token::Array(len) => Ok(len),
            _ => Err(DecodeError::new(&"expected an array")),
        }
    }

    pub(super) fn map_len(&mut self) -> Result<usize, DecodeError> {
        match self.token()? {
            Token::Map(len) => Ok(len),
            _ => Err(DecodeError::new(&"expected a map")),
        }
    }

    /// Consumes the next byte if it is this marker, and returns whether it was.
    #[inline]
    pub(super) fn skip(&mut self, marker: Marker) -> bool {
        let is_next = self.rest.first() == Some(&marker.to_u8());
        if is_next {
            self.rest = &self.rest[1..];
        }
        is_next
    }

    /// Opens an array or a map.
    #[inline]
    pub(super) fn enter(&mut self) -> Result<(), DecodeError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(DecodeError::new(&"depth limit exceeded"));
        }
        Ok(())
    }

    pub(super) fn leave(&mut self) {
        self.depth -= 1;
    }

    /// It is inlined into the frequent methods above, which then build no token.
    #[inline(always)]
    fn parse(&mut self) -> Result<Token<'a>, DecodeError> {
        let [marker] = self.take()?;
        Ok(match Marker::from_u8(marker) {
            Marker::Null => Token::Nil,
            Marker::False => Token::Bool(false),
            Marker::True => Token::Bool(true),
            Marker::FixPos(number) => Token::Unsigned(number.into()),
            Marker::U8 => Token::Unsigned(u8::from_be_bytes(self.take()?).into()),
            Marker::U16 => Token::Unsigned(u16::from_be_bytes(self.take()?).into()),
            Marker::U32 => Token::Unsigned(u32::from_be_bytes(self.take()?).into()),
            Marker::U64 => Token::Unsigned(u64::from_be_bytes(self.take()?)),
            Marker::FixNeg(number) => Token::Signed(number.into()),
            Marker::I8 => Token::Signed(i8::from_be_bytes(self.take()?).into()),
            Marker::I16 => Token::Signed(i16::from_be_bytes(self.take()?).into()),
            Marker::I32 => Token::Signed(i32::from_be_bytes(self.take()?).into()),
            Marker::I64 => Token::Signed(i64::from_be_bytes(self.take()?)),
            Marker::F32 => Token::Float(f32::from_be_bytes(self.take()?).into()),
            Marker::F64 => Token::Float(f64::from_be_bytes(self.take()?)),
            Marker::FixStr(len) => Token::Text(utf8(self.slice(len.into())?)?),
            Marker::Str8 => Token::Text(utf8(self.prefixed(1)?)?),
            Marker::Str16 => Token::Text(utf8(self.prefixed(2)?)?),
            Marker::Str32 => Token::Text(utf8(self.prefixed(4)?)?),
            Marker::Bin8 => Token::Bytes(self.prefixed(1)?),
            Marker::Bin16 => Token::Bytes(self.prefixed(2)?),
            Marker::Bin32 => Token::Bytes(self.prefixed(4)?),
            Marker::FixArray(len) => Token::Array(len.into()),
            Marker::Array16 => Token::Array(self.length(2)?),
            Marker::Array32 => Token::Array(self.length(4)?),
            Marker::FixMap(len) => Token::Map(len.into()),
            Marker::Map16 => Token::Map(self.length(2)?),
            Marker::Map32 => Token::Map(self.length(4)?),
            _ => return Err(DecodeError::new(&"an extension type or a reserved marker")),
        })
    }

    /// Reads a length of `width` bytes, and then that many bytes.
    fn prefixed(&mut self, width: usize) -> Result<&'a [u8], DecodeError> {
        let len = self.length(width)?;
        self.slice(len)
    }

    fn length(&mut self, width: usize) -> Result<usize, DecodeError> {
        Ok(self.slice(width)?.iter().fold(0, |len, byte| len << 8 | usize::from(*byte)))
    }

    fn slice(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or_else(truncated)?;
        self.rest = rest;
        Ok(bytes)
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }
}

fn utf8(bytes: &[u8]) -> Result<&str, DecodeError> {
    str::from_utf8(bytes).map_err(|error| DecodeError::new(&error))
}

fn truncated() -> DecodeError {
    DecodeError::new(&"the input ends within a value")
}
