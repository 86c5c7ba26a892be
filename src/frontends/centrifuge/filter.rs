//! Tag filters: a subscriber gets only the publications whose tags match. A filter is a tree that the SDK builds. It is
//! validated once, when the client subscribes.
use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::Deserialize;
use thiserror::Error;

use super::decimal::Decimal;

/// Maximum number of conditions in one filter. Each publication of the channel may be evaluated against all of them.
const CONDITIONS_MAX: usize = 64;
/// Maximum memory for the names and values of one filter, in bytes. The node stores them for each subscriber.
const BYTES_MAX: usize = 16 * 1024;

/// A filter as clients write it.
#[derive(Debug, Default, Clone, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct FilterNode {
    /// How `nodes` are combined: `and`, `or`, `not`; empty = this node is a condition.
    pub op: String,
    /// The name of the tag.
    pub key: String,
    /// The comparison operator.
    pub cmp: String,
    /// The operand that `cmp` compares the tag's value with.
    pub val: String,
    /// The operands for `in` and `nin`.
    pub vals: Vec<String>,
    /// The nodes that `op` combines.
    pub nodes: Vec<FilterNode>,
}

/// Why a filter is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FilterError {
    /// An operator is unknown.
    #[error("tf.{field}: {operator:?} is not a known operator")]
    Unknown {
        /// The field that contains the operator.
        field: &'static str,
        /// The text that the client sent.
        operator: String,
    },
    /// A condition has no tag name.
    #[error("tf: a condition has no key")]
    Key,
    /// A node has too few or too many children.
    #[error("tf: {0:?} can't combine {1} nodes")]
    Nodes(String, usize),
    /// A number is expected.
    #[error("tf.val: {0:?} is not a number, which {1} requires")]
    Number(String, String),
    /// The filter has too many conditions.
    #[error("tf: more than {CONDITIONS_MAX} conditions")]
    Conditions,
    /// The filter's names and values use too much memory.
    #[error("tf: the names and values use more than {BYTES_MAX} bytes of memory")]
    Bytes,
}

/// A validated filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    /// All of these match.
    All(Vec<Filter>),
    /// At least one of these matches.
    Any(Vec<Filter>),
    /// This one doesn't match.
    Not(Box<Filter>),
    /// A tag satisfies a predicate.
    Tag(String, TagPredicate),
}

/// A predicate on one tag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TagPredicate {
    /// The tag exists (`true`) or doesn't (`false`).
    Exists(bool),
    /// The tag has this value (`true`), or has another one or is absent (`false`).
    Equals(String, bool),
    /// The tag has one of these values (`true`) or none of them (`false`). An absent tag counts as empty.
    OneOf(Vec<String>, bool),
    /// The value starts with this string.
    StartsWith(String),
    /// The value ends with this string.
    EndsWith(String),
    /// The value contains this string.
    Contains(String),
    /// The value is a number, and comparing it with this one gives one of these orderings.
    Number(String, &'static [Ordering]),
}

impl TryFrom<FilterNode> for Filter {
    type Error = FilterError;

    fn try_from(node: FilterNode) -> Result<Self, FilterError> {
        validate(node, &mut Budget { conditions: CONDITIONS_MAX, bytes: BYTES_MAX })
    }
}

/// The remaining budget for the rest of a filter.
struct Budget {
    conditions: usize,
    bytes: usize,
}

fn validate(node: FilterNode, budget: &mut Budget) -> Result<Filter, FilterError> {
    budget.conditions = budget.conditions.checked_sub(1).ok_or(FilterError::Conditions)?;
    if node.op.is_empty() {
        let strings = [&node.key, &node.val].into_iter().chain(&node.vals);
        let bytes = strings.map(|string| size_of::<String>() + string.len()).sum();
        budget.bytes = budget.bytes.checked_sub(bytes).ok_or(FilterError::Bytes)?;
        return parse_condition(node);
    }
    let count = node.nodes.len();
    let mut nodes = Vec::with_capacity(count.min(CONDITIONS_MAX));
    for child in node.nodes {
        nodes.push(validate(child, budget)?);
    }
    match (&*node.op, nodes.pop()) {
        ("and" | "or", Some(last)) => {
            nodes.push(last);
            Ok(if node.op == "and" { Filter::All(nodes) } else { Filter::Any(nodes) })
        }
        ("not", Some(only)) if count == 1 => Ok(Filter::Not(Box::new(only))),
        ("and" | "or" | "not", _) => Err(FilterError::Nodes(node.op, count)),
        _ => Err(FilterError::Unknown { field: "op", operator: node.op }),
    }
}

