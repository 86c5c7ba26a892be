//! `orbweb config check`: loads a configuration as `orbweb serve` does, including all files that it references.
use std::io::Write;
use std::path::Path;

use super::credentials;
use super::dry_run::dry_run;
use crate::cli::doctor::permissions;
use crate::cli::flags::ServeFlags;
use orbweb_config::{Config, ConfigError, Problem, ProcessEnv};

pub(in crate::cli) fn check(
    file: Option<&Path>,
    flags: &ServeFlags,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let (config, config_name) = match file {
        Some(file) => (load_without_env(file, flags, env)?, file.display().to_string()),
        None => (flags.load(env)?, "the configuration".to_owned()),
    };
    let mut config = config.read_secrets()?;
    // This default depends on where and how the node is started: a service has another directory.
    if config.has_local_data_dir() {
        config.data_dir = None;
    }

    for warning in config.warnings().iter().chain(&env.warnings(&config)) {
        writeln!(out, "warning: {warning}")?;
    }
    for warning in credentials::check(&config)? {
        writeln!(out, "warning: {warning}")?;
    }
    for warning in permissions::check_key_files(file.or(flags.file.config.as_deref()), &config, env)
    {
        writeln!(out, "warning: {warning}")?;
    }

    let has_known_secrets = !config.example_secret_warnings().is_empty();
    dry_run(config).map_err(|error| {
        config_error(format!("a node doesn't start with {config_name}: {error:#}"))
    })?;
    if has_known_secrets {
        return Err(config_error(format!(
            "{config_name} has publicly known secrets: replace them before others can reach the node"
        )));
    }
    writeln!(out, "{config_name} is valid")?;
    Ok(())
}

fn config_error(message: String) -> anyhow::Error {
    ConfigError::Invalid(vec![Problem::Conflict(message)]).into()
}

/// Loads the configuration from a file and flags, ignoring environment variables.
fn load_without_env(file: &Path, flags: &ServeFlags, env: &ProcessEnv) -> anyhow::Result<Config> {
    let mut flags = flags.clone();
    flags.file.config = Some(file.to_owned());
    flags.load(&ProcessEnv { hostname: env.hostname.clone(), ..ProcessEnv::default() })
}
