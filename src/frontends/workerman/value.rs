//! A serialized PHP value inside a frame body. The node validates it and copies its bytes, but never deserializes it.
//!
//! PHP indexes the values of a body from 1, in the order in which they start. A repeated object or reference is written
//! as a back-reference to that index: `r:N;` counts as a value itself, `R:N;` doesn't. So the back-references in a
//! value must be renumbered when it moves to another position.
use std::borrow::Cow;

use super::number::PhpNumber;
use orbweb_php::PhpCursor;

/// Maximum nesting depth of a value. It is PHP's default limit.
pub const NESTING_MAX: usize = 4096;
/// Maximum depth at which back-references are searched for in custom-serialized objects.
const CUSTOM_NESTING_MAX: usize = 16;

/// A validated slice that contains one serialized value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PhpValue<'a> {
    pub(super) raw: &'a [u8],
    /// The value's index in its body.
    index: usize,
    /// Whether the bytes may depend on that index.
    has_references: bool,
}

/// A part of a value that may need rewriting when the value's index changes.
enum Relocation<'a> {
    /// A back-reference: `r:` or `R:`, and the target index.
    Reference(&'a [u8], usize),
    /// A custom-serialized object: `C:…:"CLASS"`, and its payload.
    Custom(&'a [u8], &'a [u8]),
}

/// Scans the values of a body in sequence and counts them.
#[derive(Clone, Debug)]
pub(super) struct ValueScanner<'a> {
    pub(super) cursor: PhpCursor<'a>,
    /// The index of the last value that has started.
    count: usize,
    /// Whether `count` may be too low, because values inside custom-serialized objects count, too.
    is_count_inexact: bool,
}

impl<'a> ValueScanner<'a> {
    /// Creates a scanner for input that follows the given number of values.
    pub(super) fn new(raw: &'a [u8], preceding: usize) -> Self {
        Self { cursor: PhpCursor::new(raw), count: preceding, is_count_inexact: false }
    }

    /// Enters an array and returns its number of entries.
    pub(super) fn array(&mut self) -> Option<usize> {
        self.count += 1;
        self.cursor.skip(b"a:")?;
        self.cursor.entry_count()
    }

    /// Reads the key of an entry.
    pub(super) fn key(&mut self) -> Option<&'a [u8]> {
        self.cursor.key().filter(|key| is_valid_scalar(key))
    }

    /// Reads the next value. Returns `None` if PHP couldn't unserialize it.
    pub(super) fn value(&mut self) -> Option<PhpValue<'a>> {
        let (start, index, mut has_references) = (self.cursor.position(), self.count + 1, false);
        self.walk(|_, _| has_references = true)?;
        Some(PhpValue { raw: self.cursor.since(start), index, has_references })
    }

    /// Walks one value, and passes each relocation with its byte range to the callback.
    fn walk(
        &mut self,
        mut visit: impl FnMut(Relocation<'a>, std::ops::Range<usize>),
    ) -> Option<()> {
        // The number of remaining entries of each open array or object.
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

    /// Returns the contents if the value is a string.
    pub(super) fn string(self) -> Option<&'a [u8]> {
        parse_string(self.raw)
    }

    /// Converts the value to a name, as PHP converts array keys: `"123"`, `123` and `123.0` are equal.
    pub(super) fn name(self) -> Option<Cow<'a, [u8]>> {
        if let Some(string) = self.string() {
            return Some(string.into());
        }
        let number = PhpNumber::parse_operand(self.raw).filter(|_| self.raw != Self::NULL.raw)?;
        Some(number.truncated().to_string().into_bytes().into())
    }

    /// Returns the elements if the value is an array.
    pub(super) fn elements(self) -> Option<impl Iterator<Item = Self> + Clone + use<'a>> {
        let mut scanner = ValueScanner::new(self.raw, self.index - 1);
        let count = scanner.array()?;
        Some((0..count).map_while(move |_| scanner.key().and_then(|_| scanner.value())))
    }

    /// Returns the bytes that PHP would write for this value on its own.
    pub(super) fn to_standalone(self) -> Option<Vec<u8>> {
        let mut standalone = Vec::with_capacity(self.raw.len());
        self.write_at_index(1, &mut standalone).map(|()| standalone)
    }

    /// Appends the value, renumbered for a new index. Returns `None` if it references a value outside itself.
    pub(super) fn write_at_index(self, index: usize, out: &mut Vec<u8>) -> Option<()> {
        if !self.has_references {
            out.extend_from_slice(self.raw);
            return Some(());
        }
        Renumbering { old: self.index, new: index }.copy(self.raw, 0, out)
    }
}

/// The index of a value before and after a move.
#[derive(Clone, Copy)]
struct Renumbering {
    old: usize,
    new: usize,
}

impl Renumbering {
    /// Returns `None` unless the input is exactly one value whose back-references all stay within the moved value.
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

    /// Most classes produce their payload with `serialize`, whose indexes continue those of the enclosing value. Other
    /// payloads are left unchanged.
    fn copy_custom(self, bytes: &[u8], depth: usize) -> Cow<'_, [u8]> {
        let mut moved = Vec::new();
        match depth < CUSTOM_NESTING_MAX && self.copy(bytes, depth + 1, &mut moved).is_some() {
            true => moved.into(),
            false => bytes.into(),
        }
    }
}

/// Returns the contents of a serialized string.
pub(super) fn parse_string(serialized: &[u8]) -> Option<&[u8]> {
    PhpCursor::new(serialized.strip_prefix(b"s:")?).quoted()
}

/// Whether a boolean or number is well-formed. A client process exits if it can't unserialize an event.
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
        assert_eq!(standalone(&array_with(8, 11), 8), None, "a reference to an outside value");
        assert_eq!(scan(&array_with(10, 13), 8), None, "a reference to a later value");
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
