//! Decodes MessagePack from other nodes and from files, with limits on nesting and on the number of elements.
mod decoder;
mod reader;
#[cfg(test)]
mod tests;

use std::fmt::Display;

use serde::{Deserialize, de};

use decoder::Decoder;
use reader::{Reader, Token};

/// Maximum nesting depth. The reply of a script may have 100 levels inside its envelope, and frames need far less. In an
/// unoptimised build, a thousand levels overflow a thread's stack.
const DEPTH_MAX: usize = 128;

/// Why bytes aren't a value of the expected type.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(Box<str>);

impl DecodeError {
    #[cold]
    fn new(cause: &dyn Display) -> Self {
        Self(cause.to_string().into())
    }
}

impl de::Error for DecodeError {
    fn custom<T: Display>(cause: T) -> Self {
        Self::new(&cause)
    }
}

/// Decodes untrusted bytes in which a struct is an array of its fields. Fails if they nest too deeply.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    T::deserialize(&mut Decoder::<false>(Reader::new(bytes)))
}

/// Like [`decode`], and also returns the bytes after the value.
pub fn decode_first<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), DecodeError> {
    let mut decoder = Decoder::<false>(Reader::new(bytes));
    Ok((T::deserialize(&mut decoder)?, decoder.0.rest))
}

/// Like [`decode`], for structs with field names.
pub fn decode_named<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    T::deserialize(&mut Decoder::<true>(Reader::new(bytes)))
}

/// Like [`decode`], and also fails if there are more than `elements_max` values, arrays and maps. That bounds the
/// memory: an element of one byte can take dozens when it is decoded.
pub fn decode_bounded<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
    elements_max: usize,
) -> Result<T, DecodeError> {
    if bytes.len() > elements_max {
        check_elements(bytes, elements_max)?;
    }
    decode(bytes)
}

fn check_elements(bytes: &[u8], elements_max: usize) -> Result<(), DecodeError> {
    let mut reader = Reader::new(bytes);
    let mut unread = 1_usize;
    for _ in 0..elements_max {
        let children = match reader.token()? {
            Token::Array(len) => len,
            Token::Map(len) => len.saturating_mul(2),
            _ => 0,
        };
        unread = (unread - 1).saturating_add(children);
        if unread == 0 {
            return Ok(());
        }
    }
    Err(DecodeError::new(&"too many elements"))
}
