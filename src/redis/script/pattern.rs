//! Lua's patterns, as section 5.4.1 of its manual for 5.1 describes them. Lua's own matcher can't be stopped, and a short
//! pattern can keep it busy for years. This one pays for each step, and keeps its alternatives off the call stack.
use std::ops::Range;

use thiserror::Error;

/// As in Lua.
const CAPTURES_MAX: usize = 32;
/// Looking at so many bytes in a row counts as one step.
const BYTES_OF_A_STEP: usize = 8;
/// Bytes of a pattern.
const PATTERN_BYTES_MAX: usize = 64 << 10;

/// Why a text is no pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[error("malformed pattern ({0})")]
pub(super) struct NoPattern(&'static str);

/// A pattern that was read.
pub(super) struct LuaPattern {
    is_anchored: bool,
    items: Vec<PatternItem>,
    /// For each capture, whether it gives a position instead of a text.
    pub(super) is_position: Vec<bool>,
}

enum PatternItem {
    /// Bytes of a set; as many as possible, or as few.
    Run {
        set: ByteSet,
        least: usize,
        most: usize,
        is_lazy: bool,
    },
    Open(usize),
    Close(usize),
    /// The text of an earlier capture.
    Again(usize),
    Balanced {
        open: u8,
        close: u8,
    },
    Frontier(ByteSet),
    End,
}

/// Where a pattern fits.
pub(super) struct PatternFit {
    pub(super) whole: Range<usize>,
    pub(super) captures: Vec<Range<usize>>,
}

/// A run that can still be tried with other lengths.
struct OpenRun {
    item: usize,
    /// The ends that aren't tried yet.
    ends: Range<usize>,
}

impl LuaPattern {
    /// A pattern in which no byte has a special meaning.
    pub(super) fn plain(text: &[u8]) -> Result<Self, NoPattern> {
        let one = |byte: &u8| run(ByteSet::of(*byte), None);
        let items = short(text)?.iter().map(one).collect();
        Ok(Self { is_anchored: false, items, is_position: Vec::new() })
    }

    pub(super) fn parse(text: &[u8]) -> Result<Self, NoPattern> {
        let is_anchored = short(text)?.starts_with(b"^");
        let mut rest = &text[usize::from(is_anchored)..];
        let (mut items, mut is_position, mut open) = (Vec::new(), Vec::new(), Vec::new());
        while !rest.is_empty() {
            let (item, behind) = match rest {
                [b'(', ..] if is_position.len() == CAPTURES_MAX => {
                    return Err(NoPattern("too many captures"));
                }
                [b'(', behind @ ..] => {
                    open.push(is_position.len());
                    is_position.push(behind.starts_with(b")"));
                    (PatternItem::Open(is_position.len() - 1), behind)
                }
                [b')', behind @ ..] => {
                    let capture = open.pop().ok_or(NoPattern("')' without '('"))?;
                    (PatternItem::Close(capture), behind)
                }
                [b'$'] => (PatternItem::End, &[][..]),
                [b'%', b'b', open, close, behind @ ..] => {
                    (PatternItem::Balanced { open: *open, close: *close }, behind)
                }
                [b'%', b'f', b'[', set @ ..] => {
                    let (set, behind) = ByteSet::in_brackets(set)?;
                    (PatternItem::Frontier(set), behind)
                }
                [b'%', b'b' | b'f', ..] | [b'%'] => {
                    return Err(NoPattern("something is missing behind '%'"));
                }
                [b'%', digit @ b'0'..=b'9', behind @ ..] => {
                    let capture = usize::from(digit.wrapping_sub(b'1'));
                    if is_position.get(capture) != Some(&false) || open.contains(&capture) {
                        return Err(NoPattern("invalid capture index"));
                    }
                    (PatternItem::Again(capture), behind)
                }
                _ => {
                    let (set, behind) = ByteSet::first_of(rest)?;
                    let sign = behind.first().copied().filter(|sign| b"*+-?".contains(sign));
                    (run(set, sign), &behind[usize::from(sign.is_some())..])
                }
            };
            items.push(item);
            rest = behind;
        }
        match open.is_empty() {
            true => Ok(Self { is_anchored, items, is_position }),
            false => Err(NoPattern("unfinished capture")),
        }
    }

    /// The first fit that begins at `from` or later. Takes what it needs from `steps`, and gives up when none is left.
    pub(super) fn find(&self, text: &[u8], from: usize, steps: &mut usize) -> Option<PatternFit> {
        let (mut captures, mut runs) = (vec![0..0; self.is_position.len()], Vec::new());
        for start in from..=if self.is_anchored { from } else { text.len() } {
            let (mut item, mut at) = (0, Some(start));
            while let Some(here) = at {
                let Some(wanted) = self.items.get(item) else {
                    return Some(PatternFit { whole: start..here, captures });
                };
                let (ends, looked_at) = wanted.ends(text, here, &mut captures);
                *steps = steps.saturating_sub(1 + looked_at / BYTES_OF_A_STEP);
                if *steps == 0 {
                    return None;
                }
                runs.push(OpenRun { item, ends });
                (item, at) = self.next_try(&mut runs, text);
            }
        }
        None
    }

    /// The item and the place to go on with: behind the latest run that has an end left.
    fn next_try(&self, runs: &mut Vec<OpenRun>, text: &[u8]) -> (usize, Option<usize>) {
        while let Some(OpenRun { item, ends }) = runs.last_mut() {
            let end = match &self.items[*item] {
                PatternItem::Run { set, is_lazy: true, .. } => ends.next().inspect(|end| {
                    if text.get(*end).is_some_and(|byte| set.has(*byte)) {
                        ends.end += 1;
                    }
                }),
                _ => ends.next_back(),
            };
            if end.is_some() {
                return (*item + 1, end);
            }
            runs.pop();
        }
        (0, None)
    }
}

impl PatternItem {
    /// Where it can end if it begins at `at`, and how many bytes were looked at. A lazy run grows when it is tried.
    fn ends(&self, text: &[u8], at: usize, captures: &mut [Range<usize>]) -> (Range<usize>, usize) {
        let rest = &text[at..];
        let only =
            |fits: bool, length: usize| (at + length..at + length + usize::from(fits), length);
        match self {
            Self::Run { is_lazy: true, .. } => only(true, 0),
            Self::Run { set, least, most, .. } => {
                let length = rest.iter().take(*most).take_while(|byte| set.has(**byte)).count();
                (at + least..at + length + 1, length)
            }
            Self::Open(capture) => {
                captures[*capture] = at..at;
                only(true, 0)
            }
            Self::Close(capture) => {
                captures[*capture].end = at;
                only(true, 0)
            }
            Self::Again(capture) => {
                let earlier = &text[captures[*capture].clone()];
                only(rest.starts_with(earlier), earlier.len())
            }
            Self::Balanced { open, .. } if rest.first() != Some(open) => only(false, 0),
            Self::Balanced { open, close } => {
                let mut depth = 1;
                let closes = rest[1..].iter().position(|byte| {
                    depth += if byte == close { -1 } else { i64::from(byte == open) };
                    depth == 0
                });
                only(closes.is_some(), closes.map_or(rest.len(), |last| last + 2))
            }
            Self::Frontier(set) => {
                let has = |byte: Option<&u8>| set.has(byte.copied().unwrap_or(0));
                only(!has(text[..at].last()) && has(rest.first()), 0)
            }
            Self::End => only(rest.is_empty(), 0),
        }
    }
}

fn short(pattern: &[u8]) -> Result<&[u8], NoPattern> {
    let is_short = pattern.len() <= PATTERN_BYTES_MAX;
    is_short.then_some(pattern).ok_or(NoPattern("longer than 64 KiB"))
}

fn run(set: ByteSet, sign: Option<u8>) -> PatternItem {
    let least = usize::from(matches!(sign, None | Some(b'+')));
    let most = if matches!(sign, None | Some(b'?')) { 1 } else { usize::MAX };
    PatternItem::Run { set, least, most, is_lazy: sign == Some(b'-') }
}

/// One bit for each byte.
#[derive(Clone, Copy, Default)]
struct ByteSet([u128; 2]);

impl ByteSet {
    fn of(byte: u8) -> Self {
        Self::default().with([byte])
    }

    fn with(mut self, bytes: impl IntoIterator<Item = u8>) -> Self {
        for byte in bytes {
            self.0[usize::from(byte >> 7)] |= 1 << (byte & 127);
        }
        self
    }

    fn has(self, byte: u8) -> bool {
        self.0[usize::from(byte >> 7)] >> (byte & 127) & 1 == 1
    }

    fn inverted(self, invert: bool) -> Self {
        if invert { Self(self.0.map(|bits| !bits)) } else { self }
    }

    /// The set with which a pattern begins, and the rest.
    fn first_of(pattern: &[u8]) -> Result<(Self, &[u8]), NoPattern> {
        match pattern {
            [b'[', rest @ ..] => Self::in_brackets(rest),
            [b'%', class, rest @ ..] => Ok((Self::default().with_class(*class), rest)),
            [b'.', rest @ ..] => Ok((Self::default().inverted(true), rest)),
            _ => Ok((Self::of(pattern[0]), &pattern[1..])),
        }
    }

    /// Reads what follows `[`.
    fn in_brackets(text: &[u8]) -> Result<(Self, &[u8]), NoPattern> {
        let invert = text.starts_with(b"^");
        let (mut set, all) = (Self::default(), &text[usize::from(invert)..]);
        let mut rest = all;
        loop {
            (set, rest) = match rest {
                [] => return Err(NoPattern("missing ']'")),
                [b']', behind @ ..] if rest.len() < all.len() => {
                    return Ok((set.inverted(invert), behind));
                }
                [b'%', class, behind @ ..] => (set.with_class(*class), behind),
                [low, b'-', high, behind @ ..] if *high != b']' => (set.with(*low..=*high), behind),
                [byte, behind @ ..] => (set.with([*byte]), behind),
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
