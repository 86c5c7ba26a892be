//! A serialized value inside the body of a frame. The node checks it and copies its bytes, and never builds it.
//!
//! PHP numbers the values of a body from 1, in the order in which they begin. An object or a reference that occurs
//! again is written as a link to that number: `r:N;` counts as a value itself, `R:N;` doesn't. So the links in a value
//! change when it moves to another place.
use std::borrow::Cow;

use super::number::PhpNumber;
use crate::php::PhpCursor;

/// Deepest nesting of a value: the most that PHP reads by default.
pub const NESTING_MAX: usize = 4096;
/// How deep links are looked for in what classes have written in their own way.
const CUSTOM_NESTING_MAX: usize = 16;

/// See the module.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PhpValue<'a> {
    pub(super) raw: &'a [u8],
    /// Its number in its body.
    index: usize,
    /// Whether its text may depend on that number.
    has_references: bool,
}

/// Something in a value that may depend on the value's number.
enum Relocation<'a> {
    /// `r:` or `R:`, and the number.
    Reference(&'a [u8], usize),
    /// An object that has serialized itself: `C:…:"CLASS"`, and its bytes.
    Custom(&'a [u8], &'a [u8]),
}

/// Reads the values of a body one after the other, and counts them.
#[derive(Clone, Debug)]
pub(super) struct ValueScanner<'a> {
    pub(super) cursor: PhpCursor<'a>,
    /// The number of the last value that has begun.
    count: usize,
    /// Whether `count` may be too low, because values in the bytes of a class count, too.
    is_count_inexact: bool,
}

impl<'a> ValueScanner<'a> {
    /// `preceding`: how many values stand before the text.
    pub(super) fn new(raw: &'a [u8], preceding: usize) -> Self {
        Self { cursor: PhpCursor::new(raw), count: preceding, is_count_inexact: false }
    }

    /// Enters an array, and returns how many entries it has.
    pub(super) fn array(&mut self) -> Option<usize> {
        self.count += 1;
        self.cursor.skip(b"a:")?;
        self.cursor.entry_count()
    }

    /// The key of an entry.
    pub(super) fn key(&mut self) -> Option<&'a [u8]> {
        self.cursor.key().filter(|key| is_valid_scalar(key))
    }

    /// The next value; `None` if PHP couldn't read it.
    pub(super) fn value(&mut self) -> Option<PhpValue<'a>> {
        let (start, index, mut has_references) = (self.cursor.position(), self.count + 1, false);
        self.walk(|_, _| has_references = true)?;
        Some(PhpValue { raw: self.cursor.since(start), index, has_references })
    }

    /// Goes over one value, and tells each landmark with the place of its text.
    fn walk(
        &mut self,
        mut visit: impl FnMut(Relocation<'a>, std::ops::Range<usize>),
    ) -> Option<()> {
        // For each open array or object, the entries that haven't begun.
        let mut open: Vec<usize> = Vec::new();
        loop {
            let (start, kind) = (self.cursor.position(), self.cursor.peek()?);
            match kind {
                b'a' => open.push(self.array()?),
                b'O' => open.push(self.cursor.class().and_then(|_| self.cursor.entry_count())?),
                b'C' => {
                    let custom = Relocation::Custom(self.cursor.class()?, self.cursor.braced()?);
                    self.is_count_inexact = true;
                    visit(custom, start..self.cursor.position());
                }
                b'r' | b'R' => {
                    let exists = |target: &usize| {
                        *target > 0 && (*target <= self.count || self.is_count_inexact)
                    };
                    let target = self.cursor.back_reference().filter(exists)?;
                    visit(
                        Relocation::Reference(&self.cursor.since(start)[..2], target),
                        start..self.cursor.position(),
                    );
                }
                _ => drop(self.cursor.scalar().filter(|scalar| is_valid_scalar(scalar))?),
            }
            self.count += usize::from(!matches!(kind, b'a' | b'R'));
            if open.len() > NESTING_MAX {
                return None;
            }
            while open.pop_if(|remaining| *remaining == 0).is_some() {
                self.cursor.skip(b"}")?;
            }
            let Some(remaining) = open.last_mut() else { return Some(()) };
            *remaining -= 1;
            self.key()?;
        }
    }
}

impl<'a> PhpValue<'a> {
    /// The value of a field that is missing.
    pub(super) const NULL: Self = Self { raw: b"N;", index: 1, has_references: false };

    /// Its bytes, if it is a string.
    pub(super) fn string(self) -> Option<&'a [u8]> {
        parse_string(self.raw)
    }

    /// The name that it gives as the key of an array, where `"123"`, `123` and `123.0` are the same.
    pub(super) fn name(self) -> Option<Cow<'a, [u8]>> {
        if let Some(string) = self.string() {
            return Some(string.into());
        }
        let number = PhpNumber::parse_operand(self.raw).filter(|_| self.raw != Self::NULL.raw)?;
        Some(number.truncated().to_string().into_bytes().into())
    }

    /// Its entries' values, if it is an array.
    pub(super) fn elements(self) -> Option<impl Iterator<Item = Self> + Clone + use<'a>> {
        let mut scanner = ValueScanner::new(self.raw, self.index - 1);
        let count = scanner.array()?;
        Some((0..count).map_while(move |_| scanner.key().and_then(|_| scanner.value())))
    }

    /// The bytes that PHP writes for this value alone.
    pub(super) fn to_standalone(self) -> Option<Vec<u8>> {
        let mut standalone = Vec::with_capacity(self.raw.len());
        self.write_at_index(1, &mut standalone).map(|()| standalone)
    }

    /// Appends it for a place where it has another number. `None` if it has a link to a value outside it.
    pub(super) fn write_at_index(self, index: usize, out: &mut Vec<u8>) -> Option<()> {
        if !self.has_references {
            out.extend_from_slice(self.raw);
            return Some(());
        }
        Renumbering { old: self.index, new: index }.copy(self.raw, 0, out)
    }
}

