//! `orbweb give-up-values`: lets the slots that wait for missing replicas go on without their latest values. Exit code 0
//! = all live nodes have answered.
use std::io::Write;
use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::cluster_faults::slots;
use super::target::TargetFlags;
use crate::api::GivenUpValues;
use crate::cli::Exit;
use crate::config::Surroundings;

#[derive(Args, Debug)]
pub(super) struct GiveUpFlags {
    #[command(flatten)]
    target: TargetFlags,
}

pub(super) fn give_up_values(
    flags: &GiveUpFlags,
    around: &Surroundings,
    out: &mut dyn Write,
) -> Exit {
    let given_up: GivenUpValues =
        flags.target.target(around)?.call("give_up_values", &json!({}))?;
    let (waiting, abandoned) = (slots(given_up.slots.waiting), slots(given_up.slots.abandoned));
    let names = given_up.slots.names();
    if let Some(waiting) = &waiting {
        writeln!(
            out,
            "gave up {waiting} that waited for {names}: the latest values are lost unless a replica returns"
        )?;
    }
    if let Some(abandoned) = &abandoned {
        writeln!(
            out,
            "ended the warning about {abandoned} that had gone on without the values on {names}"
        )?;
    }
    if !given_up.missing.is_empty() {
        let silent = given_up.missing.join(", ");
        writeln!(out, "no answer from {silent}, where slots may still wait: see `orbweb status`")?;
        return Ok(ExitCode::FAILURE);
    }
    if waiting.is_none() && abandoned.is_none() {
        writeln!(out, "no slot waits for missing replicas; nothing was changed")?;
    }
    Ok(ExitCode::SUCCESS)
}
