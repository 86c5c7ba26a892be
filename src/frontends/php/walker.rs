//! Reads a value and the values nested in it, in one pass and without recursion. It checks the entry counts, the depth
//! and the back-references.
//!
//! PHP indexes values from 1, in the order in which they start; keys don't count. A repeated object or reference is
//! written as a back-reference to that index.
use std::ops::Range;

use crate::tokenizer::{PhpKey, ReferenceKind, Token, Tokenizer};

/// The start of a value, and its location.
pub(crate) struct Visit<'a> {
    pub(crate) token: Token<'a>,
    /// The token's bytes in the input.
    pub(crate) range: Range<usize>,
    /// The number of arrays and objects around the value.
    pub(crate) depth: usize,
    /// The value's key; `None` at depth 0.
    pub(crate) key: Option<PhpKey<'a>>,
}

/// Reads values in sequence, and counts them.
#[derive(Clone, Debug)]
pub(crate) struct Walker<'a> {
    input_bytes: usize,
    pub(crate) tokens: Tokenizer<'a>,
    /// The index of the last value that has started.
    pub(crate) count: usize,
    /// Whether `count` may be too low, because values inside custom-serialized objects count, too.
    pub(crate) is_count_inexact: bool,
}

impl<'a> Walker<'a> {
    /// Creates a walker for input that follows the given number of values.
    pub(crate) fn new(input: &'a [u8], preceding: usize) -> Self {
        let tokens = Tokenizer { rest: input };
        Self { input_bytes: input.len(), tokens, count: preceding, is_count_inexact: false }
    }

    /// Reads one value, and visits it and each value in it. Returns `None` if PHP couldn't unserialize it, or if it has
    /// more than `depth_max` levels of arrays and objects.
    pub(crate) fn walk(
        &mut self,
        depth_max: usize,
        mut visit: impl FnMut(Visit<'a>),
    ) -> Option<()> {
        // The number of remaining entries of each open array or object.
        let mut open: Vec<usize> = Vec::new();
        let mut key = None;
        loop {
            let (start, token) = (self.position(), self.token()?);
            visit(Visit { token, range: start..self.position(), depth: open.len(), key });
            if let Token::Compound { entries, .. } = token {
                open.push(entries);
            }
            if open.len() > depth_max {
                return None;
            }
            while open.pop_if(|remaining| *remaining == 0).is_some() {
                self.tokens.end()?;
            }
            let Some(remaining) = open.last_mut() else { return Some(()) };
            *remaining -= 1;
            key = Some(self.tokens.key()?);
        }
    }

    /// Reads the start of an array, and returns its number of entries.
    pub(crate) fn enter_array(&mut self) -> Option<usize> {
        let Token::Compound { class: None, entries } = self.token()? else { return None };
        Some(entries)
    }

    /// How many bytes have been read.
    pub(crate) fn position(&self) -> usize {
        self.input_bytes - self.tokens.rest.len()
    }

    fn token(&mut self) -> Option<Token<'a>> {
        let token = self.tokens.token()?;
        if let Token::BackReference(_, target) = token
            && (target == 0 || target > self.count && !self.is_count_inexact)
        {
            return None;
        }
        self.is_count_inexact |= matches!(token, Token::Custom { .. });
        self.count +=
            usize::from(!matches!(token, Token::BackReference(ReferenceKind::Variable, _)));
        Some(token)
    }
}
