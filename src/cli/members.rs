//! `orbweb members`: lists the members that quorums count, and what waits for whom. Exit code 0 means that the cluster
//! has a quorum.
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;

use super::status::fetch_nodes;
use super::table::align_columns;
use super::target::TargetFlags;
use crate::cli::CommandResult;
use orbweb_api::problems::{findings, format_slots};
use orbweb_api::{MissingMember, NodeReport};
use orbweb_config::ProcessEnv;
use orbweb_runtime::sanitize::single_line;

const HEADER: [&str; 4] = ["NAME", "STATE", "COUNTED", "DETAIL"];

#[derive(Args, Debug)]
pub(super) struct MembersFlags {
    #[command(flatten)]
    target: TargetFlags,
}

pub(super) fn members(
    flags: &MembersFlags,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> CommandResult {
    let mut nodes = fetch_nodes(&flags.target.api_client(env)?)?;
    nodes.sort_by(|left, right| left.name.cmp(&right.name));
    let missing = MissingMember::all(&nodes);
    let rows = nodes.iter().map(live_row).chain(missing.iter().map(missing_row));
    for line in align_columns(HEADER, rows, HEADER.len()) {
        writeln!(out, "{}", single_line(&line))?;
    }
    let quorums = nodes.iter().flat_map(|node| &node.quorum);
    if let Some(quorum) =
        quorums.max_by_key(|quorum| quorum.members).filter(|quorum| quorum.members > 0)
    {
        let members = quorum.members;
        let needed = members / 2 + 1;
        match &quorum.casting_vote {
            Some(holder) => writeln!(
                out,
                "quorum: {needed} of {members} members are needed, or {} with {holder}, which has the casting vote",
                members / 2
            )?,
            None => writeln!(out, "quorum: {needed} of {members} members are needed")?,
        }
    }
    for warning in findings(&nodes).iter().filter(|it| it.rule == "no_quorum") {
        writeln!(out, "{}: {}", warning.severity.as_str(), single_line(&warning.text))?;
    }
    Ok(if nodes.iter().any(NodeReport::is_blocked) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn live_row(node: &NodeReport) -> [String; HEADER.len()] {
    let counted = node.quorum.as_ref().map_or("-", |it| if it.counted { "yes" } else { "no" });
    let values = node.missing_values.as_ref().and_then(|slots| {
        Some(format!(
            "the values of {} wait for {}",
            format_slots(slots.waiting)?,
            slots.node_names()
        ))
    });
    let detail = node.quorum.as_ref().and_then(|quorum| quorum.waits.clone()).or(values);
    [node.name.to_string(), node.state.to_string(), counted.to_owned(), detail.unwrap_or_default()]
}

fn missing_row(member: &MissingMember) -> [String; HEADER.len()] {
    let duration = humantime::format_duration(Duration::from_secs(member.missing_s));
    [member.to_string(), "missing".to_owned(), "yes".to_owned(), format!("not seen for {duration}")]
}
