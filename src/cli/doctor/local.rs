//! The checks that need no running node: the configuration, including all files that it references.
use super::Diagnosis;
use crate::cli::config::check;
use crate::cli::flags::{ConfigFlag, ServeFlags};
use orbweb_config::ProcessEnv;

/// The prefix of the warnings of `orbweb config check`.
const WARNING_PREFIX: &str = "warning: ";

/// Checks the configuration as `orbweb config check` does.
pub(super) fn check_configuration(file: &ConfigFlag, env: &ProcessEnv) -> Vec<Diagnosis> {
    let mut flags = ServeFlags::default();
    flags.file.config.clone_from(&file.config);
    let mut output = Vec::new();
    let result = check::check(None, &flags, env, &mut output);
    let output = String::from_utf8_lossy(&output);
    let warnings = output.lines().filter_map(|line| line.strip_prefix(WARNING_PREFIX));
    let remedy = "correct it, then run `orbweb config check`";
    let error = result.err().map(|error| format!("{error:#}"));
    warnings
        .map(str::to_owned)
        .chain(error)
        .map(|description| Diagnosis::new(description, remedy))
        .collect()
}
