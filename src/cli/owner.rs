//! `orbweb owner`: shows the owner of a user or channel.
use std::io::Write;
use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::target::TargetFlags;
use crate::cli::CommandResult;
use orbweb_api::KeyPlacement;
use orbweb_config::ProcessEnv;

#[derive(Args, Debug)]
pub(super) struct OwnerFlags {
    /// A channel name, or a user id (also as `#user`)
    key: String,
    #[command(flatten)]
    target: TargetFlags,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn owner(flags: &OwnerFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let client = flags.target.api_client(env)?;
    let location: KeyPlacement = client.call("owner", &json!({ "key": flags.key }))?;
    if flags.json {
        writeln!(out, "{}", serde_json::to_string_pretty(&location)?)?;
        return Ok(ExitCode::SUCCESS);
    }
    let owner = location.owner.map_or("none".to_owned(), |node| node.to_string());
    let successors: Vec<String> = location.successors.iter().map(ToString::to_string).collect();
    let successors = if successors.is_empty() { "none".to_owned() } else { successors.join(", ") };
    writeln!(out, "slot        {}", location.slot.0)?;
    writeln!(out, "owner       {owner}")?;
    writeln!(out, "successors  {successors}")?;
    Ok(ExitCode::SUCCESS)
}
