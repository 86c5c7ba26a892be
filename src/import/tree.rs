//! Reads a file of Centrifugo in any of its three formats, as people save them, into one tree.
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::{env_vars, json, yaml};
use orbweb_reading::text::{describe_position, read_text};

/// Tables by key; keys in small letters, because Centrifugo reads them in any case.
pub(super) type Tree = Map<String, Value>;

/// The key below which the documents of a YAML file with several ones stand.
const DOCUMENTS: &str = "---";

/// The text of a file, and the end of its name, which tells the format.
pub(super) struct OldFile {
    text: String,
    extension: String,
    /// Where it is.
    pub(super) dir: PathBuf,
}

impl OldFile {
    /// Reads a file; an error says what is wrong with it.
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        Ok(Self::new(path, read_text(path)?))
    }

    /// A file that was read already, or that stands in another one.
    pub(super) fn new(name: &Path, text: String) -> Self {
        let extension = name.extension().and_then(|it| it.to_str()).unwrap_or_default();
        let dir = name.parent().unwrap_or(name).to_owned();
        Self { text, extension: extension.to_ascii_lowercase(), dir }
    }

    /// The tree that this version of Centrifugo gets; an error says why there is none.
    pub(super) fn tree(&self, version: u8) -> Result<Tree, String> {
        match self.parse(version)? {
            Value::Object(tree) => Ok(lowercase_keys(tree)),
            Value::Null => Err("it is empty".to_owned()),
            _ => Err("it has no keys with values".to_owned()),
        }
    }

    fn parse(&self, version: u8) -> Result<Value, String> {
        let text = &*self.text;
        match &*self.extension {
            "json" => json::parse(text),
            "yaml" | "yml" => parse_yaml(text, version)
                .map_err(|error| format!("it isn't YAML: {error}{}", placeholder_hint(text))),
            "toml" => parse_toml(text),
            _ if text.trim_start().starts_with('{') => json::parse(text),
            _ => env_vars::env_file_to_tree(text)
                .or_else(|| parse_toml(text).ok())
                .or_else(|| parse_yaml(text, version).ok())
                .ok_or_else(|| {
                    "it is neither JSON nor YAML nor TOML: name it so that its end says which"
                        .to_owned()
                }),
        }
    }
}

/// The advice on a file in which a tool should have put values.
fn placeholder_hint(text: &str) -> &'static str {
    let is_template = text.contains("{{") || text.contains("${");
    if is_template {
        "; it has placeholders: put the values in their place first, in quotes"
    } else {
        ""
    }
}

/// One document, or a table with all of them.
fn parse_yaml(text: &str, version: u8) -> Result<Value, String> {
    let mut documents = yaml::parse(text, version)?;
    Ok(match documents.len() {
        0 | 1 => documents.pop().unwrap_or_default(),
        _ => Map::from_iter([(DOCUMENTS.to_owned(), documents.into())]).into(),
    })
}

fn parse_toml(text: &str) -> Result<Value, String> {
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let location =
            error.span().map(|span| describe_position(text, span.start)).unwrap_or_default();
        format!("it isn't TOML: {location}: {}", error.message())
    })?;
    serde_json::to_value(table)
        .map_err(|error| format!("it has a value of an unknown kind: {error}"))
}

/// Puts a value at a path with dots, unless there is something else on the way.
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

fn lowercase_keys(tree: Tree) -> Tree {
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
