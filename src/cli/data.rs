//! `orbweb data`: inspects the data directory (`data_dir`).
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;

use crate::cli::CommandResult;
use orbweb_storage::inspect::describe;

#[derive(Subcommand, Debug)]
pub(super) enum DataCommand {
    /// Show the contents of a data directory, and whether it is corrupt; changes nothing
    Inspect {
        /// The directory set by `data_dir`
        folder: PathBuf,
    },
}

pub(super) fn data(command: &DataCommand, out: &mut dyn Write) -> CommandResult {
    let DataCommand::Inspect { folder: dir } = command;
    write!(out, "{}", describe(dir)?)?;
    Ok(ExitCode::SUCCESS)
}
