//! Indexes the values nested in a value, so that entries and back-references can be followed in any order.
use thiserror::Error;

use crate::tokenizer::{ReferenceKind, Token};
use crate::walker::{Visit, Walker};
use crate::{PhpKey, PhpScalar};

/// Maximum nesting depth. The users of a graph recurse.
pub(crate) const DEPTH_MAX: usize = 128;

/// The input isn't a serialized value that this node can parse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "not a serialized PHP value, or nested deeper than {DEPTH_MAX} levels: error at byte {offset}"
)]
pub struct ParseError {
    pub(crate) offset: usize,
}

/// A value and all values nested in it. Back-references make it a graph, not a tree.
#[derive(Debug)]
pub(crate) struct Graph<'a> {
    /// The values, in the order of their indexes.
    pub(crate) values: Vec<GraphValue<'a>>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum GraphValue<'a> {
    /// A scalar, or `None` for a custom-serialized object, and its serialized form.
    Leaf(Option<PhpScalar<'a>>, &'a [u8]),
    /// An array, or an object if it has a class.
    Compound { class: Option<&'a [u8]>, entries: Entries<'a> },
    /// The same object as the value with this index.
    ObjectRef(usize),
}

/// Keys, each with the location of its value.
pub(crate) type Entries<'a> = Vec<(PhpKey<'a>, ValueRef)>;

/// The location of an entry's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueRef {
    /// The value is serialized in place, and has this index.
    Inline(usize),
    /// A reference to the value with this index.
    Reference(usize),
}

impl<'a> Graph<'a> {
    pub(crate) fn parse(input: &'a [u8]) -> Result<Self, ParseError> {
        let (mut graph, mut walker) = (Self { values: Vec::new() }, Walker::new(input, 0));
        // The positions in `values` of the arrays and objects around the current value.
        let mut parents: Vec<usize> = Vec::new();
        let mut target_max = 0;
        let walked = walker.walk(DEPTH_MAX, |Visit { token, range, depth, key }| {
            let value_ref = graph.add(token, &input[range]);
            parents.truncate(depth);
            if let Some((key, parent)) = key.zip(parents.last())
                && let GraphValue::Compound { entries, .. } = &mut graph.values[*parent]
            {
                entries.push((key, value_ref));
            }
            match token {
                Token::Compound { .. } => parents.push(graph.values.len() - 1),
                Token::BackReference(_, target) => target_max = target.max(target_max),
                _ => {}
            }
        });
        // The walker accepts any target after a custom-serialized object.
        match walked.is_some() && walker.tokens.rest.is_empty() && target_max <= graph.values.len()
        {
            true => Ok(graph),
            false => Err(ParseError { offset: walker.position() }),
        }
    }

    fn add(&mut self, token: Token<'a>, raw: &'a [u8]) -> ValueRef {
        self.values.push(match token {
            Token::Scalar(scalar) => GraphValue::Leaf(Some(scalar), raw),
            Token::Custom { .. } => GraphValue::Leaf(None, raw),
            Token::Compound { class, .. } => GraphValue::Compound { class, entries: Vec::new() },
            Token::BackReference(ReferenceKind::Object, target) => GraphValue::ObjectRef(target),
            Token::BackReference(ReferenceKind::Variable, target) => {
                return ValueRef::Reference(target);
            }
        });
        ValueRef::Inline(self.values.len())
    }

    pub(crate) fn value(&self, index: usize) -> &GraphValue<'a> {
        &self.values[index - 1]
    }

    /// The entries of a value, if it is an array.
    pub(crate) fn array(&self, value_ref: ValueRef) -> Option<(usize, &Entries<'a>)> {
        let (ValueRef::Inline(index) | ValueRef::Reference(index)) = value_ref;
        match self.value(index) {
            GraphValue::Compound { class: None, entries } => Some((index, entries)),
            _ => None,
        }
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
        assert_eq!(graph.value(5), &GraphValue::Leaf(None, br#"C:1:"B":3:{";}}"#));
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
            b"a:2:{i:0;C:1:\"B\":0:{}i:1;R:9;}",
            &deep,
        ] {
            assert!(Graph::parse(input).is_err(), "{}", String::from_utf8_lossy(input));
        }
    }
}
