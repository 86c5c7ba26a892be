//! Reads a serialized value far enough to find its arrays. What else is in it stays as it was written.
//!
//! PHP numbers the values in the order in which they are written, from 1; keys don't count. `r:N;` is the same
//! object as value N, and counts as a value itself. `R:N;` is a reference to value N, and doesn't count.
use thiserror::Error;

use crate::php::PhpCursor;

/// Deepest nesting.
pub(super) const DEPTH_MAX: usize = 128;

/// The text isn't a serialized value that this node can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("not a value of PHP's `serialize`, or nested deeper than {DEPTH_MAX}: wrong at byte {at}")]
pub(in crate::gatewayworker) struct Unreadable {
    at: usize,
}

/// A value and all values in it.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::gatewayworker) struct Graph<'a> {
    /// Value N is at N - 1.
    pub(super) values: Vec<GraphValue<'a>>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum GraphValue<'a> {
    /// A value that contains no others, as it is written.
    Plain(&'a [u8]),
    /// An array, or an object if it has a class.
    Many { class: Option<&'a [u8]>, entries: Entries<'a> },
    /// The object with this number.
    Same(usize),
}

/// Keys, as they are written, and where their values are.
pub(super) type Entries<'a> = Vec<(&'a [u8], ValuePlace)>;

/// Where the value of an entry is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ValuePlace {
    /// Here; its number.
    Here(usize),
    /// A reference to the value with this number.
    Elsewhere(usize),
}

impl<'a> Graph<'a> {
    pub(in crate::gatewayworker) fn read(text: &'a [u8]) -> Result<Self, Unreadable> {
        let mut reader = GraphReader { cursor: PhpCursor::new(text), values: Vec::new() };
        let read = reader.value(0);
        let whole = read == Some(ValuePlace::Here(1)) && reader.cursor.peek().is_none();
        let count = reader.values.len();
        let sound = |number: &usize| (1..=count).contains(number);
        let linked = reader.values.iter().all(|value| match value {
            GraphValue::Plain(_) => true,
            GraphValue::Same(number) => sound(number),
            GraphValue::Many { entries, .. } => entries.iter().all(|(_, place)| match place {
                ValuePlace::Here(_) => true,
                ValuePlace::Elsewhere(number) => sound(number),
            }),
        });
        match whole && linked {
            true => Ok(Self { values: reader.values }),
            false => Err(Unreadable { at: reader.cursor.at() }),
        }
    }

    pub(super) fn value(&self, number: usize) -> &GraphValue<'a> {
        &self.values[number - 1]
    }

    /// The entries of a value, if it is an array.
    pub(super) fn array(&self, place: ValuePlace) -> Option<(usize, &Entries<'a>)> {
        let (ValuePlace::Here(number) | ValuePlace::Elsewhere(number)) = place;
        match self.value(number) {
            GraphValue::Many { class: None, entries } => Some((number, entries)),
            _ => None,
        }
    }
}

struct GraphReader<'a> {
    cursor: PhpCursor<'a>,
    values: Vec<GraphValue<'a>>,
}

impl<'a> GraphReader<'a> {
    fn value(&mut self, depth: usize) -> Option<ValuePlace> {
        let (from, kind) = (self.cursor.at(), self.cursor.peek()?);
        if kind == b'R' {
            return Some(ValuePlace::Elsewhere(self.cursor.link()?));
        }
        // Takes the number before the values in it do.
        let number = self.values.len() + 1;
        self.values.push(GraphValue::Plain(b""));
        let value = match kind {
            b'r' => GraphValue::Same(self.cursor.link()?),
            b'a' => {
                self.cursor.skip(b"a:")?;
                GraphValue::Many { class: None, entries: self.entries(depth)? }
            }
            b'O' => GraphValue::Many {
                class: Some(self.cursor.class()?),
                entries: self.entries(depth)?,
            },
            b'C' => {
                self.cursor.class()?;
                self.cursor.braced()?;
                GraphValue::Plain(self.cursor.since(from))
            }
            _ => GraphValue::Plain(self.cursor.plain()?),
        };
        self.values[number - 1] = value;
        Some(ValuePlace::Here(number))
    }

    /// `COUNT:{KEY VALUE …}`
    fn entries(&mut self, depth: usize) -> Option<Entries<'a>> {
        let count = self.cursor.opening()?;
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
    fn values_are_numbered_as_php_does() {
        let text =
            br#"a:4:{i:0;O:3:"Foo":1:{s:1:"x";i:5;}s:1:"a";r:2;s:1:"b";R:3;i:1;C:1:"B":3:{";}}}"#;
        let graph = Graph::read(text).expect("a value");
        let (_, entries) = graph.array(ValuePlace::Here(1)).expect("an array");
        let places: Vec<_> = entries.iter().map(|(_, place)| *place).collect();
        let expected = [
            ValuePlace::Here(2),
            ValuePlace::Here(4),
            ValuePlace::Elsewhere(3),
            ValuePlace::Here(5),
        ];
        assert_eq!(places, expected);
        assert_eq!(graph.value(4), &GraphValue::Same(2));
        assert_eq!(graph.value(5), &GraphValue::Plain(br#"C:1:"B":3:{";}}"#));
    }

    #[test]
    fn noise_is_an_error() {
        let deep = [b"a:1:{i:0;".repeat(200), b"N;".to_vec(), b"}".repeat(200)].concat();
        for text in [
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
            assert!(Graph::read(text).is_err(), "{}", String::from_utf8_lossy(text));
        }
    }
}