/// The number of a value before and after a move.
#[derive(Clone, Copy)]
struct Renumbering {
    old: usize,
    new: usize,
}

impl Renumbering {
    /// `None` unless `text` is one value whose links all stay within the value that moves.
    fn copy(self, raw: &[u8], depth: usize, out: &mut Vec<u8>) -> Option<()> {
        let mut scanner = ValueScanner { is_count_inexact: true, ..ValueScanner::new(raw, 0) };
        let (mut copied, mut is_self_contained) = (0, true);
        scanner.walk(|relocation, range| {
            out.extend_from_slice(&raw[copied..range.start]);
            copied = range.end;
            match relocation {
                Relocation::Reference(kind, target) => {
                    let moved =
                        target.checked_sub(self.old).and_then(|it| it.checked_add(self.new));
                    is_self_contained &= moved.is_some();
                    out.extend_from_slice(kind);
                    out.extend_from_slice(format!("{};", moved.unwrap_or_default()).as_bytes());
                }
                Relocation::Custom(class, bytes) => {
                    let bytes = self.copy_custom(bytes, depth);
                    out.extend_from_slice(class);
                    out.extend_from_slice(format!(":{}:{{", bytes.len()).as_bytes());
                    out.extend_from_slice(&bytes);
                    out.push(b'}');
                }
            }
        })?;
        out.extend_from_slice(&raw[copied..]);
        (is_self_contained && scanner.cursor.peek().is_none()).then_some(())
    }

    /// Most classes write their bytes with `serialize`, whose numbers then go on from those outside. Others stay.
    fn copy_custom(self, bytes: &[u8], depth: usize) -> Cow<'_, [u8]> {
        let mut moved = Vec::new();
        match depth < CUSTOM_NESTING_MAX && self.copy(bytes, depth + 1, &mut moved).is_some() {
            true => moved.into(),
            false => bytes.into(),
        }
    }
}

/// The bytes of a serialized string.
pub(super) fn parse_string(serialized: &[u8]) -> Option<&[u8]> {
    PhpCursor::new(serialized.strip_prefix(b"s:")?).quoted()
}

/// Whether a truth value or a number is one. A client that can't unserialize an event ends its process.
fn is_valid_scalar(scalar: &[u8]) -> bool {
    match scalar[0] {
        b'b' => matches!(scalar, b"b:0;" | b"b:1;"),
        b'i' | b'd' => PhpNumber::parse(scalar).is_some(),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(raw: &str, preceding: usize) -> Option<PhpValue<'_>> {
        ValueScanner::new(raw.as_bytes(), preceding).value()
    }

    fn standalone(raw: &str, preceding: usize) -> Option<String> {
        String::from_utf8(scan(raw, preceding)?.to_standalone()?).ok()
    }

    #[test]
    fn references_are_renumbered_but_strings_that_resemble_them_are_not() {
        let array_with = |object: usize, number: usize| {
            format!(
                r#"a:4:{{i:0;O:1:"A":1:{{s:1:"x";i:5;}}i:1;r:{object};i:2;R:{number};i:3;s:5:"r:10;";}}"#
            )
        };
        assert_eq!(standalone(&array_with(10, 11), 8), Some(array_with(2, 3)));
        assert_eq!(standalone(&array_with(8, 11), 8), None, "it leads outside");
        assert_eq!(scan(&array_with(10, 13), 8), None, "it leads to a later value");
    }

    #[test]
    fn references_in_custom_serialized_objects_are_renumbered_and_the_length_is_updated() {
        let moved = standalone(r#"C:1:"A":31:{a:2:{i:0;O:1:"B":0:{}i:1;r:11;}}"#, 8);
        assert_eq!(moved.as_deref(), Some(r#"C:1:"A":30:{a:2:{i:0;O:1:"B":0:{}i:1;r:3;}}"#));
        let opaque = r#"C:1:"A":6:{r:11;x}"#;
        assert_eq!(standalone(opaque, 8).as_deref(), Some(opaque));
    }

    #[test]
    fn input_that_php_cannot_unserialize_is_rejected() {
        let nested =
            |depth| ["a:1:{i:0;".repeat(depth), "N;".to_owned(), "}".repeat(depth)].concat();
        assert!(scan(&nested(NESTING_MAX), 0).is_some() && scan(r#"E:3:"A:B";"#, 0).is_some());
        for raw in [
            &*nested(NESTING_MAX + 1),
            "",
            "i:1",
            "i:;",
            "i:1.5;",
            "b:2;",
            "d:x;",
            "d:inf;",
            "a:1:{}",
            "a:0:{i:0;N;}",
            "a:1:{i:x;N;}",
            "a:1:{d:1;N;}",
            "a:1:{i:0;r:0;}",
            "a:18446744073709551615:{",
            r#"s:5:"a";"#,
        ] {
            assert_eq!(scan(raw, 0), None, "{raw}");
        }
    }

    #[test]
    fn numeric_names_are_normalized() {
        let name = |raw| scan(raw, 0).and_then(PhpValue::name).map(Cow::into_owned);
        for raw in [r#"s:3:"123";"#, "i:123;", "d:123;", "d:123.9;"] {
            assert_eq!(name(raw), Some(b"123".to_vec()), "{raw}");
        }
        assert_eq!([name("N;"), name("a:0:{}")], [None, None]);
    }
}
