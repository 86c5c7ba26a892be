//! Finds Centrifugo's configuration in a deployment file: a Compose file, Kubernetes manifests, Helm values, or an env
//! file. It may be in environment variables, in embedded files, or in a `config` table.
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::env_vars::{Variables, from_flags, is_centrifugo_variable, parse_env_file, parse_value};
use super::known_keys::is_top_level_key;
use super::source_file::SourceFile;
use super::tree::Tree;
use super::values::EnvVars;
use orbweb_runtime::files::text::read_text;

const PROGRAM: &str = "centrifugo";
const CONFIG_NOT_EMBEDDED: &str = "it starts Centrifugo, but doesn't contain its configuration: import the file that Centrifugo reads, such as config.json";
/// The extensions of Centrifugo's configuration files.
const EXTENSIONS: [&str; 4] = ["json", "yaml", "yml", "toml"];
/// Secrets in the values of older Helm charts, each with the variable that the chart maps it to.
const HELM_SECRETS: [(&str, &str); 3] = [
    ("tokenhmacsecretkey", "CENTRIFUGO_TOKEN_HMAC_SECRET_KEY"),
    ("apikey", "CENTRIFUGO_API_KEY"),
    ("redisaddress", "CENTRIFUGO_REDIS_ADDRESS"),
];

/// The configuration found in a deployment file.
#[derive(Default)]
pub(super) struct EmbeddedConfig {
    pub(super) tree: Tree,
    pub(super) variables: Variables,
    /// The variables from the `.env` file next to a Compose file.
    pub(super) environment: EnvVars,
    /// Files that Centrifugo would read, but that can't be read here, each with its path.
    pub(super) unreadable_files: Vec<String>,
    /// The directory that relative paths start from.
    dir: PathBuf,
    /// The error from an embedded file that couldn't be parsed.
    error: Option<String>,
    /// The major version of Centrifugo whose parser is imitated: 5 or 6.
    version: u8,
    /// Whether to skip other containers, which may have their own `CENTRIFUGO_` variables.
    centrifugo_only: bool,
    /// Whether the file starts Centrifugo.
    starts_centrifugo: bool,
    /// Whether this is a Compose file, in which `$$` means `$`.
    is_compose: bool,
}

/// Searches all keys that aren't Centrifugo's own. Returns `None` if it finds nothing, and an error if an embedded file
/// is invalid. Mounted files are relative to `dir`.
pub(super) fn find(tree: &Tree, version: u8, dir: &Path) -> Result<Option<EmbeddedConfig>, String> {
    let other_keys = tree.iter().filter(|(key, _)| !is_top_level_key(key));
    let other_keys: Tree = other_keys.map(|(key, value)| (key.clone(), value.clone())).collect();
    for centrifugo_only in [true, false] {
        let mut found = EmbeddedConfig {
            version,
            centrifugo_only,
            dir: dir.to_owned(),
            is_compose: tree.contains_key("services"),
            ..EmbeddedConfig::default()
        };
        found.search_table("", &other_keys);
        if !found.tree.is_empty() || !found.variables.is_empty() {
            if found.is_compose {
                let dotenv =
                    read_text(&dir.join(".env")).ok().and_then(|text| parse_env_file(&text));
                found.environment = dotenv.unwrap_or_default();
            }
            return Ok(Some(found));
        }
        if let Some(error) =
            found.error.or_else(|| found.starts_centrifugo.then(|| CONFIG_NOT_EMBEDDED.to_owned()))
        {
            return Err(error);
        }
    }
    Ok(None)
}

impl EmbeddedConfig {
    fn search(&mut self, key: &str, value: &Value) {
        match value {
            Value::Object(table) => self.search_table(key, table),
            Value::Array(list) => list.iter().for_each(|each| match each.as_str() {
                Some(text) if key == "volumes" => {
                    let mut parts = text.split(':');
                    self.add_mount(
                        parts.next().unwrap_or_default(),
                        parts.next().unwrap_or_default(),
                    );
                }
                Some(name) if key == "env_file" => self.read_file(&self.dir.join(name)),
                Some(text)
                    if is_centrifugo_variable(text.split('=').next().unwrap_or_default()) =>
                {
                    let (name, value) = text.split_once('=').unzip();
                    self.add_variable(name.unwrap_or(text), value.map(Value::from).as_ref());
                }
                _ => self.search(key, each),
            }),
            Value::String(name) if key == "env_file" => self.read_file(&self.dir.join(name)),
            Value::String(text) => self.add_embedded_file(key, text),
            _ => {}
        }
    }

