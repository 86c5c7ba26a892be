//! Configuration errors. When one is returned, nothing has been started.
use std::fmt;
use std::path::PathBuf;

use thiserror::Error;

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
    /// A command-line flag.
    Flag(String),
}

impl SettingOrigin {
    /// The precedence of the layer; a higher one overrides a lower one.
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

/// One configuration problem.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum Problem {
    /// No setting has this key.
    #[error("unknown key `{key}` ({origin}){}", suggestion(.nearest.as_deref()))]
    UnknownKey {
        /// The key as it was written.
        key: String,
        /// Where the key was set.
        origin: SettingOrigin,
        /// The most similar known key.
        nearest: Option<String>,
    },
    /// The setting doesn't allow this value.
    #[error("`{key}` is {value} ({origin}), but must be {allowed}")]
    InvalidValue {
        /// The setting's key.
        key: String,
        /// The value as it was written; masked for secrets.
        value: String,
        /// Where the value was set.
        origin: SettingOrigin,
        /// The allowed values.
        allowed: String,
    },
    /// A file that a setting refers to can't be used.
    #[error("cannot use {}, which `{key}` names: {reason}", .path.display())]
    UnusableFile {
        /// The setting's key.
        key: &'static str,
        /// The path of the file.
        path: PathBuf,
        /// The problem with the file, and its location.
        reason: String,
    },
    /// Two settings contradict each other, or one requires another.
    #[error("{0}")]
    Conflict(String),
}

/// Suggests the closest known key.
fn suggestion(key: Option<&str>) -> String {
    key.map(|key| format!("; did you mean `{key}`?")).unwrap_or_default()
}

/// Why the configuration couldn't be loaded.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ConfigError {
    /// The configuration file couldn't be read.
    #[error("cannot read the configuration file {}: {reason}", .path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The problem with its contents, or the OS error.
        reason: String,
    },
    /// The file isn't TOML.
    #[error("{} is not TOML: {reason}", .path.display())]
    Syntax {
        /// The path of the file.
        path: PathBuf,
        /// The line and column, and what is wrong there.
        reason: String,
    },
    /// All problems with the values.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Invalid(Vec<Problem>),
}
