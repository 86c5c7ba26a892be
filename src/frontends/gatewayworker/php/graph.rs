//! Parses a serialized PHP value far enough to find its arrays. Everything else stays in serialized form.
//!
//! PHP numbers values in serialization order, starting at 1; keys don't count. `r:N;` is the same object as value N,
//! and counts as a value itself. `R:N;` is a reference to value N, and doesn't count.
use thiserror::Error;

use orbweb_php::PhpCursor;

/// Maximum nesting depth.
pub(super) const DEPTH_MAX: usize = 128;

/// The input isn't a serialized value that this node can parse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "not a serialized PHP value, or nested deeper than {DEPTH_MAX} levels: error at byte {offset}"
)]
pub(crate) struct ParseError {
    offset: usize,
}

/// A value and all values nested in it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Graph<'a> {
    /// Value N is at index N - 1.
    pub(super) values: Vec<GraphValue<'a>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum GraphValue<'a> {
    /// A value that contains no others, in serialized form.
    Scalar(&'a [u8]),
    /// An array, or an object if it has a class.
    Compound { class: Option<&'a [u8]>, entries: Entries<'a> },
    /// The same object as the value with this number.
    ObjectRef(usize),
}

/// Serialized keys, each with the location of its value.
pub(super) type Entries<'a> = Vec<(&'a [u8], ValueRef)>;

/// The location of an entry's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueRef {
    /// The value is serialized in place, and has this number.
    Inline(usize),
    /// A reference to the value with this number.
    Reference(usize),
}

impl<'a> Graph<'a> {
    pub(crate) fn parse(input: &'a [u8]) -> Result<Self, ParseError> {
        let mut parser = Parser { cursor: PhpCursor::new(input), values: Vec::new() };
        let root = parser.value(0);
        let complete = root == Some(ValueRef::Inline(1)) && parser.cursor.peek().is_none();
        let count = parser.values.len();
        let in_range = |number: &usize| (1..=count).contains(number);
        let references_valid = parser.values.iter().all(|value| match value {
            GraphValue::Scalar(_) => true,
            GraphValue::ObjectRef(number) => in_range(number),
            GraphValue::Compound { entries, .. } => {
                entries.iter().all(|(_, value_ref)| match value_ref {
                    ValueRef::Inline(_) => true,
                    ValueRef::Reference(number) => in_range(number),
                })
            }
        });
        match complete && references_valid {
            true => Ok(Self { values: parser.values }),
            false => Err(ParseError { offset: parser.cursor.position() }),
        }
    }

    pub(super) fn value(&self, number: usize) -> &GraphValue<'a> {
        &self.values[number - 1]
    }

    /// The entries of a value, if it is an array.
    pub(super) fn array(&self, value_ref: ValueRef) -> Option<(usize, &Entries<'a>)> {
        let (ValueRef::Inline(number) | ValueRef::Reference(number)) = value_ref;
        match self.value(number) {
            GraphValue::Compound { class: None, entries } => Some((number, entries)),
            _ => None,
        }
    }
}

struct Parser<'a> {
    cursor: PhpCursor<'a>,
    values: Vec<GraphValue<'a>>,
}

impl<'a> Parser<'a> {
    fn value(&mut self, depth: usize) -> Option<ValueRef> {
        let (start, kind) = (self.cursor.position(), self.cursor.peek()?);
        if kind == b'R' {
            return Some(ValueRef::Reference(self.cursor.back_reference()?));
        }
        // Reserves the value's number before its nested values get theirs.
        let number = self.values.len() + 1;
        self.values.push(GraphValue::Scalar(b""));
        let value = match kind {
            b'r' => GraphValue::ObjectRef(self.cursor.back_reference()?),
            b'a' => {
                self.cursor.skip(b"a:")?;
                GraphValue::Compound { class: None, entries: self.entries(depth)? }
            }
            b'O' => GraphValue::Compound {
                class: Some(self.cursor.class()?),
                entries: self.entries(depth)?,
            },
            b'C' => {
                self.cursor.class()?;
                self.cursor.braced()?;
                GraphValue::Scalar(self.cursor.since(start))
            }
            _ => GraphValue::Scalar(self.cursor.scalar()?),
        };
        self.values[number - 1] = value;
        Some(ValueRef::Inline(number))
    }

    /// Parses `COUNT:{KEY VALUE …}`.
    fn entries(&mut self, depth: usize) -> Option<Entries<'a>> {
        let count = self.cursor.entry_count()?;
        if depth >= DEPTH_MAX {
            return None;
        }
        let mut entries = Vec::new();
        for _ in 0..count {
            entries.push((self.cursor.key()?, self.value(depth + 1)?));
        }
        self.cursor.skip(b"}")?;
        Some(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_numbered_as_in_php() {
        let input =
            br#"a:4:{i:0;O:3:"Foo":1:{s:1:"x";i:5;}s:1:"a";r:2;s:1:"b";R:3;i:1;C:1:"B":3:{";}}}"#;
        let graph = Graph::parse(input).expect("a value");
        let (_, entries) = graph.array(ValueRef::Inline(1)).expect("an array");
        let value_refs: Vec<_> = entries.iter().map(|(_, value_ref)| *value_ref).collect();
        let expected =
            [ValueRef::Inline(2), ValueRef::Inline(4), ValueRef::Reference(3), ValueRef::Inline(5)];
        assert_eq!(value_refs, expected);
        assert_eq!(graph.value(4), &GraphValue::ObjectRef(2));
        assert_eq!(graph.value(5), &GraphValue::Scalar(br#"C:1:"B":3:{";}}"#));
    }

    #[test]
    fn malformed_input_is_an_error() {
        let deep = [b"a:1:{i:0;".repeat(200), b"N;".to_vec(), b"}".repeat(200)].concat();
        for input in [
            &b""[..],
            b"i:1",
            b"x",
            b"a:1:{}",
            b"a:0:{}x",
            b"a:1:{i:0;R:9;}",
            b"a:1:{i:0;r:0;}",
            b"s:5:\"a\";",
            b"s:18446744073709551615:\"a\";",
            b"a:1:{d:1;N;}",
            b"R:1;",
            &deep,
        ] {
            assert!(Graph::parse(input).is_err(), "{}", String::from_utf8_lossy(input));
        }
    }
}
