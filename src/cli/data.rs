//! `orbweb data`: inspects or detaches a data directory (`data_dir`).
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Subcommand;

use crate::cli::CommandResult;
use crate::node::standalone_id;
use orbweb_protocol::identity::{ClusterId, DiskId, Identity};
use orbweb_protocol::time::wall_time;
use orbweb_storage::detach::detach;
use orbweb_storage::inspect::describe;

#[derive(Subcommand, Debug)]
pub(super) enum DataCommand {
    /// Show the contents of a data directory, and whether it is corrupt; changes nothing
    Inspect {
        /// The directory set by `data_dir`
        folder: PathBuf,
    },
    /// Make copies of data directories a cluster of their own, which doesn't contact the original one
    Detach {
        /// The copied directories on this machine
        #[arg(required = true)]
        folders: Vec<PathBuf>,
    },
}

pub(super) fn data(command: &DataCommand, out: &mut dyn Write) -> CommandResult {
    match command {
        DataCommand::Inspect { folder } => write!(out, "{}", describe(folder)?)?,
        DataCommand::Detach { folders } => detach_all(folders, out)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn detach_all(folders: &[PathBuf], out: &mut dyn Write) -> anyhow::Result<()> {
    let now = wall_time();
    let cluster = Some(ClusterId::new(now.as_micros() as u64, rand::random()));
    for folder in folders {
        detach(
            folder,
            Identity { cluster, disk: Some(DiskId(rand::random())) },
            now.as_millis() as u64,
        )?;
        standalone_id::remove(folder)?;
        writeln!(out, "{} is detached from its cluster", folder.display())?;
    }

    writeln!(
        out,
        "List only the other copies in `join`: a seed in the original cluster would merge the two."
    )?;
    Ok(())
}