fn parse_condition(node: FilterNode) -> Result<Filter, FilterError> {
    use Ordering::{Equal, Greater, Less};
    let FilterNode { key, cmp, val, mut vals, .. } = node;
    // The node stores the values for a long time, and parsing may have left up to twice the needed capacity.
    vals.shrink_to_fit();
    if key.is_empty() {
        return Err(FilterError::Key);
    }
    let orderings: &[Ordering] = match &*cmp {
        "gt" => &[Greater],
        "gte" => &[Greater, Equal],
        "lt" => &[Less],
        "lte" => &[Less, Equal],
        _ => &[],
    };
    let predicate = match &*cmp {
        "eq" => TagPredicate::Equals(val, true),
        "neq" => TagPredicate::Equals(val, false),
        "in" => TagPredicate::OneOf(vals, true),
        "nin" => TagPredicate::OneOf(vals, false),
        "ex" => TagPredicate::Exists(true),
        "nex" => TagPredicate::Exists(false),
        "sw" => TagPredicate::StartsWith(val),
        "ew" => TagPredicate::EndsWith(val),
        "ct" => TagPredicate::Contains(val),
        _ if orderings.is_empty() => {
            return Err(FilterError::Unknown { field: "cmp", operator: cmp });
        }
        _ if Decimal::parse(&val).is_none() => return Err(FilterError::Number(val, cmp)),
        _ => TagPredicate::Number(val, orderings),
    };
    Ok(Filter::Tag(key, predicate))
}

impl Filter {
    /// The filter's memory use in bytes.
    pub fn size_bytes(&self) -> usize {
        let children_bytes = match self {
            Self::All(filters) | Self::Any(filters) => filters.iter().map(Self::size_bytes).sum(),
            Self::Not(filter) => filter.size_bytes(),
            Self::Tag(name, predicate) => string_heap_bytes(name) + predicate.size_bytes(),
        };
        size_of::<Self>() + children_bytes
    }

    /// Whether a publication with these tags matches.
    pub fn matches(&self, tags: &BTreeMap<String, String>) -> bool {
        match self {
            Self::All(filters) => filters.iter().all(|filter| filter.matches(tags)),
            Self::Any(filters) => filters.iter().any(|filter| filter.matches(tags)),
            Self::Not(filter) => !filter.matches(tags),
            Self::Tag(name, predicate) => predicate.matches(tags.get(name).map(String::as_str)),
        }
    }
}

/// The heap memory of a string: its bytes plus an allocator header, but at least the allocator's minimum.
fn string_heap_bytes(text: &str) -> usize {
    if text.is_empty() { 0 } else { (text.len() + 8).max(32) }
}

impl TagPredicate {
    fn size_bytes(&self) -> usize {
        match self {
            Self::Exists(_) => 0,
            Self::OneOf(values, _) => {
                values.capacity() * size_of::<String>()
                    + values.iter().map(|value| string_heap_bytes(value)).sum::<usize>()
            }
            Self::Equals(value, _)
            | Self::StartsWith(value)
            | Self::EndsWith(value)
            | Self::Contains(value)
            | Self::Number(value, _) => string_heap_bytes(value),
        }
    }

