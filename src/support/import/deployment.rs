//! Finds a server's configuration in a deployment file: a Compose file, Kubernetes manifests, Helm values, or an env
//! file. It may be in environment variables, in flags, in embedded or mounted files, or in a `config` table.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::draft::Draft;
use crate::formats::dotenv::{Dialect, EnvFile};
use crate::source_file::SourceFile;
use crate::tree::Tree;
use crate::values::EnvVars;
use orbweb_runtime::files::text::read_text;

/// The extensions of configuration files.
const EXTENSIONS: [&str; 4] = ["json", "yaml", "yml", "toml"];

/// Values by uppercase variable name.
pub(crate) type Variables = BTreeMap<String, Value>;

/// How a server is configured.
pub(crate) trait Program {
    /// The server's name, which the name, image or command of its container contains.
    fn name(&self) -> &'static str;
    /// Whether the server may read a variable of this name.
    fn is_variable(&self, name: &str) -> bool;
    /// Whether the server's configuration file has this top-level key.
    fn is_config_key(&self, key: &str) -> bool;
    /// Parses a file as the server would.
    fn parse(&self, file: &SourceFile) -> Result<Tree, String> {
        file.tree(false, |name| self.is_variable(name))
    }
    /// Parses the value of a variable.
    fn parse_value(&self, _name: &str, text: &str) -> Value {
        text.into()
    }
    /// The variable that has the same effect as a command-line flag.
    fn variable_of_flag(&self, _flag: &str) -> Option<String> {
        None
    }
    /// The variable that a key under `secrets` in Helm values sets.
    fn variable_of_helm_secret(&self, _key: &str) -> Option<&'static str> {
        None
    }
}

/// The configuration found in a deployment file.
#[derive(Default)]
pub(crate) struct EmbeddedConfig {
    pub(crate) tree: Tree,
    pub(crate) variables: Variables,
    /// The variables from the `.env` file next to a Compose file.
    pub(crate) environment: EnvVars,
    /// Files that the server would read, but that can't be read here, each with its path.
    pub(crate) unreadable_files: Vec<String>,
}

/// The state of a search in a deployment file.
struct Search<'a> {
    program: &'a dyn Program,
    /// The whole file.
    root: &'a Tree,
    found: EmbeddedConfig,
    /// The directory that relative paths start from.
    dir: PathBuf,
    /// The error from an embedded file that couldn't be parsed.
    error: Option<String>,
    /// Whether to skip other containers, which may have their own variables for this server.
    skips_others: bool,
    /// Whether this is a Compose file, in which `$$` means `$`.
    is_compose: bool,
}

/// Searches all keys that aren't the server's own. Returns `None` if it finds nothing, and an error if an embedded file
/// is invalid. Mounted files are relative to `dir`.
pub(crate) fn find(
    tree: &Tree,
    program: &dyn Program,
    dir: &Path,
) -> Result<Option<EmbeddedConfig>, String> {
    let other_keys = tree.iter().filter(|(key, _)| !program.is_config_key(key));
    let other_keys: Tree = other_keys.map(|(key, value)| (key.clone(), value.clone())).collect();
    let is_compose = tree.contains_key("services");
    for skips_others in [true, false] {
        let (found, dir) = (EmbeddedConfig::default(), dir.to_owned());
        let mut search =
            Search { program, root: tree, found, dir, error: None, skips_others, is_compose };
        search.search_table("", &other_keys);
        let Search { mut found, dir, error, .. } = search;
        if !found.tree.is_empty() || !found.variables.is_empty() {
            if is_compose && let Ok(text) = read_text(&dir.join(".env")) {
                found.environment =
                    EnvFile::parse(&text, Dialect::Compose, &EnvVars::new()).variables;
            }
            return Ok(Some(found));
        }
        if let Some(error) = error {
            return Err(error);
        }
        if starts(&other_keys, program.name()) {
            let name = program.name();
            return Err(format!(
                "it starts {name}, but doesn't contain its configuration: import the file that {name} reads, such as config.json or .env"
            ));
        }
    }
    Ok(None)
}

