//! Answers the calls of `env`, `getenv` and `config` in an application's PHP files.
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::formats::php;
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
    /// The files that were read. An unreadable one has no keys.
    files: RefCell<BTreeMap<PathBuf, OldKeys>>,
}

impl Application {
    /// Finds the application that has a file in this directory.
    pub(super) fn around(dir: &Path, environment: &EnvVars) -> Result<Self, String> {
        let is_root = |dir: &&Path| {
            ["composer.json", ".env", "config"].iter().any(|it| dir.join(it).exists())
        };
        let root = dir.ancestors().take(ROOT_LEVELS_MAX + 1).find(is_root).unwrap_or(dir);
        let text = SourceFile::read_optional(&root.join(".env"))?.map(|it| it.text);
        let variables = laravel::read(&text.unwrap_or_default(), "GATEWAY", environment)?;
        Ok(Self { root: root.to_owned(), variables, files: RefCell::default() })
    }

    /// A dotted name is a key in `config`. If the import can't find it, PHP still may, so no default applies.
    pub(super) fn look_up(&self, name: &str) -> Option<OldSetting> {
        if !name.contains('.') {
            return self.variable(name);
        }
        let mut splits = name.match_indices('.').map(|(at, _)| (&name[..at], &name[at + 1..]));
        let value = splits.find_map(|(file, key)| self.config_value(file, key));
        Some(OldSetting::new(name, value.unwrap_or_else(|| format!("{{{{ {name} }}}}").into())))
    }

    fn variable(&self, name: &str) -> Option<OldSetting> {
        Some(laravel::setting(name, self.variables.get(name)?))
    }

    fn config_value(&self, file: &str, key: &str) -> Option<serde_json::Value> {
        let is_name = |part: &str| !part.is_empty() && !part.contains('/');
        let file = file.split('.').all(is_name).then(|| file.replace('.', "/") + ".php")?;
        let path = Some(self.root.join("config").join(file)).filter(|path| path.is_file())?;
        let mut files = self.files.borrow_mut();
        let keys = files.entry(path).or_insert_with_key(|path| {
            let look_up = |name: &str| match name.contains('.') {
                true => Some(OldSetting::new(name, format!("{{{{ {name} }}}}").into())),
                false => self.variable(name),
            };
            SourceFile::read(path)
                .and_then(|file| php::parse(&file.text, &look_up))
                .unwrap_or_default()
        });
        keys.get(key).map(|setting| setting.value.clone()).filter(|value| !value.is_null())
    }
}
