//! Cuts the bytes of a client into requests. The words of a request stay where they were read, and no byte is looked at
//! twice, however small the pieces are in which they come.
use std::ops::Range;

use bytes::{Buf as _, BytesMut};
use smallvec::SmallVec;
use thiserror::Error;

use super::{inline, parse_integer};

/// Longest request that is a line of text, as in Redis.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// Longest line that tells a count or a length.
const HEADER_BYTES_MAX: usize = 32;
/// Redis takes a longer word for a fault of the protocol. A shorter one that is too long is skipped.
const BULK_BYTES_MAX: i64 = 512 << 20;
/// The list of words keeps room for so many between requests.
const RETAINED_ARGS_CAPACITY: usize = 64;

/// The words of a request: the name of the command, then its arguments.
pub type Args<'a> = SmallVec<[&'a [u8]; 8]>;

/// How large a request may be.
#[derive(Clone, Copy, Debug)]
pub struct RespLimits {
    /// The number of its words.
    pub args_max: usize,
    /// Its bytes on the wire.
    pub bytes_max: usize,
}

/// What a client has sent.
#[derive(PartialEq, Eq, Debug)]
pub enum RespRequest<'a> {
    /// A command, with at least one word.
    Command(Args<'a>),
    /// A request beyond the limits. It was skipped, so the connection can go on.
    TooLarge,
}

/// The client doesn't speak RESP. Nobody can tell where its next request begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum ProtocolError {
    /// The number of words is no number, or too large.
    #[error("invalid multibulk length")]
    MultibulkLength,
    /// The same for the length of a word.
    #[error("invalid bulk length")]
    BulkLength,
    /// A word begins with another byte than `$`.
    #[error("expected '$', got '{}'", char::from(*.0))]
    UnexpectedType(u8),
    /// A word is longer than its length says.
    #[error("expected the end of a line after a bulk")]
    MissingCrlf,
    /// A line of text doesn't end.
    #[error("too big inline request")]
    InlineTooLong,
    /// A quote in a line of text doesn't end, or a letter follows it.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
}

/// Knows how far the input of one connection is understood.
#[derive(Debug, Default)]
pub struct RequestReader {
    /// Up to where. The present request stands at the beginning of the input.
    pos: usize,
    /// Its words so far.
    args: Vec<Range<usize>>,
    /// How many of its words haven't begun.
    args_left: usize,
    /// The bytes that remain of the word which has begun, with the end of its line.
    bulk_bytes_left: Option<usize>,
    /// Whether it is too large, and its bytes are dropped as they come.
    is_skipping: bool,
    /// Whether it is whole.
    is_complete: bool,
    /// Whether it is to be returned once more.
    replay: bool,
}

impl RequestReader {
    /// The next request, if all of it has come. The next call takes it out of the input.
    pub fn next<'a>(
        &mut self,
        input: &'a mut BytesMut,
        limits: RespLimits,
    ) -> Result<Option<RespRequest<'a>>, ProtocolError> {
        let replay = std::mem::take(&mut self.replay);
        while !replay && self.args_left == 0 && self.bulk_bytes_left.is_none() {
            if self.is_complete {
                self.is_skipping = false;
                input.advance(std::mem::take(&mut self.pos));
                self.args.clear();
                self.args.shrink_to(RETAINED_ARGS_CAPACITY);
            }
            self.is_complete = match input.first() {
                Some(b'*') => self.read_multibulk_length(input, limits)?,
                Some(_) => self.read_inline(input)?,
                None => false,
            };
            if !self.is_complete {
                return Ok(None);
            }
            if !self.args.is_empty() {
                break;
            }
        }
        while self.args_left > 0 || self.bulk_bytes_left.is_some() {
            self.is_complete = self.read_bulk(input, limits)?;
            if !self.is_complete {
                return Ok(None);
            }
        }
        if self.is_skipping {
            return Ok(Some(RespRequest::TooLarge));
        }
        let input: &'a [u8] = input;
        Ok(Some(RespRequest::Command(self.args.iter().map(|arg| &input[arg.clone()]).collect())))
    }

    /// Has the next call return the last request once more.
    pub fn put_back(&mut self) {
        self.replay = true;
    }

    fn read_multibulk_length(
        &mut self,
        input: &[u8],
        limits: RespLimits,
    ) -> Result<bool, ProtocolError> {
        let Some(count) = self.read_header(input, ProtocolError::MultibulkLength)? else {
            return Ok(false);
        };
        if count > i32::MAX.into() {
            return Err(ProtocolError::MultibulkLength);
        }
        self.args_left = usize::try_from(count).unwrap_or(0);
        self.is_skipping = self.args_left > limits.args_max;
        Ok(true)
    }

    fn read_inline(&mut self, input: &mut [u8]) -> Result<bool, ProtocolError> {
        let found = input[self.pos..].iter().position(|byte| *byte == b'\n');
        self.pos = found.map_or(input.len(), |found| self.pos + found);
        if self.pos > INLINE_BYTES_MAX {
            return Err(ProtocolError::InlineTooLong);
        }
        if found.is_some() {
            inline::split(&mut input[..self.pos], &mut self.args)?;
            self.pos += 1;
        }
        Ok(found.is_some())
    }

    fn read_bulk(
        &mut self,
        input: &mut BytesMut,
        limits: RespLimits,
    ) -> Result<bool, ProtocolError> {
        let needed = match self.bulk_bytes_left {
            Some(needed) => needed,
            None => match self.read_bulk_length(input)? {
                Some(length) => length + 2,
                None => return Ok(false),
            },
        };
        let available = input.len() - self.pos;
        self.is_skipping |= self.pos + needed > limits.bytes_max;
        if self.is_skipping {
            input.advance(std::mem::take(&mut self.pos) + needed.min(available));
            self.bulk_bytes_left = (needed > available).then(|| needed - available);
            return Ok(needed <= available);
        }
        self.bulk_bytes_left = (needed > available).then_some(needed);
        if needed <= available {
            let end = self.pos + needed - 2;
            if input[end..end + 2] != *b"\r\n" {
                return Err(ProtocolError::MissingCrlf);
            }
            self.args.push(self.pos..end);
            self.pos += needed;
        }
        Ok(needed <= available)
    }

    fn read_bulk_length(&mut self, input: &[u8]) -> Result<Option<usize>, ProtocolError> {
        match input.get(self.pos) {
            Some(b'$') => {}
            Some(other) => return Err(ProtocolError::UnexpectedType(*other)),
            None => return Ok(None),
        }
        let Some(length) = self.read_header(input, ProtocolError::BulkLength)? else {
            return Ok(None);
        };
        if !(0..=BULK_BYTES_MAX).contains(&length) {
            return Err(ProtocolError::BulkLength);
        }
        self.args_left -= 1;
        Ok(Some(length as usize))
    }

    /// Reads a mark, a number and the end of the line.
    fn read_header(
        &mut self,
        input: &[u8],
        error: ProtocolError,
    ) -> Result<Option<i64>, ProtocolError> {
        let line = &input[self.pos..input.len().min(self.pos + HEADER_BYTES_MAX)];
        let Some(end) = line.iter().position(|byte| *byte == b'\n') else {
            return if line.len() < HEADER_BYTES_MAX { Ok(None) } else { Err(error) };
        };
        let number = line[1..end].strip_suffix(b"\r").and_then(parse_integer).ok_or(error)?;
        self.pos += end + 1;
        Ok(Some(number))
    }
}
