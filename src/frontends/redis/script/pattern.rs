//! Lua patterns, as specified in section 5.4.1 of the Lua 5.1 manual. Lua's own matcher can't be interrupted, and a
//! short pattern can keep it busy for years. This matcher charges each step to a budget, and backtracks without
//! recursion.
use std::ops::Range;

use thiserror::Error;

/// The same limit as in Lua.
const CAPTURES_MAX: usize = 32;
/// Scanning this many consecutive bytes counts as one step.
const BYTES_PER_STEP: usize = 8;
/// Maximum pattern length.
const PATTERN_BYTES_MAX: usize = 64 << 10;

/// Why a pattern is malformed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("malformed pattern ({0})")]
pub(super) struct PatternError(&'static str);

/// A parsed pattern.
pub(super) struct LuaPattern {
    is_anchored: bool,
    items: Vec<PatternItem>,
    /// For each capture, whether it yields a position instead of a string.
    pub(super) is_position: Vec<bool>,
}

enum PatternItem {
    /// A greedy or lazy repetition of bytes from a set.
    Repeat {
        set: ByteSet,
        min: usize,
        max: usize,
        is_lazy: bool,
    },
    CaptureStart(usize),
    CaptureEnd(usize),
    /// Matches the same bytes as an earlier capture.
    BackReference(usize),
    /// Lua's `%bxy`: text from `open` to the matching `close`.
    Balanced {
        open: u8,
        close: u8,
    },
    /// Lua's `%f[set]`: the position between a byte outside the set and a byte in it.
    Frontier(ByteSet),
    EndAnchor,
}

/// The ranges of a match and its captures.
pub(super) struct PatternMatch {
    pub(super) whole: Range<usize>,
    pub(super) captures: Vec<Range<usize>>,
}

/// An item that can be retried with other lengths.
struct BacktrackPoint {
    item: usize,
    /// The end positions that haven't been tried yet.
    ends: Range<usize>,
}

impl LuaPattern {
    /// Creates a pattern in which no byte has a special meaning.
    pub(super) fn literal(text: &[u8]) -> Result<Self, PatternError> {
        let literal_item = |byte: &u8| repetition(ByteSet::single(*byte), None);
        let items = check_length(text)?.iter().map(literal_item).collect();
        Ok(Self { is_anchored: false, items, is_position: Vec::new() })
    }

    pub(super) fn parse(text: &[u8]) -> Result<Self, PatternError> {
        let is_anchored = check_length(text)?.starts_with(b"^");
        let mut rest = &text[usize::from(is_anchored)..];
        let (mut items, mut is_position, mut open) = (Vec::new(), Vec::new(), Vec::new());
        while !rest.is_empty() {
            let (item, tail) = match rest {
                [b'(', ..] if is_position.len() == CAPTURES_MAX => {
                    return Err(PatternError("too many captures"));
                }
                [b'(', tail @ ..] => {
                    open.push(is_position.len());
                    is_position.push(tail.starts_with(b")"));
                    (PatternItem::CaptureStart(is_position.len() - 1), tail)
                }
                [b')', tail @ ..] => {
                    let capture = open.pop().ok_or(PatternError("')' without '('"))?;
                    (PatternItem::CaptureEnd(capture), tail)
                }
                [b'$'] => (PatternItem::EndAnchor, &[][..]),
                [b'%', b'b', open, close, tail @ ..] => {
                    (PatternItem::Balanced { open: *open, close: *close }, tail)
                }
                [b'%', b'f', b'[', set @ ..] => {
                    let (set, tail) = ByteSet::parse_brackets(set)?;
                    (PatternItem::Frontier(set), tail)
                }
                [b'%', b'b' | b'f', ..] | [b'%'] => {
                    return Err(PatternError("incomplete item after '%'"));
                }
                [b'%', digit @ b'0'..=b'9', tail @ ..] => {
                    let capture = usize::from(digit.wrapping_sub(b'1'));
                    if is_position.get(capture) != Some(&false) || open.contains(&capture) {
                        return Err(PatternError("invalid capture index"));
                    }
                    (PatternItem::BackReference(capture), tail)
                }
                _ => {
                    let (set, tail) = ByteSet::parse_first(rest)?;
                    let quantifier =
                        tail.first().copied().filter(|quantifier| b"*+-?".contains(quantifier));
                    (repetition(set, quantifier), &tail[usize::from(quantifier.is_some())..])
                }
            };
            items.push(item);
            rest = tail;
        }
        match open.is_empty() {
            true => Ok(Self { is_anchored, items, is_position }),
            false => Err(PatternError("unfinished capture")),
        }
    }

    /// Finds the first match that starts at or after `from`. Deducts its work from `steps`, and stops when they reach
    /// 0.
    pub(super) fn find(&self, text: &[u8], from: usize, steps: &mut usize) -> Option<PatternMatch> {
        let (mut captures, mut backtrack_stack) = (vec![0..0; self.is_position.len()], Vec::new());
        for start in from..=if self.is_anchored { from } else { text.len() } {
            let (mut item, mut pos) = (0, Some(start));
            while let Some(current) = pos {
                let Some(pattern_item) = self.items.get(item) else {
                    return Some(PatternMatch { whole: start..current, captures });
                };
                let (ends, scanned) = pattern_item.ends(text, current, &mut captures);
                *steps = steps.saturating_sub(1 + scanned / BYTES_PER_STEP);
                if *steps == 0 {
                    return None;
                }
                backtrack_stack.push(BacktrackPoint { item, ends });
                (item, pos) = self.backtrack(&mut backtrack_stack, text);
            }
        }
        None
    }

    /// Returns the item and position at which to continue: after the latest backtrack point that has an untried end.
    fn backtrack(
        &self,
        backtrack_stack: &mut Vec<BacktrackPoint>,
        text: &[u8],
    ) -> (usize, Option<usize>) {
        while let Some(BacktrackPoint { item, ends }) = backtrack_stack.last_mut() {
            let end = match &self.items[*item] {
                PatternItem::Repeat { set, is_lazy: true, .. } => ends.next().inspect(|end| {
                    if text.get(*end).is_some_and(|byte| set.contains(*byte)) {
                        ends.end += 1;
                    }
                }),
                _ => ends.next_back(),
            };
            if end.is_some() {
                return (*item + 1, end);
            }
            backtrack_stack.pop();
        }
        (0, None)
    }
}

impl PatternItem {
    /// Returns the possible end positions for a given start, and the number of bytes scanned. A lazy repetition grows
    /// during backtracking.
    fn ends(
        &self,
        text: &[u8],
        pos: usize,
        captures: &mut [Range<usize>],
    ) -> (Range<usize>, usize) {
        let rest = &text[pos..];
        let single_end = |is_match: bool, length: usize| {
            (pos + length..pos + length + usize::from(is_match), length)
        };
        match self {
            Self::Repeat { is_lazy: true, .. } => single_end(true, 0),
            Self::Repeat { set, min, max, .. } => {
                let length = rest.iter().take(*max).take_while(|byte| set.contains(**byte)).count();
                (pos + min..pos + length + 1, length)
            }
            Self::CaptureStart(capture) => {
                captures[*capture] = pos..pos;
                single_end(true, 0)
            }
            Self::CaptureEnd(capture) => {
                captures[*capture].end = pos;
                single_end(true, 0)
            }
            Self::BackReference(capture) => {
                let earlier = &text[captures[*capture].clone()];
                single_end(rest.starts_with(earlier), earlier.len())
            }
            Self::Balanced { open, .. } if rest.first() != Some(open) => single_end(false, 0),
            Self::Balanced { open, close } => {
                let mut depth = 1;
                let closes = rest[1..].iter().position(|byte| {
                    depth += if byte == close { -1 } else { i64::from(byte == open) };
                    depth == 0
                });
                single_end(closes.is_some(), closes.map_or(rest.len(), |last| last + 2))
            }
            Self::Frontier(set) => {
                let has = |byte: Option<&u8>| set.contains(byte.copied().unwrap_or(0));
                single_end(!has(text[..pos].last()) && has(rest.first()), 0)
            }
            Self::EndAnchor => single_end(rest.is_empty(), 0),
        }
    }
}

fn check_length(pattern: &[u8]) -> Result<&[u8], PatternError> {
    let is_short = pattern.len() <= PATTERN_BYTES_MAX;
    is_short.then_some(pattern).ok_or(PatternError("longer than 64 KiB"))
}

fn repetition(set: ByteSet, quantifier: Option<u8>) -> PatternItem {
    let min = usize::from(matches!(quantifier, None | Some(b'+')));
    let max = if matches!(quantifier, None | Some(b'?')) { 1 } else { usize::MAX };
    PatternItem::Repeat { set, min, max, is_lazy: quantifier == Some(b'-') }
}

/// A bitset with one bit per byte value.
#[derive(Clone, Copy, Default)]
struct ByteSet([u128; 2]);

impl ByteSet {
    fn single(byte: u8) -> Self {
        Self::default().with([byte])
    }

    fn with(mut self, bytes: impl IntoIterator<Item = u8>) -> Self {
        for byte in bytes {
            self.0[usize::from(byte >> 7)] |= 1 << (byte & 127);
        }
        self
    }

    fn contains(self, byte: u8) -> bool {
        self.0[usize::from(byte >> 7)] >> (byte & 127) & 1 == 1
    }

    fn inverted(self, invert: bool) -> Self {
        if invert { Self(self.0.map(|bits| !bits)) } else { self }
    }

    /// Parses the set at the start of a pattern, and returns it with the rest.
    fn parse_first(pattern: &[u8]) -> Result<(Self, &[u8]), PatternError> {
        match pattern {
            [b'[', rest @ ..] => Self::parse_brackets(rest),
            [b'%', class, rest @ ..] => Ok((Self::default().with_class(*class), rest)),
            [b'.', rest @ ..] => Ok((Self::default().inverted(true), rest)),
            _ => Ok((Self::single(pattern[0]), &pattern[1..])),
        }
    }

    /// Parses a set after its opening `[`.
    fn parse_brackets(text: &[u8]) -> Result<(Self, &[u8]), PatternError> {
        let invert = text.starts_with(b"^");
        let (mut set, all) = (Self::default(), &text[usize::from(invert)..]);
        let mut rest = all;
        loop {
            (set, rest) = match rest {
                [] => return Err(PatternError("missing ']'")),
                [b']', tail @ ..] if rest.len() < all.len() => {
                    return Ok((set.inverted(invert), tail));
                }
                [b'%', class, tail @ ..] => (set.with_class(*class), tail),
                [low, b'-', high, tail @ ..] if *high != b']' => (set.with(*low..=*high), tail),
                [byte, tail @ ..] => (set.with([*byte]), tail),
            };
        }
    }

    fn with_class(self, class: u8) -> Self {
        let is_in: fn(&u8) -> bool = match class.to_ascii_lowercase() {
            b'a' => u8::is_ascii_alphabetic,
            b'c' => u8::is_ascii_control,
            b'd' => u8::is_ascii_digit,
            b'l' => u8::is_ascii_lowercase,
            b'p' => u8::is_ascii_punctuation,
            b's' => |byte| matches!(byte, b' ' | b'\t'..=b'\r'),
            b'u' => u8::is_ascii_uppercase,
            b'w' => u8::is_ascii_alphanumeric,
            b'x' => u8::is_ascii_hexdigit,
            b'z' => |byte| *byte == 0,
            _ => return self.with([class]),
        };
        self.with((0..=255).filter(|byte| is_in(byte) != class.is_ascii_uppercase()))
    }
}
