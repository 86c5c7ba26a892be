//! `orbweb drain`: asks a node to leave, and waits until it has left. The exit code reports the outcome to scripts.
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use humantime_serde::re::humantime;
use serde_json::json;

use super::target::{TargetFlags, parse_wait_duration};
use crate::cli::CommandResult;
use orbweb_api::DrainOutcome;
use orbweb_config::ProcessEnv;
use orbweb_runtime::http_client::is_timeout;

/// The node has left, but no other node took over some of its slots.
const EXIT_SLOTS_LEFT: u8 = 3;
/// The node is still leaving.
const EXIT_STILL_LEAVING: u8 = 4;

#[derive(Args, Debug)]
pub(super) struct DrainFlags {
    #[command(flatten)]
    target: TargetFlags,
    /// How long to wait for the node to leave; it continues leaving after the timeout
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_wait_duration)]
    timeout: Duration,
}

pub(super) fn drain(flags: &DrainFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let client = flags.target.api_client(env)?;
    let url = client.url();
    let outcome: DrainOutcome = match client.call_with_timeout(flags.timeout, "drain", &json!({})) {
        Ok(outcome) => outcome,
        Err(error) if is_timeout(&error) => {
            let waited = humantime::format_duration(flags.timeout);
            writeln!(
                out,
                "{url} hasn't left after {waited}; if it received the request, it continues leaving"
            )?;
            return Ok(ExitCode::from(EXIT_STILL_LEAVING));
        }
        Err(error) => return Err(error),
    };
    let suffix = match outcome.connections_left {
        0 => String::new(),
        1 => "; 1 client was forcibly disconnected".to_owned(),
        clients => format!("; {clients} clients were forcibly disconnected"),
    };
    if outcome.slots_left == 0 {
        writeln!(out, "{url} has left{suffix}")?;
        return Ok(ExitCode::SUCCESS);
    }
    let slots = outcome.slots_left;
    writeln!(out, "{url} has left, and no other node took over {slots} of its slots{suffix}")?;
    Ok(ExitCode::from(EXIT_SLOTS_LEFT))
}
