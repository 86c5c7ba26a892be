//! A validated value that stays serialized. Its back-references are renumbered when it moves to another position.
use std::borrow::Cow;

use crate::tokenizer::Token;
use crate::walker::{Visit, Walker};
use crate::{PhpKey, PhpScalar, PhpWriter};

/// Maximum nesting depth of a value. It is PHP's default limit.
pub const NESTING_MAX: usize = 4096;
/// Maximum depth at which back-references are searched for in custom-serialized objects.
const CUSTOM_NESTING_MAX: usize = 16;

/// A validated slice that contains one serialized value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PhpValue<'a> {
    raw: &'a [u8],
    /// The value's index in the input that it was read from.
    index: usize,
    /// Whether the bytes may depend on that index.
    has_references: bool,
}

impl<'a> PhpValue<'a> {
    /// The value `null`.
    pub const NULL: Self = Self { raw: crate::NULL, index: 1, has_references: false };

    /// Reads the value at the start of the input. Returns `None` if PHP couldn't unserialize it.
    pub fn parse(input: &'a [u8]) -> Option<Self> {
        Self::read(&mut Walker::new(input, 0))
    }

    /// Reads the array at the start of the input, and visits its entries in the same pass. Returns `None` if it isn't
    /// an array that PHP could unserialize.
    pub fn parse_entries(input: &'a [u8], mut visit: impl FnMut(PhpKey<'a>, Self)) -> Option<()> {
        let mut walker = Walker::new(input, 0);
        for _ in 0..walker.enter_array()? {
            visit(walker.tokens.key()?, Self::read(&mut walker)?);
        }
        walker.tokens.end()
    }

    fn read(walker: &mut Walker<'a>) -> Option<Self> {
        let (input, index, mut has_references) = (walker.tokens.rest, walker.count + 1, false);
        walker.walk(NESTING_MAX, |Visit { token, .. }| {
            has_references |= matches!(token, Token::BackReference(..) | Token::Custom { .. });
        })?;
        Some(Self { raw: &input[..input.len() - walker.tokens.rest.len()], index, has_references })
    }

    /// The serialized bytes, as they were read.
    pub fn raw(self) -> &'a [u8] {
        self.raw
    }

    /// Returns the contents if the value is a string.
    pub fn string(self) -> Option<&'a [u8]> {
        let PhpScalar::String(string) = PhpScalar::parse(self.raw)? else { return None };
        Some(string)
    }

    /// Converts the value to the name of a channel or variable, as PHP converts array keys: `"123"`, `123` and `123.0`
    /// are equal.
    pub fn name(self) -> Option<Cow<'a, [u8]>> {
        let integer = match PhpScalar::parse(self.raw)? {
            PhpScalar::String(string) => return Some(string.into()),
            PhpScalar::Number(number) => number.truncated(),
            PhpScalar::Bool(flag) => flag.into(),
            PhpScalar::Null | PhpScalar::EnumCase => return None,
        };
        Some(integer.to_string().into_bytes().into())
    }

    /// Returns the elements if the value is an array.
    pub fn elements(self) -> Option<impl Iterator<Item = Self> + Clone + use<'a>> {
        let mut walker = Walker::new(self.raw, self.index - 1);
        let count = walker.enter_array()?;
        Some(
            (0..count)
                .map_while(move |_| walker.tokens.key().and_then(|_| Self::read(&mut walker))),
        )
    }

    /// Returns the bytes that PHP would write if it serialized only this value.
    pub fn to_standalone(self) -> Option<Vec<u8>> {
        let mut writer = PhpWriter::with_capacity(self.raw.len());
        self.write_at_index(1, &mut writer).map(|()| writer.finish())
    }

    /// Writes the value, renumbered for a new index. Returns `None` if it references a value outside itself.
    pub fn write_at_index(self, index: usize, writer: &mut PhpWriter) -> Option<()> {
        if !self.has_references {
            writer.raw(self.raw);
            return Some(());
        }
        Renumbering { old: self.index, new: index }.copy(self.raw, 0, writer)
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
    fn copy(self, raw: &[u8], depth: usize, writer: &mut PhpWriter) -> Option<()> {
        let mut walker = Walker::new(raw, 0);
        walker.is_count_inexact = true;
        let (mut copied, mut is_self_contained) = (0, true);
        walker.walk(NESTING_MAX, |Visit { token, range, .. }| {
            match token {
                Token::Scalar(_) | Token::Compound { .. } => return,
                Token::BackReference(kind, target) => {
                    let moved =
                        target.checked_sub(self.old).and_then(|it| it.checked_add(self.new));
                    is_self_contained &= moved.is_some();
                    writer.raw(&raw[copied..range.start]);
                    writer.back_reference(kind, moved.unwrap_or_default());
                }
                Token::Custom { class, payload } => {
                    writer.raw(&raw[copied..range.start]);
                    writer.custom(class, &self.copy_custom(payload, depth));
                }
            }
            copied = range.end;
        })?;
        writer.raw(&raw[copied..]);
        (is_self_contained && walker.tokens.rest.is_empty()).then_some(())
    }

    /// Most classes produce their payload with `serialize`, whose indexes continue those of the enclosing value. Other
    /// payloads are left unchanged.
    fn copy_custom(self, bytes: &[u8], depth: usize) -> Cow<'_, [u8]> {
        let mut moved = PhpWriter::default();
        match depth < CUSTOM_NESTING_MAX && self.copy(bytes, depth + 1, &mut moved).is_some() {
            true => moved.finish().into(),
            false => bytes.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(raw: &str, preceding: usize) -> Option<PhpValue<'_>> {
        PhpValue::read(&mut Walker::new(raw.as_bytes(), preceding))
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
