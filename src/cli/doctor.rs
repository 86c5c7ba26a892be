//! `orbweb doctor`: finds problems in the configuration and the cluster, and suggests a remedy for each. It contacts
//! only one node, which relays the reports of the others.
mod local;
pub(super) mod permissions;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use serde_json::json;

use super::status::fetch_nodes;
use super::target::TargetFlags;
use crate::cli::CommandResult;
use orbweb_api::problems::{Finding, Severity, Topic, findings, topics};
use orbweb_api::{BlockedPath, ClosedPorts};
use orbweb_config::ProcessEnv;
use orbweb_runtime::sanitize::single_line;

/// The configuration of the node that the package and the systemd unit run.
const SERVICE_FILE: &str = "/etc/orbweb/orbweb.toml";

#[derive(Args, Debug)]
pub(super) struct DoctorFlags {
    #[command(flatten)]
    target: TargetFlags,
}

/// A problem and its remedy.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Diagnosis {
    pub(super) description: String,
    pub(super) remedy: String,
}

impl Diagnosis {
    fn new(description: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { description: description.into(), remedy: remedy.into() }
    }
}

/// Prints the result of each check, and counts the problems.
struct Reporter<'a> {
    out: &'a mut dyn Write,
    problems: usize,
}

impl Reporter<'_> {
    /// Prints the problems, or `ok_message` if there are none.
    fn report(
        &mut self,
        check_name: &str,
        ok_message: &str,
        problems: &[Diagnosis],
    ) -> std::io::Result<()> {
        self.problems += problems.len();
        if problems.is_empty() {
            writeln!(self.out, "ok     {check_name}: {ok_message}")?;
        }
        for Diagnosis { description, remedy } in problems {
            writeln!(self.out, "FAIL   {check_name}: {}", indent_lines(description))?;
            writeln!(self.out, "       -> {}", indent_lines(remedy))?;
        }
        Ok(())
    }

    /// Prints the findings of a topic. Those that only inform are no problems.
    fn report_topic(&mut self, topic: Topic, findings: &[Finding]) -> std::io::Result<()> {
        let (notes, problems): (Vec<_>, Vec<_>) = findings
            .iter()
            .filter(|it| it.topic == topic.name)
            .partition(|it| it.severity == Severity::Info);

        let problems: Vec<_> =
            problems.iter().map(|it| Diagnosis::new(&it.description, &it.remedy)).collect();
        self.report(topic.name, topic.ok_message, &problems)?;
        for note in notes {
            writeln!(self.out, "info   {}: {}", topic.name, indent_lines(&note.description))?;
        }
        Ok(())
    }

    fn skip(&mut self, check_name: &str, reason: &str) -> std::io::Result<()> {
        writeln!(
            self.out,
            "-      {}: not checked, {}",
            single_line(check_name),
            single_line(reason)
        )
    }
}

/// Sanitizes a text and indents its continuation lines, so that they can't be mistaken for results.
fn indent_lines(text: &str) -> String {
    text.lines().map(single_line).collect::<Vec<_>>().join("\n       ")
}

pub(super) fn doctor(flags: &DoctorFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let mut target = flags.target.clone();
    if target.is_unspecified(env) && Path::new(SERVICE_FILE).exists() {
        std::fs::File::open(SERVICE_FILE).with_context(|| {
            format!("cannot read {SERVICE_FILE}: run this as root, or add --node URL")
        })?;
        writeln!(out, "info   configuration: reading {SERVICE_FILE}")?;
        target = target.with_file(Path::new(SERVICE_FILE));
    }

    let mut reporter = Reporter { out, problems: 0 };
    if target.is_node_without_config() {
        reporter.skip("configuration", "because only --node was given: add --config FILE")?;
    } else if target.is_unspecified(env) {
        reporter.skip("configuration", "because no file was given: add --config FILE")?;
    } else {
        let mut problems = local::check_configuration(target.file(), env);
        problems.extend(permissions::check_data_dir(target.file(), env));
        reporter.report("configuration", "a node starts with it", &problems)?;
    }
    check_cluster(&target, env, &mut reporter)?;

    let summary = match reporter.problems {
        0 => "no problems found".to_owned(),
        1 => "1 problem found".to_owned(),
        problems => format!("{problems} problems found"),
    };
    writeln!(reporter.out, "{summary}")?;
    Ok(if reporter.problems == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Queries the node about itself and the others, and runs the cluster checks.
fn check_cluster(
    target: &TargetFlags,
    env: &ProcessEnv,
    reporter: &mut Reporter<'_>,
) -> anyhow::Result<()> {
    // Without a valid configuration, the node's address is unknown.
    let Ok(client) = target.api_client(env) else {
        return Ok(
            reporter.skip("node", "because its address can't be read from the configuration")?
        );
    };
    let url = client.url();
    let readiness = match client.readiness() {
        Ok(readiness) => readiness,
        Err(error) => {
            let remedy = "start the node, or specify a running one with --node URL; the end of its log shows why it stopped";
            return Ok(reporter.report(
                "node",
                "",
                &[Diagnosis::new(format!("{error:#}"), remedy)],
            )?);
        }
    };
    let hint = "wait if it has just started; otherwise follow the findings below";
    let reasons = readiness
        .reasons
        .iter()
        .map(|reason| Diagnosis::new(format!("{url} isn't ready: {reason}"), hint));
    reporter.report("node", &format!("{url} is ready"), &reasons.collect::<Vec<_>>())?;
    if !client.has_key() {
        return Ok(reporter
            .skip("cluster", "because the API needs a key: --api-key KEY, or `api.keys`")?);
    }
    let nodes = match fetch_nodes(&client) {
        Ok(nodes) => nodes,
        Err(error) => {
            let remedy = "use a key from `api.keys` that has the `read` permission; if it is new, reload the node";
            return Ok(reporter.report(
                "cluster",
                "",
                &[Diagnosis::new(format!("{error:#}"), remedy)],
            )?);
        }
    };
    let findings = findings(&nodes);
    for topic in topics() {
        reporter.report_topic(topic, &findings)?;
    }
    match client.call::<ClosedPorts>("closed_ports", &json!({})) {
        Ok(ports) => {
            if !ports.missing.is_empty() {
                let check_name = format!("ports from {}", ports.missing.join(", "));
                reporter.skip(&check_name, "because there was no response")?;
            }
            let problems: Vec<_> = ports.closed.iter().map(blocked_path).collect();
            reporter.report("ports", "new UDP connections work in both directions", &problems)?
        }
        Err(error) => reporter.skip("ports", &format!("because {error:#}"))?,
    }
    Ok(())
}

/// Describes a one-way firewall rule. An established link may hide that only one side can dial.
fn blocked_path(BlockedPath { from, to, address }: &BlockedPath) -> Diagnosis {
    Diagnosis::new(
        format!("{from} can't open a UDP connection to {to} at {address}"),
        format!("let the firewall of {to} accept new UDP packets from {from}, not only replies"),
    )
}
