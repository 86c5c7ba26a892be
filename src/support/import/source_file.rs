//! Parses a Centrifugo file in any of its three formats into one tree.
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use super::tree::{Tree, lowercase_keys};
use super::{env_vars, json, yaml};
use orbweb_runtime::files::text::{describe_position, read_text};

/// The key that holds the documents of a multi-document YAML file.
const DOCUMENTS: &str = "---";

/// The file to import: its contents, and its extension, which determines the format.
pub(super) struct SourceFile {
    text: String,
    extension: String,
    /// The directory that contains the file.
    pub(super) dir: PathBuf,
}

impl SourceFile {
    /// Reads a file. The error says what is wrong with it.
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        Ok(Self::new(path, read_text(path)?))
    }

    /// Wraps the contents of a file that was already read, or that is embedded in another file.
    pub(super) fn new(name: &Path, text: String) -> Self {
        let extension = name.extension().and_then(|it| it.to_str()).unwrap_or_default();
        let dir = name.parent().unwrap_or(name).to_owned();
        Self { text, extension: extension.to_ascii_lowercase(), dir }
    }

    /// Parses the file as this version of Centrifugo would. The error says why that fails.
    pub(super) fn tree(&self, version: u8) -> Result<Tree, String> {
        match self.parse(version)? {
            Value::Object(tree) => Ok(lowercase_keys(tree)),
            Value::Null => Err("it is empty".to_owned()),
            _ => Err("its top level isn't a table of keys".to_owned()),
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
                    "it is neither JSON nor YAML nor TOML: give it the file extension of its format"
                        .to_owned()
                }),
        }
    }
}

/// A hint for a file with placeholders that a templating tool should have replaced.
fn placeholder_hint(text: &str) -> &'static str {
    let is_template = text.contains("{{") || text.contains("${");
    if is_template { "; it has placeholders: replace them with quoted values first" } else { "" }
}

/// Returns the only document, or a table with all documents.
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
        .map_err(|error| format!("it has a value of an unsupported type: {error}"))
}
