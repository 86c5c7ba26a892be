//! `orbweb recover`: makes the live nodes the whole cluster, after too many others are gone for good. Exit code 0 means
//! that the cluster serves.
use std::io::{self, Write};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::json;

use super::status::fetch_nodes;
use super::target::{ApiClient, TargetFlags};
use crate::cli::CommandResult;
use orbweb_api::problems::format_slots;
use orbweb_api::{
    GiveUpValuesResult, MissingMember, MissingSlots, NodeReport, NodeState, RecoverResult,
};
use orbweb_config::ProcessEnv;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The nodes may have to copy their data first.
const RESUME_TIMEOUT: Duration = Duration::from_secs(120);
/// Slots that still wait after this time without a change have heard from all live nodes.
const SETTLE_TIME: Duration = Duration::from_secs(3);

#[derive(Args, Debug)]
pub(super) struct RecoverFlags {
    /// Don't ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: TargetFlags,
}

pub(super) fn recover(
    flags: &RecoverFlags,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> CommandResult {
    let client = flags.target.api_client(env)?;
    let nodes = fetch_nodes(&client)?;
    if !RecoverResult::is_needed(&nodes) {
        writeln!(
            out,
            "no node waits for a quorum; nothing was changed. `orbweb status` shows other problems"
        )?;
        let serves = nodes.iter().any(NodeReport::serves_values);
        return Ok(if serves { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    explain(&nodes, out)?;
    if !flags.yes && !confirm(out)? {
        writeln!(out, "nothing was changed")?;
        return Ok(ExitCode::FAILURE);
    }
    let names =
        |nodes: &[NodeReport]| nodes.iter().map(|node| node.name.clone()).collect::<Vec<_>>();
    ensure!(
        names(&fetch_nodes(&client)?) == names(&nodes),
        "the live nodes have changed meanwhile: run this again"
    );
    let result: RecoverResult = client.call("recover_cluster", &json!({}))?;
    ensure!(
        result.missing.is_empty(),
        "no response from {}: run this again",
        result.missing.join(", ")
    );
    let slots = resume(&client)?;
    if let Some(count) = format_slots(slots.waiting + slots.abandoned) {
        writeln!(out, "{count} resumed without the values on {}", slots.node_names())?;
    }
    writeln!(out, "the cluster serves; `orbweb members` lists its members")?;
    Ok(ExitCode::SUCCESS)
}

fn explain(nodes: &[NodeReport], out: &mut dyn Write) -> io::Result<()> {
    let mut live: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    live.sort_unstable();
    let missing = MissingMember::join(&MissingMember::all(nodes));
    writeln!(out, "The cluster will consist of {}, without {missing}.", live.join(", "))?;
    writeln!(
        out,
        "What may be lost: the messages, values, locks and jobs whose replicas were all on {missing}."
    )?;
    writeln!(out, "Users whose revocations may be lost will need a new token, with `iat`.")?;
    writeln!(
        out,
        "If those nodes still run or start again where they can't reach these, both sides serve, and a lock"
    )?;
    writeln!(out, "can have two holders. Make sure that they are stopped for good.")
}

fn confirm(out: &mut dyn Write) -> io::Result<bool> {
    writeln!(out, "Type yes to continue, or use --yes:")?;
    out.flush()?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}

/// Waits until all nodes serve, and gives up the values that none of them has. Returns the slots of those.
fn resume(client: &ApiClient) -> anyhow::Result<MissingSlots> {
    let started_at = Instant::now();
    let mut last_change = (None, started_at);
    while started_at.elapsed() < RESUME_TIMEOUT {
        let nodes = fetch_nodes(client)?;
        let serves = |it: &NodeReport| {
            it.state == NodeState::Up && it.serves_values() && it.slots_claiming == 0
        };
        let missing = nodes
            .iter()
            .all(serves)
            .then(|| MissingSlots::sum(nodes.iter().flat_map(|it| &it.missing_values)));
        if missing != last_change.0 {
            last_change = (missing, Instant::now());
        } else if missing.is_some() && last_change.1.elapsed() >= SETTLE_TIME {
            let params = json!({ "refuse_older_tokens": true });
            let given_up: GiveUpValuesResult = client.call("give_up_values", &params)?;
            ensure!(
                given_up.missing.is_empty(),
                "no response from {}: run `orbweb give-up-values`",
                given_up.missing.join(", ")
            );
            return Ok(given_up.slots);
        }
        sleep(POLL_INTERVAL);
    }
    bail!("the membership is changed, but not all nodes serve yet: see `orbweb status`")
}
