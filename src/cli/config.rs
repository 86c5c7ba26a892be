//! `orbweb config`: creates, imports, checks or shows a configuration.
pub(super) mod check;
pub(super) mod credentials;
pub(super) mod dry_run;
mod import;
mod new;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;

use super::flags::ServeFlags;
use crate::cli::CommandResult;
use orbweb_config::ProcessEnv;
use orbweb_runtime::sanitize::SanitizingWriter;

#[derive(Subcommand, Debug)]
pub(super) enum ConfigCommand {
    /// Write a configuration file for the nodes of a new cluster, with fresh secrets
    New(new::NewFlags),
    /// Convert the configuration of Centrifugo, GatewayWorker, Reverb, Sockudo, soketi or webman's push plugin, and list
    /// the settings without an equivalent; exit code 3 = something is missing that clients or backends will notice
    Import {
        /// The old server's file in JSON, YAML, TOML or PHP, or a file that contains its settings: a .env file, a
        /// compose file, a ConfigMap, Helm values
        from: PathBuf,
        /// The file to create, readable only by its owner; must not exist yet [default: standard output]
        file: Option<PathBuf>,
    },
    /// Check for all errors that would prevent `orbweb serve` from starting; as root, also warn of key files that the service's user can't read
    Check {
        /// A configuration file to check, ignoring environment variables [default: check what `orbweb serve` would use]
        #[arg(conflicts_with = "config")]
        file: Option<PathBuf>,
        #[command(flatten)]
        flags: Box<ServeFlags>,
    },
    /// Show the effective configuration and the source of each value; secrets are masked
    Show(Box<ServeFlags>),
}

pub(super) fn config(
    command: &ConfigCommand,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> CommandResult {
    match command {
        ConfigCommand::New(flags) => new::new(flags, out)?,
        ConfigCommand::Import { from, file } => {
            let err = &mut SanitizingWriter::new(io::stderr());
            return import::import(from, file.as_deref(), env, out, err);
        }
        ConfigCommand::Check { file, flags } => check::check(file.as_deref(), flags, env, out)?,
        ConfigCommand::Show(flags) => write!(out, "{}", flags.load(env)?.to_toml())?,
    }
    Ok(ExitCode::SUCCESS)
}
