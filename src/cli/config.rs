//! `orbweb config`: write a new file, make one from that of Centrifugo, check one, or show what is in effect.
pub(super) mod check;
pub(super) mod credentials;
mod dry_run;
mod import;
mod new;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;

use super::flags::ServeFlags;
use crate::cli::CommandResult;
use crate::config::ProcessEnv;
use crate::sanitize::SanitizingWriter;

#[derive(Subcommand, Debug)]
pub(super) enum ConfigCommand {
    /// Write a configuration file for the nodes of a new cluster, with fresh secrets
    New {
        /// The file, which must not exist yet; its owner alone may read it [default: standard output]
        file: Option<PathBuf>,
    },
    /// Make a configuration file from that of Centrifugo 5 or 6, and list what has no equal; exit code 3 = somebody will notice that something is missing
    Import {
        /// Centrifugo's file in JSON, YAML or TOML, or one that holds it: a compose file, a ConfigMap, values of a Helm chart, a list of variables
        from: PathBuf,
        /// The new file, which must not exist yet; its owner alone may read it [default: standard output]
        file: Option<PathBuf>,
    },
    /// Find everything for which `orbweb serve` would refuse to start
    Check {
        /// A configuration file to check without the environment [default: check what `orbweb serve` would use]
        #[arg(conflicts_with = "config")]
        file: Option<PathBuf>,
        #[command(flatten)]
        flags: Box<ServeFlags>,
    },
    /// Show the configuration in effect, with where each value came from; secrets are masked
    Show(Box<ServeFlags>),
}

pub(super) fn config(
    command: &ConfigCommand,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> CommandResult {
    match command {
        ConfigCommand::New { file } => new::new(file.as_deref(), out)?,
        ConfigCommand::Import { from, file } => {
            let err = &mut SanitizingWriter::new(io::stderr());
            return import::import(from, file.as_deref(), env, out, err);
        }
        ConfigCommand::Check { file, flags } => check::check(file.as_deref(), flags, env, out)?,
        ConfigCommand::Show(flags) => write!(out, "{}", flags.load(env)?.to_toml())?,
    }
    Ok(ExitCode::SUCCESS)
}
