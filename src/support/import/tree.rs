//! The keys and values of a file, independent of its format.
use serde_json::{Map, Value};

/// Values by key. Keys are lowercased, because Centrifugo ignores their case.
pub(super) type Tree = Map<String, Value>;

/// Inserts a value at a dotted path, unless a parent on the path isn't a table.
pub(super) fn insert(tree: &mut Tree, path: &str, value: &Value) {
    match path.split_once('.') {
        None => drop(tree.insert(path.to_owned(), value.clone())),
        Some((table, rest)) => {
            let inner = tree.entry(table).or_insert_with(|| Map::new().into());
            if let Value::Object(inner) = inner {
                insert(inner, rest, value);
            }
        }
    }
}

/// Lowercases the keys at all levels.
pub(super) fn lowercase_keys(tree: Tree) -> Tree {
    tree.into_iter()
        .map(|(key, value)| (key.to_lowercase(), lowercase_nested_keys(value)))
        .collect()
}

fn lowercase_nested_keys(value: Value) -> Value {
    match value {
        Value::Object(tree) => Value::Object(lowercase_keys(tree)),
        Value::Array(list) => list.into_iter().map(lowercase_nested_keys).collect(),
        other => other,
    }
}
