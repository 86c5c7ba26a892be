//! `orbweb data`: looks at the folder that `data_dir` names.
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;

use crate::cli::CommandResult;
use crate::data_dir::inspect::describe;

#[derive(Subcommand, Debug)]
pub(super) enum DataCommand {
    /// Say what a folder holds, and whether it is damaged; changes nothing
    Inspect {
        /// The folder that `data_dir` names
        folder: PathBuf,
    },
}

pub(super) fn data(command: &DataCommand, out: &mut dyn Write) -> CommandResult {
    let DataCommand::Inspect { folder: dir } = command;
    write!(out, "{}", describe(dir)?)?;
    Ok(ExitCode::SUCCESS)
}
