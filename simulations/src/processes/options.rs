//! The command line of `chaos`.
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Parser;
use orbweb_config::Partition;

use super::fault::FaultClass;

/// Runs real Orbweb processes under injected faults. Requires root.
#[derive(Parser, Debug)]
#[command(name = "chaos")]
pub(crate) struct Arguments {
    /// The seed for the setup and the fault schedule; random if not given
    #[arg(long)]
    pub(super) seed: Option<u64>,
    /// How long to run; the last round always completes
    #[arg(long = "for", value_name = "DURATION", default_value = "2m", value_parser = humantime::parse_duration)]
    pub(super) lasting: Duration,
    /// Inject only these fault classes, separated by commas; all if not given
    #[arg(long, value_name = "CLASS", value_delimiter = ',')]
    pub(super) only: Vec<FaultClass>,
    /// Kill as many nodes at once as the replication factor, which the guarantees don't cover: the run must fail
    #[arg(long)]
    pub(super) overkill: bool,
    /// Run the nodes with `partition = "majority"`: values must then be linearizable under all faults
    #[arg(long)]
    pub(super) majority: bool,
    /// How many npm `centrifuge` clients to run in addition to the virtual ones; `.ci/test setup` installs the package
    #[arg(long, value_name = "CLIENTS", default_value_t = 0)]
    pub(super) sdk: usize,
    /// The node binary [default: `orbweb` next to this program]
    #[arg(long, value_name = "FILE")]
    pub(super) binary: Option<PathBuf>,
    /// Also write the summary to this file
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
    /// Print client events; give it twice to also print every publication
    #[arg(long, action = clap::ArgAction::Count)]
    pub(super) trace: u8,
    /// Run this seed; this process is already in its own namespaces
    #[arg(long, hide = true)]
    pub(super) inside: Option<u64>,
}

impl Arguments {
    /// The binary that the nodes are started from.
    pub(super) fn node_binary(&self) -> anyhow::Result<PathBuf> {
        let binary = match &self.binary {
            Some(binary) => binary.clone(),
            // This program is in `examples/`, below the directory of the binaries.
            None => current_exe()?.with_file_name("../orbweb"),
        };
        ensure!(binary.is_file(), "{} doesn't exist; build it: .ci/sim build", binary.display());
        Ok(binary.canonicalize()?)
    }

    /// The nodes' setting `partition`.
    pub(super) fn partition(&self) -> Partition {
        if self.majority { Partition::Majority } else { Partition::Serve }
    }

    /// The command that replays the same schedule.
    pub(super) fn replay_command(&self, seed: u64) -> String {
        let duration = humantime::format_duration(self.lasting).to_string().replace(' ', "");
        let mut command =
            format!("target/sim/examples/simulations chaos --seed {seed} --for {duration}");
        if !self.only.is_empty() {
            let only: Vec<String> = self.only.iter().map(ToString::to_string).collect();
            command += &format!(" --only {}", only.join(","));
        }
        if self.overkill {
            command += " --overkill";
        }
        if self.majority {
            command += " --majority";
        }
        if self.sdk > 0 {
            command += &format!(" --sdk {}", self.sdk);
        }
        command
    }
}

/// The directory for the configuration and the logs of a run's nodes.
pub(super) fn run_directory() -> anyhow::Result<PathBuf> {
    Ok(target_directory()?.join("chaos"))
}

/// The directory into which `.ci/test setup` installs npm `centrifuge`.
pub(super) fn sdk_modules() -> anyhow::Result<PathBuf> {
    Ok(std::env::var_os("ORBWEB_E2E_JS").map_or(target_directory()?.join("e2e/js"), PathBuf::from))
}

/// The Cargo target directory that this program was built in.
pub(super) fn target_directory() -> anyhow::Result<PathBuf> {
    let exe = current_exe()?;
    let target = exe.ancestors().nth(3).map(Path::to_owned);
    target.with_context(|| format!("{} is not in a target directory", exe.display()))
}

fn current_exe() -> anyhow::Result<PathBuf> {
    std::env::current_exe().context("failed to locate this program")
}
