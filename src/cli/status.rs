//! `orbweb status`: shows the nodes of a cluster as one of them sees them. Also serves as the health check of
//! containers. Exit code 0 means that the queried node is ready.
use std::collections::BTreeMap;
use std::io::Write;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use humantime_serde::re::humantime;
use serde_json::json;

use super::table::align_columns;
use super::target::{ApiClient, TargetFlags, parse_wait_duration};
use crate::cli::CommandResult;
use orbweb_api::problems::findings;
use orbweb_api::{ClusterStatus, NodeReport, Readiness};
use orbweb_config::ProcessEnv;
use orbweb_runtime::sanitize::single_line;

#[derive(Args, Debug)]
pub(super) struct StatusFlags {
    #[command(flatten)]
    target: TargetFlags,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Only check whether the node is ready; needs no key
    #[arg(long)]
    ready: bool,
    /// Only check whether the node responds, even if it isn't ready; needs no key
    #[arg(long, conflicts_with_all = ["ready", "wait", "json"])]
    live: bool,
    /// Wait until the node is in this state, even if it doesn't respond yet
    #[arg(long, value_name = "STATE")]
    wait: Option<AwaitedState>,
    /// How long to wait
    #[arg(long, value_name = "DURATION", default_value = "60s", requires = "wait", value_parser = parse_wait_duration)]
    timeout: Duration,
}

/// A state for which a script can wait.
#[derive(ValueEnum, Clone, Copy, Debug)]
enum AwaitedState {
    /// The node can accept clients; in a rolling restart, the next node may be restarted
    Ready,
}

/// The interval between readiness checks of a node that isn't ready yet.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const HEADER: [&str; 12] = [
    "NAME",
    "INCARNATION",
    "STATE",
    "SERVING",
    "SLOTS",
    "UNDER-REPLICATED",
    "LINKS",
    "PROTOCOL",
    "CONNS",
    "UPTIME",
    "VERSION",
    "ADDRESSES (clients, peers)",
];

pub(super) fn status(flags: &StatusFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let client = flags.target.api_client(env)?;
    if flags.live {
        client.check_liveness()?;
        writeln!(out, "{} is alive", client.url())?;
        return Ok(ExitCode::SUCCESS);
    }
    let readiness = match flags.wait {
        Some(AwaitedState::Ready) => wait_until_ready(&client, flags.timeout)?,
        None => client.readiness()?,
    };
    let nodes = if flags.ready || !client.has_key() { None } else { Some(fetch_nodes(&client)?) };
    if flags.json {
        write_json(&readiness, nodes.as_deref(), out)?;
    } else {
        write_readiness(client.url(), &readiness, out)?;
        match &nodes {
            Some(nodes) => write_nodes(nodes, out)?,
            None if flags.ready => {}
            None => writeln!(out, "to see the nodes, give a key: --api-key or `api.keys`")?,
        }
    }
    Ok(if readiness.ready { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the reports of all nodes, starting with the queried one.
pub(super) fn fetch_nodes(client: &ApiClient) -> anyhow::Result<Vec<NodeReport>> {
    Ok(client.call::<ClusterStatus>("status", &json!({}))?.nodes)
}

/// Polls until the node is ready or the time limit is reached, and returns the last response.
fn wait_until_ready(client: &ApiClient, time_limit: Duration) -> anyhow::Result<Readiness> {
    let started_at = Instant::now();
    loop {
        let remaining = time_limit.saturating_sub(started_at.elapsed());
        let response = client.readiness_with_timeout(remaining.max(POLL_INTERVAL));
        let ready = response.as_ref().is_ok_and(|readiness| readiness.ready);
        if ready || remaining <= POLL_INTERVAL {
            return response;
        }
        sleep(POLL_INTERVAL);
    }
}

fn write_json(
    readiness: &Readiness,
    nodes: Option<&[NodeReport]>,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let mut document = json!({ "ready": readiness.ready, "reasons": readiness.reasons });
    if let Some(nodes) = nodes {
        let findings = findings(nodes);
        document["views_agree"] = findings.iter().all(|it| it.rule != "view_mismatch").into();
        document["findings"] = serde_json::to_value(findings)?;
        document["nodes"] = serde_json::to_value(nodes)?;
    }
    writeln!(out, "{}", serde_json::to_string_pretty(&document)?)?;
    Ok(())
}

fn write_readiness(url: &str, readiness: &Readiness, out: &mut dyn Write) -> anyhow::Result<()> {
    if readiness.ready {
        writeln!(out, "{url} is ready")?;
    } else {
        writeln!(out, "{url} is not ready: {}", single_line(&readiness.reasons.join("; ")))?;
    }
    Ok(())
}

/// Prints the node table, and the findings.
fn write_nodes(nodes: &[NodeReport], out: &mut dyn Write) -> anyhow::Result<()> {
    for line in align_columns(HEADER, nodes.iter().map(row), HEADER.len()) {
        writeln!(out, "{}", single_line(&line))?;
    }
    let mut zones = BTreeMap::<&str, Vec<&str>>::new();
    for (zone, node) in nodes.iter().filter_map(|node| Some((node.zone.as_deref()?, node))) {
        zones.entry(zone).or_default().push(node.name.as_str());
    }
    for (zone, names) in zones {
        writeln!(out, "zone {}: {}", single_line(zone), names.join(", "))?;
    }
    for node in nodes.iter().filter(|node| !node.ports.is_empty()) {
        let counts = node.ports.iter().map(|(protocol, count)| format!("{count} {protocol}"));
        let counts = counts.collect::<Vec<_>>().join(", ");
        writeln!(out, "backend processes at {}: {}", node.name, single_line(&counts))?;
    }
    for (node, keys) in nodes.iter().filter_map(|node| Some((&node.name, node.value_conflicts?))) {
        writeln!(
            out,
            "{node} has merged diverged values since its start; keys in conflict: {keys}"
        )?;
    }
    for finding in findings(nodes) {
        writeln!(out, "{}: {}", finding.severity.as_str(), single_line(&finding.text))?;
    }
    Ok(())
}

fn row(node: &NodeReport) -> [String; HEADER.len()] {
    let slots = match node.slots_claiming {
        0 => node.slots_owned.to_string(),
        claiming => format!("{}+{claiming}", node.slots_owned),
    };
    let link = node.link_address.as_deref().unwrap_or("no peers");
    [
        node.name.to_string(),
        node.incarnation.to_string().chars().take(8).collect(),
        if node.witness { format!("{} (witness)", node.state) } else { node.state.to_string() },
        node.serving.to_string(),
        slots,
        node.slots_under_replicated.to_string(),
        node.links.to_string(),
        protocol(node),
        node.connections.to_string(),
        humantime::format_duration(Duration::from_secs(node.uptime_s)).to_string(),
        node.version.clone(),
        format!("{}, {link}", node.client_url),
    ]
}

/// Formats the protocol versions of a node's links. If there are several, each is shown with its number of links.
fn protocol(node: &NodeReport) -> String {
    let versions = &node.link_versions;
    let counted = versions.iter().map(|(version, links)| format!("{version} ({links})"));
    match versions.keys().next() {
        None => "-".to_owned(),
        Some(version) if versions.len() == 1 => version.to_string(),
        Some(_) => counted.collect::<Vec<_>>().join(", "),
    }
}
