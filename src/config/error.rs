//! The errors of a configuration. When one is returned, nothing was started.
use std::fmt;
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::import::has_centrifugo_keys;

/// The origin of a value: the layer that set it. Later variants override earlier ones.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum SettingOrigin {
    /// No layer set the value.
    #[default]
    Default,
    /// The configuration file.
    File(PathBuf),
    /// An environment variable.
    Environment(String),
    /// A flag of the command line.
    Flag(String),
}

impl SettingOrigin {
    /// The layer that it belongs to; a higher one overrides a lower one.
    pub fn layer(&self) -> u8 {
        match self {
            Self::Default => 0,
            Self::File(_) => 1,
            Self::Environment(_) => 2,
            Self::Flag(_) => 3,
        }
    }
}

impl fmt::Display for SettingOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Environment(name) => write!(f, "environment {name}"),
            Self::Flag(flag) => write!(f, "flag {flag}"),
        }
    }
}

/// One thing that is wrong.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Problem {
    /// No knob has this key.
    #[error("unknown key `{key}` ({origin}){}", suggestion(.nearest.as_deref()))]
    UnknownKey {
        /// The key as it was written.
        key: String,
        /// The place where it was written.
        origin: SettingOrigin,
        /// The known key that looks most like it.
        nearest: Option<String>,
    },
    /// The knob doesn't take this value.
    #[error("`{key}` is {value} ({origin}), but must be {allowed}")]
    InvalidValue {
        /// The key of the knob.
        key: String,
        /// The value as it was written; a mask for secrets.
        value: String,
        /// The place where it was written.
        origin: SettingOrigin,
        /// The values that the knob takes.
        allowed: String,
    },
    /// A file that a knob names can't be used.
    #[error("cannot use {}, which `{key}` names: {reason}", .path.display())]
    UnusableFile {
        /// The key of the knob.
        key: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The fault in it, and its place.
        reason: String,
    },
    /// Two knobs contradict each other, or one needs another.
    #[error("{0}")]
    Conflict(String),
}

/// Suggests the nearest known key.
fn suggestion(key: Option<&str>) -> String {
    key.map(|key| format!("; did you mean `{key}`?")).unwrap_or_default()
}

/// Why there is no configuration.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ConfigError {
    /// The configuration file couldn't be read.
    #[error("cannot read the configuration file {}: {reason}", .path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The fault in it, or the reason that the system gives.
        reason: String,
    },
    /// The file isn't TOML.
    #[error("{} is not TOML: {reason}", .path.display())]
    Syntax {
        /// The path of the file.
        path: PathBuf,
        /// The place in the file, and what is wrong there.
        reason: String,
    },
    /// Everything that is wrong with the values.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Invalid(Vec<Problem>),
}

impl ConfigError {
    /// The same error with the way out, if the file looks like one of Centrifugo.
    pub(super) fn with_import_hint(mut self, path: &Path) -> Self {
        if has_centrifugo_keys(path) {
            let path = path.display();
            let hint = format!(
                "{path} has keys of Centrifugo: `orbweb config import {path} orbweb.toml` translates them"
            );
            match &mut self {
                Self::Unreadable { .. } => {}
                Self::Syntax { reason, .. } => *reason = format!("{reason}\n{hint}"),
                Self::Invalid(problems) => problems.push(Problem::Conflict(hint)),
            }
        }
        self
    }
}
