//! `config import`: converts the configuration of another server into an Orbweb configuration. `orbweb_import` translates the
//! settings; this module writes and validates the new file.
mod write;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

pub use orbweb_import::{Difference, ImportError};

use super::Config;
use super::schema::SettingsSchema;

/// The result of an import.
#[derive(Clone, PartialEq, Debug)]
pub struct Imported {
    /// The contents of the new file. It contains secrets.
    pub text: String,
    /// The differences, in the order of the old file's keys.
    pub notes: Vec<Difference>,
    /// The keys that were set, but need no equivalent.
    pub unneeded: Vec<String>,
    /// The new configuration, if a node can start with it.
    pub config: Option<Config>,
}

/// Imports the configuration file of another server, together with the variables in `environment` that
/// the old server would read. `secret` becomes the cluster secret if the old setup had several nodes.
pub fn import(
    path: &Path,
    secret: &str,
    environment: &BTreeMap<String, String>,
) -> Result<Imported, ImportError> {
    let mut draft = orbweb_import::import(path, secret, environment, &SettingsSchema)?;
    let name = path.file_name().unwrap_or(path.as_os_str()).to_string_lossy();
    let text = write::write(&draft, &name);
    // Each value is valid on its own. If they conflict with each other, the operator has to decide.
    let config = Config::from_toml(&text);
    if let Err(error) = &config {
        for problem in error.to_string().lines() {
            draft.note_breaking("the new file", problem);
        }
    }
    let unneeded = draft.unneeded.into_iter().collect();
    Ok(Imported { text, notes: draft.notes, unneeded, config: config.ok() })
}
