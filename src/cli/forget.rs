//! `orbweb forget`: declares that a missing node is gone for good. Exit code 0 means that all live nodes have
//! forgotten it.
use std::io::Write;
use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::target::TargetFlags;
use crate::cli::CommandResult;
use orbweb_api::ForgetResult;
use orbweb_config::ProcessEnv;
use orbweb_protocol::ids::NodeName;

#[derive(Args, Debug)]
pub(super) struct ForgetFlags {
    /// The name of the missing node
    #[arg(value_name = "NAME")]
    missing: NodeName,
    #[command(flatten)]
    target: TargetFlags,
}

pub(super) fn forget(flags: &ForgetFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let name = &flags.missing;
    let result: ForgetResult =
        flags.target.api_client(env)?.call("forget_node", &json!({ "node": name }))?;
    let mut problems = Vec::new();
    if result.running {
        problems.push(format!("{name} is running: to remove it, use `orbweb drain`"));
    } else if result.forgotten_by.is_empty() {
        problems
            .push(format!("no node is missing {name}: `orbweb status` lists the missing nodes"));
    } else if result.blocked {
        problems.push(format!(
            "{name} still counts, because only a quorum can remove a member: start the other nodes, or run `orbweb recover`"
        ));
    } else {
        writeln!(out, "{name} was forgotten by {}", result.forgotten_by.join(", "))?;
    }
    if !result.seed_of.is_empty() {
        let nodes = result.seed_of.join(", ");
        writeln!(out, "its address is still dialed: remove it from `join` on {nodes}, and reload")?;
    }
    if !result.missing.is_empty() {
        problems.push(format!("no response from {}: run this again", result.missing.join(", ")));
    }
    problems.iter().try_for_each(|problem| writeln!(out, "{problem}"))?;
    Ok(if problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
