//! An incremental, zero-copy request parser. Arguments stay in the input buffer, and no byte is scanned twice, however
//! fragmented the input is.
use std::ops::Range;

use bytes::{Buf as _, BytesMut};
use smallvec::SmallVec;

use super::{ProtocolError, inline, parse_integer};

/// Maximum length of an inline command, as in Redis.
const INLINE_BYTES_MAX: usize = 64 << 10;
/// Maximum length of a header line that contains a count or a length.
const HEADER_BYTES_MAX: usize = 32;
/// Redis treats a longer bulk string as a protocol error. A shorter one that exceeds the request limits is skipped.
const BULK_BYTES_MAX: i64 = 512 << 20;
/// The capacity that the argument list keeps between requests.
const RETAINED_ARGS_CAPACITY: usize = 64;

/// The arguments of a request. The first one is the command name.
pub type Args<'a> = SmallVec<[&'a [u8]; 8]>;

/// Size limits of a request.
#[derive(Clone, Copy, Debug)]
pub struct RespLimits {
    /// Maximum number of arguments, including the command name.
    pub args_max: usize,
    /// Maximum size on the wire, in bytes.
    pub bytes_max: usize,
}

/// A parsed request.
#[derive(PartialEq, Eq, Debug)]
pub enum RespRequest<'a> {
    /// A command, with at least its name.
    Command(Args<'a>),
    /// A request that exceeds the limits. It was skipped, so the connection remains usable.
    TooLarge,
}

/// The parser state of one connection.
#[derive(Debug, Default)]
pub struct RequestReader {
    /// The parse position. The current request starts at the beginning of the input.
    pos: usize,
    /// The arguments parsed so far.
    args: Vec<Range<usize>>,
    /// The number of arguments that haven't started yet.
    args_left: usize,
    /// The remaining bytes of the current bulk string, including its CRLF.
    bulk_bytes_left: Option<usize>,
    /// Whether the request is too large, so that its bytes are discarded as they arrive.
    is_skipping: bool,
    /// Whether the request is complete.
    is_complete: bool,
    /// Whether the request must be returned again.
    replay: bool,
}

impl RequestReader {
    /// Returns the next request if it is complete. The following call removes it from the input.
    pub fn next<'a>(
        &mut self,
        input: &'a mut BytesMut,
        limits: RespLimits,
    ) -> Result<Option<RespRequest<'a>>, ProtocolError> {
        if self.is_skipping {
            input.advance(std::mem::take(&mut self.pos));
        }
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

    /// The number of arguments of the current request, as far as it is known. A skipped request has none.
    pub fn arg_count(&self) -> usize {
        let is_in_bulk = self.bulk_bytes_left.is_some();
        if self.is_skipping {
            0
        } else {
            self.args.len() + self.args_left + usize::from(is_in_bulk)
        }
    }

    /// The length that the input must reach to hold the current argument.
    pub fn expected_bytes(&self) -> usize {
        if self.is_skipping { 0 } else { self.pos + self.bulk_bytes_left.unwrap_or(0) }
    }

    /// Skips the rest of the current request, as if it exceeded the limits. Returns `false` if no request has begun.
    pub fn skip(&mut self) -> bool {
        self.is_skipping |= self.arg_count() > 0;
        self.args = Vec::new();
        self.is_skipping
    }

    /// Whether a request is being skipped. The input then doesn't begin with a request.
    pub fn is_skipping(&self) -> bool {
        self.is_skipping
    }

    /// Makes the next call return the last request again.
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

    /// Reads a type byte, an integer and a CRLF.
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