    fn search_table(&mut self, key: &str, table: &Tree) {
        let runs_centrifugo = is_centrifugo_container(key, table);
        if self.centrifugo_only && runs_centrifugo == Some(false) {
            return;
        }
        let is_container = runs_centrifugo.is_some();
        self.starts_centrifugo |= runs_centrifugo == Some(true);
        let text = |name: &str| table.get(name).and_then(Value::as_str);
        if let Some(name) = text("name").filter(|name| is_centrifugo_variable(name)) {
            return self.add_variable(name, table.get("value"));
        }
        if let (Some(from), Some(to), "volumes") = (text("source"), text("target"), key) {
            return self.add_mount(from, to);
        }
        // A file that the Compose file lists under `configs`.
        if let Some(file) = text("file").filter(|file| has_config_extension(file)) {
            return self.read_file(&self.dir.join(file));
        }
        if key == "config" && table.keys().any(|key| is_top_level_key(key)) {
            return self.merge(table.clone());
        }
        let is_secret = text("kind") == Some("Secret");
        for (name, inner) in table {
            let helm_secret =
                HELM_SECRETS.iter().find(|(helm_key, _)| key == "secrets" && helm_key == name);
            match inner {
                _ if is_centrifugo_variable(name) => self.add_variable(name, Some(inner)),
                _ if is_container && ["command", "args"].contains(&&**name) => {
                    for (name, value) in from_flags(inner) {
                        self.add_variable(&name, Some(&value));
                    }
                }
                _ if helm_secret.is_some() => {
                    helm_secret
                        .into_iter()
                        .for_each(|(_, name)| self.add_variable(name, Some(inner)));
                }
                Value::Object(data) if is_secret && name == "data" => {
                    self.search_table(name, &decode_secret_data(data));
                }
                _ => self.search(name, inner),
            }
        }
    }

    /// Adds a variable. One without a value inherits it from the environment.
    fn add_variable(&mut self, name: &str, value: Option<&Value>) {
        let name = name.to_uppercase();
        let value = match value {
            None | Some(Value::Null) => format!("${{{name}}}").into(),
            Some(Value::String(text)) if text.is_empty() => return,
            Some(Value::String(text)) if self.is_compose => {
                parse_value(&name, &text.replace("$$", "$"))
            }
            Some(Value::String(text)) => parse_value(&name, text),
            Some(value) => value.clone(),
        };
        self.variables.entry(name).or_insert(value);
    }

    /// Reads a local file that is mounted at `to`, or the default configuration file in a mounted directory.
    fn add_mount(&mut self, from: &str, to: &str) {
        let from = self.dir.join(from);
        let default_paths = EXTENSIONS.map(|extension| from.join(format!("config.{extension}")));
        if has_config_extension(to) {
            self.read_file(&from);
        } else if let Some(file) = default_paths.iter().find(|file| file.is_file()) {
            self.read_file(file);
        }
    }

    /// Reads a file that Centrifugo would read.
    fn read_file(&mut self, path: &Path) {
        match SourceFile::read(path).and_then(|file| file.tree(self.version)) {
            Ok(tree) => self.add_tree(tree),
            Err(error) => self.unreadable_files.push(format!("{}: {error}", path.display())),
        }
    }

    /// Parses a string that becomes a file for Centrifugo, such as a ConfigMap entry.
    fn add_embedded_file(&mut self, name: &str, text: &str) {
        if !text.contains('\n') && !text.trim_start().starts_with('{') {
            return;
        }
        match SourceFile::new(Path::new(name), text.to_owned()).tree(self.version) {
            Ok(tree) => self.add_tree(tree),
            Err(error) if name.ends_with(".json") => {
                self.error = Some(format!("embedded {name}: {error}"));
            }
            Err(_) => {}
        }
    }

    /// Adds the contents of a file, if it is a configuration or a list of variables.
    fn add_tree(&mut self, tree: Tree) {
        if tree.keys().any(|key| is_top_level_key(key)) {
            return self.merge(tree);
        }
        let variables = tree.iter().filter(|(name, _)| is_centrifugo_variable(name));
        variables.for_each(|(name, value)| self.add_variable(name, Some(value)));
    }

    /// Merges a configuration. If several set a key, the first one wins.
    fn merge(&mut self, tree: Tree) {
        for (key, value) in tree {
            self.tree.entry(key).or_insert(value);
        }
    }
}

/// Whether a file name has the extension of a configuration file.
fn has_config_extension(name: &str) -> bool {
    let extension = Path::new(name).extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| EXTENSIONS.contains(&extension))
}

/// Whether a table starts Centrifugo or another program; `None` if it starts no program.
fn is_centrifugo_container(key: &str, table: &Tree) -> Option<bool> {
    let text = |name: &str| table.get(name).and_then(Value::as_str);
    let is_container = text("image").is_some() || table.contains_key("build");
    let names = [Some(key), text("name"), text("image"), text("build"), text("container_name")];
    let is_named = |name: &str| name.to_lowercase().contains(PROGRAM);
    is_container.then(|| names.into_iter().flatten().any(is_named))
}

/// Decodes the base64 values of a Kubernetes Secret.
fn decode_secret_data(data: &Tree) -> Tree {
    let text =
        |value: &Value| String::from_utf8(STANDARD.decode(value.as_str()?.trim()).ok()?).ok();
    data.iter().filter_map(|(name, value)| Some((name.clone(), text(value)?.into()))).collect()
}
