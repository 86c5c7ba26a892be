//! `orbweb config check`: reads a configuration as `orbweb serve` does, with all files that it names.
use std::io::Write;
use std::path::Path;

use super::credentials;
use super::dry_run::dry_run;
use crate::cli::flags::ServeFlags;
use crate::config::{Config, ConfigError, Problem, ProcessEnv};

pub(in crate::cli) fn check(
    file: Option<&Path>,
    flags: &ServeFlags,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let (config, subject) = match file {
        Some(file) => (load_without_env(file, flags, env)?, file.display().to_string()),
        None => (flags.load(env)?, "the configuration".to_owned()),
    };
    let config = config.read_secrets()?;
    for warning in config.warnings().iter().chain(&env.warnings(&config)) {
        writeln!(out, "warning: {warning}")?;
    }
    for warning in credentials::check(&config)? {
        writeln!(out, "warning: {warning}")?;
    }
    let has_known_secrets = !config.example_secret_warnings().is_empty();
    dry_run(config)
        .map_err(|error| config_error(format!("a node doesn't start with {subject}: {error:#}")))?;
    if has_known_secrets {
        return Err(config_error(format!(
            "{subject} has secrets that everybody knows: replace them before others can reach the node"
        )));
    }
    writeln!(out, "{subject} is sound")?;
    Ok(())
}

fn config_error(message: String) -> anyhow::Error {
    ConfigError::Invalid(vec![Problem::Conflict(message)]).into()
}

/// The configuration of a file and flags, without the environment.
fn load_without_env(file: &Path, flags: &ServeFlags, env: &ProcessEnv) -> anyhow::Result<Config> {
    let mut flags = flags.clone();
    flags.file.config = Some(file.to_owned());
    flags.load(&ProcessEnv { hostname: env.hostname.clone(), ..ProcessEnv::default() })
}