/// Whether a file has a container that runs the server of this name.
pub(crate) fn starts(tree: &Tree, server: &str) -> bool {
    tree.iter().any(|(key, value)| {
        let values = as_list(value);
        let mut tables = values.iter().filter_map(Value::as_object);
        tables.any(|table| runs(key, table, server) == Some(true) || starts(table, server))
    })
}

/// Whether an orchestrator has set this variable, for a service with the server's name.
pub(crate) fn is_service_discovery(name: &str, value: &str) -> bool {
    name.contains("_SERVICE_")
        || name.contains("_PORT_") && (name.contains("_TCP") || value.contains(['.', ':']))
        || name.ends_with("_PORT") && value.contains("://")
}

/// Notes the files that the old server reads and the import can't.
pub(crate) fn note_unreadable(files: &[String], draft: &mut Draft) {
    let reason = format!(
        "{} reads more settings from this file: run the import again where the file is readable, or copy its settings into the imported file",
        draft.server
    );
    for file in files {
        draft.note_breaking(file, &reason);
    }
}

impl Search<'_> {
    fn search(&mut self, key: &str, value: &Value) {
        match value {
            Value::Object(table) => self.search_table(key, table),
            Value::Array(list) => {
                for each in list {
                    match each.as_str() {
                        Some(text) if key == "volumes" => {
                            let mut parts = text.split(':');
                            self.add_mount(
                                parts.next().unwrap_or_default(),
                                parts.next().unwrap_or_default(),
                            );
                        }
                        Some(text)
                            if self
                                .program
                                .is_variable(text.split('=').next().unwrap_or_default()) =>
                        {
                            let (name, value) = text.split_once('=').unzip();
                            self.add_variable(
                                name.unwrap_or(text),
                                value.map(Value::from).as_ref(),
                            );
                        }
                        _ => self.search(key, each),
                    }
                }
            }
            Value::String(text) => self.add_embedded_file(key, text),
            _ => {}
        }
    }

    fn search_table(&mut self, key: &str, table: &Tree) {
        let program = self.program;
        let runs_program = runs(key, table, program.name());
        if self.skips_others && runs_program == Some(false) {
            return;
        }
        let is_container = runs_program.is_some();
        let text = |name: &str| table.get(name).and_then(Value::as_str);
        if let Some(name) = text("name").filter(|name| program.is_variable(name)) {
            return self.add_variable(name, table.get("value"));
        }
        if let (Some(from), Some(to), "volumes") = (text("source"), text("target"), key) {
            return self.add_mount(from, to);
        }
        // A file that the Compose file lists under `configs`.
        if let Some(file) = text("file").filter(|file| has_config_extension(file)) {
            return self.read_file(&self.dir.join(file));
        }
        if key == "config" && table.keys().any(|key| program.is_config_key(key)) {
            return self.merge(table.clone());
        }
        let is_secret = text("kind") == Some("Secret");
        for (name, inner) in table {
            let helm_secret = program.variable_of_helm_secret(name).filter(|_| key == "secrets");
            match inner {
                _ if program.is_variable(name) => self.add_variable(name, Some(inner)),
                _ if is_container && ["command", "args"].contains(&&**name) => {
                    self.add_flags(inner);
                }
                _ if helm_secret.is_some() => {
                    if let Some(name) = helm_secret {
                        self.add_variable(name, Some(inner));
                    }
                }
                Value::Object(data) if is_secret && name == "data" => {
                    self.search_table(name, &decode_secret_data(data));
                }
                _ if name.eq_ignore_ascii_case("envFrom") => self.check_env_sources(inner),
                _ if name == "extends" && is_container => {
                    self.found.unreadable_files.push(format!("the service that {key} extends"));
                }
                _ => self.search(name, inner),
            }
        }

        // The first value that is added wins. In Compose, that is the one in `environment`, or else in the last file.
        for entry in table.get("env_file").map(as_list).unwrap_or_default().iter().rev() {
            if let Some(path) = entry.get("path").unwrap_or(entry).as_str() {
                self.read_file(&self.dir.join(path));
            }
        }
    }

    /// Records the Secrets and ConfigMaps in a container's `envFrom` that the file doesn't contain.
    fn check_env_sources(&mut self, sources: &Value) {
        for (key, source) in as_list(sources).iter().filter_map(Value::as_object).flatten() {
            let kind = if key.eq_ignore_ascii_case("secretRef") { "Secret" } else { "ConfigMap" };
            let Some(name) = source["name"].as_str() else { continue };
            let mut manifests = self.root.values().flat_map(as_list);
            if !manifests.any(|it| it["kind"] == kind && it["metadata"]["name"] == name) {
                self.found.unreadable_files.push(format!("the {kind} {name}"));
            }
        }
    }

    /// Adds the flags of a command line, which override variables.
    fn add_flags(&mut self, command: &Value) {
        let parts = as_list(command);
        let args = parts.iter().filter_map(Value::as_str).flat_map(str::split_whitespace);
        let mut args = args.map(|arg| arg.trim_matches(['"', '\''])).peekable();
        while let Some(arg) = args.next() {
            let Some(flag) = arg.strip_prefix("--") else { continue };
            let next = args.peek().copied().filter(|next| !next.starts_with('-'));
            let (flag, value) = flag.split_once('=').unwrap_or((flag, next.unwrap_or("true")));
            if let Some(name) = self.program.variable_of_flag(flag) {
                self.found.variables.remove(&name.to_uppercase());
                self.add_variable(&name, Some(&value.trim_matches(['"', '\'']).into()));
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
                self.program.parse_value(&name, &text.replace("$$", "$"))
            }
            Some(Value::String(text)) => self.program.parse_value(&name, text),
            Some(value) => value.clone(),
        };
        self.found.variables.entry(name).or_insert(value);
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

    /// Reads a file that the server would read.
    fn read_file(&mut self, path: &Path) {
        match SourceFile::read(path).and_then(|file| self.program.parse(&file)) {
            Ok(tree) => self.add_tree(tree),
            Err(error) => self.found.unreadable_files.push(format!("{}: {error}", path.display())),
        }
    }

    /// Parses a string that becomes a file for the server, such as a ConfigMap entry.
    fn add_embedded_file(&mut self, name: &str, text: &str) {
        if !text.contains('\n') && !text.trim_start().starts_with('{') {
            return;
        }
        match self.program.parse(&SourceFile::new(Path::new(name), text.to_owned())) {
            Ok(tree) => self.add_tree(tree),
            Err(error) if name.ends_with(".json") => {
                self.error = Some(format!("embedded {name}: {error}"));
            }
            Err(_) => {}
        }
    }

    /// Adds the contents of a file, if it is a configuration or a list of variables.
    fn add_tree(&mut self, tree: Tree) {
        let program = self.program;
        if tree.keys().any(|key| program.is_config_key(key)) {
            return self.merge(tree);
        }
        let variables = tree.iter().filter(|(name, _)| program.is_variable(name));
        for (name, value) in variables {
            self.add_variable(name, Some(value));
        }
    }

    /// Merges a configuration. If several set a key, the first one wins.
    fn merge(&mut self, tree: Tree) {
        for (key, value) in tree {
            self.found.tree.entry(key).or_insert(value);
        }
    }
}

/// The entries of a list, or else the value itself.
fn as_list(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Whether a file name has the extension of a configuration file.
fn has_config_extension(name: &str) -> bool {
    let extension = Path::new(name).extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| EXTENSIONS.contains(&extension))
}

/// Whether a table starts the server of this name or another program; `None` if it starts no program.
fn runs(key: &str, table: &Tree, server: &str) -> Option<bool> {
    let text = |name: &str| table.get(name).and_then(Value::as_str);
    let is_container = text("image").is_some() || table.contains_key("build");
    let names = [Some(key), text("name"), text("image"), text("build"), text("container_name")];
    let is_named = |name: &str| name.to_lowercase().contains(&server.to_lowercase());
    let has_command = || table.get("command").is_some_and(|it| is_named(&it.to_string()));
    is_container.then(|| names.into_iter().flatten().any(is_named) || has_command())
}

/// Decodes the base64 values of a Kubernetes Secret.
fn decode_secret_data(data: &Tree) -> Tree {
    let text =
        |value: &Value| String::from_utf8(STANDARD.decode(value.as_str()?.trim()).ok()?).ok();
    data.iter().filter_map(|(name, value)| Some((name.clone(), text(value)?.into()))).collect()
}