    fn matches(&self, value: Option<&str>) -> bool {
        match self {
            Self::Exists(expected) => value.is_some() == *expected,
            Self::Equals(expected, should_match) => (value == Some(expected)) == *should_match,
            Self::OneOf(expected, should_match) => {
                expected.iter().any(|expected| expected == value.unwrap_or_default())
                    == *should_match
            }
            Self::StartsWith(part) => value.is_some_and(|value| value.starts_with(&**part)),
            Self::EndsWith(part) => value.is_some_and(|value| value.ends_with(&**part)),
            Self::Contains(part) => value.is_some_and(|value| value.contains(&**part)),
            Self::Number(other, orderings) => {
                let numbers = value.and_then(Decimal::parse).zip(Decimal::parse(other));
                numbers.is_some_and(|(number, other)| orderings.contains(&number.compare(&other)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(json: &str) -> Result<Filter, FilterError> {
        serde_json::from_str::<FilterNode>(json).expect("a well-formed filter").try_into()
    }

    #[test]
    fn conditions_are_evaluated() {
        let tags: BTreeMap<String, String> =
            [("lang", "en"), ("price", "10.50"), ("change", "1.9e-05"), ("id", "9007199254740993")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into();
        for (condition, should_match) in [
            (r#""key":"lang","cmp":"eq","val":"en""#, true),
            (r#""key":"none","cmp":"eq","val":"en""#, false),
            (r#""key":"none","cmp":"neq","val":"en""#, true),
            (r#""key":"lang","cmp":"in","vals":["de","en"]"#, true),
            (r#""key":"none","cmp":"nin","vals":["de"]"#, true),
            (r#""key":"lang","cmp":"ex""#, true),
            (r#""key":"lang","cmp":"nex""#, false),
            (r#""key":"lang","cmp":"sw","val":"e""#, true),
            (r#""key":"lang","cmp":"ew","val":"e""#, false),
            (r#""key":"price","cmp":"ct","val":".""#, true),
            (r#""key":"price","cmp":"gt","val":"9.9""#, true),
            (r#""key":"price","cmp":"lte","val":"10.5""#, true),
            (r#""key":"price","cmp":"lt","val":"-20""#, false),
            (r#""key":"change","cmp":"lt","val":"0.001""#, true),
            (r#""key":"price","cmp":"gt","val":"1e1""#, true),
            (r#""key":"id","cmp":"gt","val":"9007199254740992""#, true),
            (r#""key":"lang","cmp":"gt","val":"1""#, false),
        ] {
            let filter = filter(&format!("{{{condition}}}")).expect("a filter");
            assert_eq!(filter.matches(&tags), should_match, "{condition}");
        }
    }

    #[test]
    fn conditions_are_combined() {
        let yes = r#"{"key":"a","cmp":"nex"}"#;
        let no = r#"{"key":"a","cmp":"ex"}"#;
        for (op, nodes, should_match) in [
            ("and", [yes, yes].join(","), true),
            ("and", [yes, no].join(","), false),
            ("or", [no, yes].join(","), true),
            ("or", [no, no].join(","), false),
            ("not", no.to_owned(), true),
        ] {
            let filter =
                filter(&format!(r#"{{"op":"{op}","nodes":[{nodes}]}}"#)).expect("a filter");
            assert_eq!(filter.matches(&BTreeMap::new()), should_match, "{op} {nodes}");
        }
    }

    #[test]
    fn an_invalid_filter_reports_the_reason() {
        let many = vec![r#"{"key":"a","cmp":"ex"}"#; CONDITIONS_MAX].join(",");
        for (json, reason) in [
            (r#"{"cmp":"ex"}"#.to_owned(), "no key"),
            (r#"{"key":"a","cmp":"like"}"#.to_owned(), "tf.cmp: \"like\""),
            (r#"{"key":"a","cmp":"gt","val":"x"}"#.to_owned(), "not a number"),
            (r#"{"op":"xor","nodes":[{"key":"a","cmp":"ex"}]}"#.to_owned(), "tf.op: \"xor\""),
            (r#"{"op":"and"}"#.to_owned(), "can't combine 0"),
            (format!(r#"{{"op":"or","nodes":[{many}]}}"#), "more than 64"),
            (format!(r#"{{"key":"a","cmp":"in","vals":[{}""]}}"#, "\"\",".repeat(700)), "16384"),
        ] {
            let error = filter(&json).expect_err(reason).to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
