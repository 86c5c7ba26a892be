//! `orbweb reload`: like SIGHUP, but it returns the result.
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use clap::Args;
use tokio::time::timeout;

use crate::cli::CommandResult;
use crate::node::request_reload;

const TIMEOUT: Duration = Duration::from_secs(30);
/// The node has applied the file, apart from settings that need a restart.
const EXIT_NEEDS_RESTART: u8 = 3;

#[derive(Args, Debug)]
pub(super) struct ReloadFlags {
    /// The process id of the node
    pid: u32,
}

pub(super) fn reload(flags: &ReloadFlags, out: &mut dyn Write) -> CommandResult {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let response = runtime.block_on(async { timeout(TIMEOUT, request_reload(flags.pid)).await });
    let result = response.context("the node doesn't respond, so the result is unknown")??;
    let settings = result
        .map_err(|error| anyhow!("the node keeps its old configuration and keys: {error}"))?;

    match settings.changed.as_str() {
        "" => writeln!(out, "reloaded")?,
        changed => writeln!(out, "reloaded: {changed}")?,
    }
    if settings.needs_restart.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    writeln!(out, "these need a restart: {}", settings.needs_restart)?;
    Ok(EXIT_NEEDS_RESTART.into())
}
