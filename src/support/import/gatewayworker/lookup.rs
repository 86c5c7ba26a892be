//! Answers the calls of `env`, `getenv` and `config` in an application's PHP files.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::thinkphp;
use crate::formats::php::{self, Function};
use crate::keys::{OldKeys, OldSetting};
use crate::pusher::laravel;
use crate::source_file::SourceFile;
use crate::values::EnvVars;

/// How many directories above a file the application's root may be.
const ROOT_LEVELS_MAX: usize = 4;

/// The `.env` and the `config` directory of an application.
pub(super) struct Application {
    root: PathBuf,
    variables: EnvVars,
    /// Without a `.env`, the application gets its variables from a place that the import doesn't see.
    has_env_file: bool,
    is_thinkphp: bool,
    /// The files that were read. An unreadable one has no keys.
    files: RefCell<BTreeMap<PathBuf, OldKeys>>,
}

impl Application {
    /// Finds the application that has a file in this directory.
    pub(super) fn around(
        dir: &Path,
        is_thinkphp: bool,
        environment: &EnvVars,
    ) -> Result<Self, String> {
        let is_root = |dir: &&Path| {
            ["composer.json", ".env", "config"].iter().any(|it| dir.join(it).exists())
        };
        let root = dir.ancestors().take(ROOT_LEVELS_MAX + 1).find(is_root).unwrap_or(dir);
        let is_thinkphp = is_thinkphp || root.join("think").is_file();

        let text = SourceFile::read_optional(&root.join(".env"))?.map(|it| it.text);
        let has_env_file = text.is_some();
        let variables = match is_thinkphp {
            true => thinkphp::variables(&text.unwrap_or_default(), environment),
            false => laravel::read(&text.unwrap_or_default(), "GATEWAY", environment)?,
        };
        Ok(Self {
            root: root.to_owned(),
            variables,
            has_env_file,
            is_thinkphp,
            files: RefCell::default(),
        })
    }

    /// If the import can't find a key in `config`, PHP still may, so no default applies.
    pub(super) fn look_up(&self, function: Function, name: &str) -> Option<OldSetting> {
        if function == Function::Env {
            return self.variable(name);
        }
        let mut splits = name.match_indices('.').map(|(at, _)| (&name[..at], &name[at + 1..]));
        let value = splits.find_map(|(file, key)| self.config_value(file, key));
        Some(value.map_or_else(|| OldSetting::unknown(name), |value| OldSetting::new(name, value)))
    }

    fn variable(&self, name: &str) -> Option<OldSetting> {
        let variable = if self.is_thinkphp { &thinkphp::variable_name(name) } else { name };
        match self.variables.get(variable) {
            Some(text) => Some(laravel::setting(name, text)),
            None if self.has_env_file && !variable.contains('.') => None,
            None => Some(OldSetting::unknown(name)),
        }
    }

    fn config_value(&self, file: &str, key: &str) -> Option<serde_json::Value> {
        let is_name = |part: &str| !part.is_empty() && !part.contains('/');
        let file = file.split('.').all(is_name).then(|| file.replace('.', "/") + ".php")?;
        let path = Some(self.root.join("config").join(file)).filter(|path| path.is_file())?;
        let mut files = self.files.borrow_mut();
        let keys = files.entry(path).or_insert_with_key(|path| {
            let look_up = |function, name: &str| match function {
                Function::Env => self.variable(name),
                Function::Config => Some(OldSetting::unknown(name)),
            };
            SourceFile::read(path)
                .and_then(|file| php::parse(&file.text, &look_up))
                .unwrap_or_default()
        });

        let OldSetting { name, value, .. } = keys.get(key)?;
        let is_empty_variable = value == "" && name != key;
        (!value.is_null() && !is_empty_variable).then(|| value.clone())
    }
}
