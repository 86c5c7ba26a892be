//! `orbweb give-up-values`: lets the slots that wait for missing replicas resume without their latest values. Exit code
//! 0 means that all live nodes have responded.
use std::io::Write;
use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::target::TargetFlags;
use crate::cli::CommandResult;
use orbweb_api::GiveUpValuesResult;
use orbweb_api::problems::format_slots;
use orbweb_config::ProcessEnv;

#[derive(Args, Debug)]
pub(super) struct GiveUpFlags {
    #[command(flatten)]
    target: TargetFlags,
}

pub(super) fn give_up_values(
    flags: &GiveUpFlags,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> CommandResult {
    let given_up: GiveUpValuesResult =
        flags.target.api_client(env)?.call("give_up_values", &json!({}))?;
    // `abandoned` slots have already resumed without their latest values (an unclean failover).
    let (waiting, abandoned) =
        (format_slots(given_up.slots.waiting), format_slots(given_up.slots.abandoned));
    let names = given_up.slots.node_names();
    if let Some(waiting) = &waiting {
        writeln!(
            out,
            "gave up {waiting} that waited for {names}: the latest values are lost unless a replica returns"
        )?;
    }
    if let Some(abandoned) = &abandoned {
        writeln!(
            out,
            "cleared the warning about {abandoned} that had resumed without the values on {names}"
        )?;
    }
    if !given_up.missing.is_empty() {
        let unresponsive = given_up.missing.join(", ");
        writeln!(
            out,
            "no response from {unresponsive}, where slots may still wait: see `orbweb status`"
        )?;
        return Ok(ExitCode::FAILURE);
    }
    if waiting.is_none() && abandoned.is_none() {
        writeln!(
            out,
            "no slot waits for missing replicas; if revocations were lost, older tokens are accepted again"
        )?;
    }
    Ok(ExitCode::SUCCESS)
}
