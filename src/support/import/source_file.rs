//! Reads the file of an old server, and parses JSON, YAML, TOML and env files into one kind of tree.
use std::path::{Path, PathBuf};

use serde_json::{Map, Value};

use crate::formats::dotenv::{self, Dialect, EnvFile};
use crate::formats::{json, yaml};
use crate::tree::Tree;
use crate::values::EnvVars;
use orbweb_runtime::files::text::{describe_position, read_text};

/// The key that holds the documents of a multi-document YAML file.
const DOCUMENTS: &str = "---";

/// The file to import: its contents, and its extension, which determines the format.
pub(super) struct SourceFile {
    pub(super) text: String,
    /// The name without the directory.
    pub(super) name: String,
    extension: String,
    /// The directory that contains the file.
    pub(super) dir: PathBuf,
}

impl SourceFile {
    /// Reads a file. The error says what is wrong with it.
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        Ok(Self::new(path, read_text(path)?))
    }

    /// Reads a file that the old server reads if it exists. The error names the file.
    pub(super) fn read_optional(path: &Path) -> Result<Option<Self>, String> {
        let file = path.is_file().then(|| Self::read(path)).transpose();
        file.map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Wraps the contents of a file that was already read, or that is embedded in another file.
    pub(super) fn new(name: &Path, text: String) -> Self {
        let extension = name.extension().and_then(|it| it.to_str()).unwrap_or_default();
        let dir = name.parent().unwrap_or(name).to_owned();
        let extension = extension.to_ascii_lowercase();
        let name = name.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Self { text, name, extension, dir }
    }

    /// Whether the file is PHP code.
    pub(super) fn is_php(&self) -> bool {
        self.extension == "php" || self.text.trim_start().starts_with("<?php")
    }

    /// Whether the file is a list of environment variables.
    pub(super) fn is_env_file(&self) -> bool {
        let has_format = ["json", "yaml", "yml", "toml", "php"].contains(&&*self.extension);
        let has_name = self.name.starts_with(".env") || self.extension == "env";
        !has_format && (has_name || dotenv::is_env_file(&self.text))
    }

    /// Parses the file. Of an env file, it returns the variables that `is_variable` selects. The error says why that
    /// fails.
    pub(super) fn tree(
        &self,
        yaml_1_1: bool,
        is_variable: impl Fn(&str) -> bool,
    ) -> Result<Tree, String> {
        if self.is_env_file() {
            let file = EnvFile::parse(&self.text, Dialect::Compose, &EnvVars::new());
            let variables = file.checked(&is_variable)?.into_iter();
            let own = variables.filter(|(name, _)| is_variable(name));
            return Ok(own.map(|(name, value)| (name, value.into())).collect());
        }
        match self.parse(yaml_1_1)? {
            Value::Object(tree) => Ok(tree),
            Value::Null => Err("it is empty".to_owned()),
            _ => Err("its top level isn't a table of keys".to_owned()),
        }
    }

    fn parse(&self, yaml_1_1: bool) -> Result<Value, String> {
        let text = &*self.text;
        match &*self.extension {
            "json" => json::parse(text),
            "yaml" | "yml" => parse_yaml(text, yaml_1_1)
                .map_err(|error| format!("it isn't YAML: {error}{}", placeholder_hint(text))),
            "toml" => parse_toml(text),
            _ if text.trim_start().starts_with('{') => json::parse(text),
            _ => {
                parse_toml(text).ok().or_else(|| parse_yaml(text, yaml_1_1).ok()).ok_or_else(|| {
                    "it is neither JSON nor YAML nor TOML: give it the file extension of its format"
                        .to_owned()
                })
            }
        }
    }
}

/// A hint for a file with placeholders that a templating tool should have replaced.
fn placeholder_hint(text: &str) -> &'static str {
    let is_template = text.contains("{{") || text.contains("${");
    if is_template { "; it has placeholders: replace them with quoted values first" } else { "" }
}

/// Returns the only document, or a table with all documents.
fn parse_yaml(text: &str, yaml_1_1: bool) -> Result<Value, String> {
    let mut documents = yaml::parse(text, yaml_1_1)?;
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
