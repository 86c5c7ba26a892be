//! Cuts the bytes of a client into requests. The words of a request stay where they were read, and no byte is looked at
//! twice, however small the pieces are in which they come.
use std::ops::Range;

use bytes::{Buf as _, BytesMut};
use smallvec::SmallVec;
use thiserror::Error;

use super::{inline, integer};

/// Longest request that is a line of text, as in Redis.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Longest line that tells a count or a length.
const HEADER_BYTES_MAX: usize = 32;
/// Redis takes a longer word for a fault of the protocol. A shorter one that is too long is skipped.
const WORD_BYTES_MAX: i64 = 512 << 20;
/// The list of words keeps room for so many between requests.
const WORDS_KEPT: usize = 64;

/// The words of a request: the name of the command, then its arguments.
pub type Words<'a> = SmallVec<[&'a [u8]; 8]>;

/// How large a request may be.
#[derive(Clone, Copy, Debug)]
pub struct RespLimits {
    /// The number of its words.
    pub words_max: usize,
    /// Its bytes on the wire.
    pub bytes_max: usize,
}

/// What a client has sent.
#[derive(PartialEq, Eq, Debug)]
pub enum RespRequest<'a> {
    /// A command, with at least one word.
    Command(Words<'a>),
    /// A request beyond the limits. It was skipped, so the connection can go on.
    TooLarge,
}

/// The client doesn't speak RESP. Nobody can tell where its next request begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum RespFault {
    /// The number of words is no number, or too large.
    #[error("invalid multibulk length")]
    Count,
    /// The same for the length of a word.
    #[error("invalid bulk length")]
    Length,
    /// A word begins with another byte than `$`.
    #[error("expected '$', got '{}'", char::from(*.0))]
    Mark(u8),
    /// A word is longer than its length says.
    #[error("expected the end of a line after a bulk")]
    End,
    /// A line of text doesn't end.
    #[error("too big inline request")]
    Line,
    /// A quote in a line of text doesn't end, or a letter follows it.
    #[error("unbalanced quotes in request")]
    Quotes,
}

/// Knows how far the input of one connection is understood.
#[derive(Debug, Default)]
pub struct RequestReader {
    /// Up to where. The present request stands at the beginning of the input.
    at: usize,
    /// Its words so far.
    words: Vec<Range<usize>>,
    /// How many of its words haven't begun.
    missing: usize,
    /// The bytes that remain of the word which has begun, with the end of its line.
    rest: Option<usize>,
    /// Whether it is too large, and its bytes are dropped as they come.
    skipping: bool,
    /// Whether it is whole.
    whole: bool,
    /// Whether it is to be returned once more.
    again: bool,
}

impl RequestReader {
    /// The next request, if all of it has come. The next call takes it out of the input.
    pub fn next<'a>(
        &mut self,
        input: &'a mut BytesMut,
        limits: RespLimits,
    ) -> Result<Option<RespRequest<'a>>, RespFault> {
        let again = std::mem::take(&mut self.again);
        while !again && self.missing == 0 && self.rest.is_none() {
            if self.whole {
                self.skipping = false;
                input.advance(std::mem::take(&mut self.at));
                self.words.clear();
                self.words.shrink_to(WORDS_KEPT);
            }
            self.whole = match input.first() {
                Some(b'*') => self.read_count(input, limits)?,
                Some(_) => self.read_line(input)?,
                None => false,
            };
            if !self.whole {
                return Ok(None);
            }
            if !self.words.is_empty() {
                break;
            }
        }
        while self.missing > 0 || self.rest.is_some() {
            self.whole = self.read_word(input, limits)?;
            if !self.whole {
                return Ok(None);
            }
        }
        if self.skipping {
            return Ok(Some(RespRequest::TooLarge));
        }
        let input: &'a [u8] = input;
        Ok(Some(RespRequest::Command(self.words.iter().map(|word| &input[word.clone()]).collect())))
    }

    /// Has the next call return the last request once more.
    pub fn put_back(&mut self) {
        self.again = true;
    }

    fn read_count(&mut self, input: &[u8], limits: RespLimits) -> Result<bool, RespFault> {
        let Some(count) = self.read_header(input, RespFault::Count)? else { return Ok(false) };
        if count > i32::MAX.into() {
            return Err(RespFault::Count);
        }
        self.missing = usize::try_from(count).unwrap_or(0);
        self.skipping = self.missing > limits.words_max;
        Ok(true)
    }

    fn read_line(&mut self, input: &mut [u8]) -> Result<bool, RespFault> {
        let found = input[self.at..].iter().position(|byte| *byte == b'\n');
        self.at = found.map_or(input.len(), |found| self.at + found);
        if self.at > LINE_BYTES_MAX {
            return Err(RespFault::Line);
        }
        if found.is_some() {
            inline::split(&mut input[..self.at], &mut self.words)?;
            self.at += 1;
        }
        Ok(found.is_some())
    }

    fn read_word(&mut self, input: &mut BytesMut, limits: RespLimits) -> Result<bool, RespFault> {
        let rest = match self.rest {
            Some(rest) => rest,
            None => match self.read_length(input)? {
                Some(length) => length + 2,
                None => return Ok(false),
            },
        };
        let here = input.len() - self.at;
        self.skipping |= self.at + rest > limits.bytes_max;
        if self.skipping {
            input.advance(std::mem::take(&mut self.at) + rest.min(here));
            self.rest = (rest > here).then(|| rest - here);
            return Ok(rest <= here);
        }
        self.rest = (rest > here).then_some(rest);
        if rest <= here {
            let end = self.at + rest - 2;
            if input[end..end + 2] != *b"\r\n" {
                return Err(RespFault::End);
            }
            self.words.push(self.at..end);
            self.at += rest;
        }
        Ok(rest <= here)
    }

    fn read_length(&mut self, input: &[u8]) -> Result<Option<usize>, RespFault> {
        match input.get(self.at) {
            Some(b'$') => {}
            Some(other) => return Err(RespFault::Mark(*other)),
            None => return Ok(None),
        }
        let Some(length) = self.read_header(input, RespFault::Length)? else { return Ok(None) };
        if !(0..=WORD_BYTES_MAX).contains(&length) {
            return Err(RespFault::Length);
        }
        self.missing -= 1;
        Ok(Some(length as usize))
    }

    /// Reads a mark, a number and the end of the line.
    fn read_header(&mut self, input: &[u8], fault: RespFault) -> Result<Option<i64>, RespFault> {
        let line = &input[self.at..input.len().min(self.at + HEADER_BYTES_MAX)];
        let Some(end) = line.iter().position(|byte| *byte == b'\n') else {
            return if line.len() < HEADER_BYTES_MAX { Ok(None) } else { Err(fault) };
        };
        let number = line[1..end].strip_suffix(b"\r").and_then(integer).ok_or(fault)?;
        self.at += end + 1;
        Ok(Some(number))
    }
}
