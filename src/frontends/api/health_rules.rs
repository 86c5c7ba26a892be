//! The health rules of a cluster: each condition on the node reports, with its threshold, severity and messages.
pub(super) mod faults;
mod layout;
mod members;
mod placement;
mod table;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use humantime::format_duration;
use serde::{Deserialize, Serialize};

use self::Severity::{Advice, Critical, Info, Warning};
pub(super) use self::table::RULES;
pub use self::topics::Topic;
use super::BackupRecord;
use super::diagnostics::Diagnostics;
use super::report::{MissingSlots, NodeReport, NodeState, ServingState};

/// A disk that lags by this many seconds isn't keeping up.
const DISK_LAG_MAX_S: u64 = 10;
/// A larger clock skew makes tokens expire early or late.
const CLOCK_SKEW_MAX_MS: u64 = 2_000;
/// A certificate that expires sooner is a problem, unless it is short-lived and still fresh.
const CERTIFICATE_VALIDITY_MIN_S: i64 = 7 * 86_400;
/// The UDP packet size that every common path supports. A link discovers this within its first second.
const PACKET_BYTES_MIN: u16 = 1_252;

/// The urgency of a problem, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// A transition that ends on its own, or something that may be intended.
    Info,
    /// A flaw in the setup.
    Advice,
    /// The cluster works, but needs attention.
    Warning,
    /// Clients or data are at risk.
    Critical,
}

impl Severity {
    /// Its name in the output of commands and in the metric.
    pub fn as_str(self) -> &'static str {
        match self {
            Info => "info",
            Advice => "advice",
            Warning => "warning",
            Critical => "critical",
        }
    }
}

/// A health rule.
pub(super) struct Rule {
    pub(super) name: &'static str,
    pub(super) severity: Severity,
    pub(super) topic: Topic,
    pub(super) title: &'static str,
    pub(super) condition: Condition,
}

/// Finds the problems of a rule. The text is its cause and remedy for the manual.
pub(super) enum Condition {
    /// Checks each report on its own.
    EachNode(fn(&NodeReport) -> Option<Problem>, &'static str),
    /// Checks all reports. The first is that of the queried node.
    Cluster(fn(&[NodeReport]) -> Vec<Problem>, &'static str),
    /// Looks for faults that nodes report.
    Faults(&'static [faults::Case]),
}

/// The messages about one violation of a rule.
pub(super) struct Problem {
    pub(super) description: String,
    pub(super) remedy: String,
    /// Both in one line.
    pub(super) text: String,
}

impl Problem {
    fn new(description: impl Into<String>, remedy: &str) -> Self {
        let description = description.into();
        Self { text: format!("{description}: {remedy}"), description, remedy: remedy.to_owned() }
    }

    /// Replaces its line with a shorter one.
    fn with_text(self, text: String) -> Self {
        Self { text, ..self }
    }

    /// A problem whose line omits the remedy.
    fn brief(description: String, remedy: &str) -> Self {
        Self::new(&description, remedy).with_text(description)
    }
}

fn unresponsive(nodes: &[NodeReport]) -> Vec<Problem> {
    let problem = |node: &NodeReport| {
        let warning = format!("{} doesn't respond", node.name);
        let remedy = "check that its process is running and gets CPU time; see its log";
        Problem::new(format!("{warning} to {}", nodes[0].name), remedy).with_text(warning)
    };
    nodes.iter().filter(|node| node.state == NodeState::Silent).map(problem).collect()
}

/// Reports the slots, summed over all nodes, whose latest values are on missing nodes.
fn missing_values(nodes: &[NodeReport]) -> Vec<Problem> {
    let sum = MissingSlots::sum(nodes.iter().filter_map(|node| node.missing_values.as_ref()));
    let names = sum.node_names();
    let remedy = "bring the nodes back, or accept the loss with `orbweb give-up-values`, which also admits their users with revoked tokens";
    let waiting = format_slots(sum.waiting)
        .map(|slots| format!("the values of {slots} are unavailable and waiting for {names}"));
    let abandoned = format_slots(sum.abandoned)
        .map(|slots| format!("{slots} resumed without the latest values, which are on {names}"));
    waiting
        .into_iter()
        .chain(abandoned)
        .map(|description| Problem::new(description, remedy))
        .collect()
}

/// A node that stalls refuses for another reason, which has its own rule.
fn not_serving(
    NodeReport { name, state, serving, impairment, .. }: &NodeReport,
) -> Option<Problem> {
    let stalls = impairment.as_deref() == Some("stalls");
    (*serving == ServingState::No && *state != NodeState::Silent && !stalls).then(|| {
        let description = format!("{name} sees too few nodes and acknowledges nothing");
        let remedy = "start the missing nodes, or repair the network between them";
        let warning = format!("{name} refuses clients, because it sees too few nodes");
        Problem::new(description, remedy).with_text(warning)
    })
}

fn orphaned_replicas(node: &NodeReport) -> Option<Problem> {
    let slots = format_slots(node.slots_astray)?;
    let subject = format!("{} may have the only replica of data", node.name);
    let remedy = "don't stop this node until that data is replicated";
    let warning = format!("{subject} in {slots}: don't stop it yet");
    Some(Problem::new(format!("{subject} in {slots}"), remedy).with_text(warning))
}

fn disk_lag(node: &NodeReport) -> Option<Problem> {
    let seconds = node.data_behind_s.filter(|seconds| *seconds >= DISK_LAG_MAX_S)?;
    let description = format!("{} has written nothing to `data_dir` for {seconds} s", node.name);
    let remedy = "free up space or replace the disk: the log event `data.failed` names the cause";
    let warning = format!("{description}: see its log");
    Some(Problem::new(description, remedy).with_text(warning))
}

fn backup(nodes: &[NodeReport]) -> Vec<Problem> {
    let failures = faults::problems(nodes, faults::BACKUP);
    if !failures.is_empty() {
        return failures;
    }
    overdue_backup(nodes).into_iter().collect()
}

fn overdue_backup(nodes: &[NodeReport]) -> Option<Problem> {
    let record = BackupRecord::of_cluster(nodes)?;
    let (_, queried) = with_diagnostics(nodes).next()?;
    let age = format_seconds(record.overdue_age_s(queried.clock_ms)?);

    let every = format_seconds(record.every_s);
    Some(Problem::new(
        format!("no backup has succeeded for {age}, and one is due every {every}"),
        "check the job and its timer, and run it again; give it `--every` if its schedule has changed",
    ))
}

fn low_memory(node: &NodeReport) -> Option<Problem> {
    (node.memory_bytes? > node.memory_max_bytes? / 10 * 9).then(|| {
        Problem::new(format!("{} is almost out of memory", node.name), "add memory or nodes")
    })
}

/// Reports a node in this `serving` state, in which it acknowledges with fewer replicas than configured.
fn fewer_replicas(node: &NodeReport, serving: ServingState) -> Option<Problem> {
    let description = format!("{} is {serving}: it acknowledges with fewer replicas", node.name);
    (node.serving == serving).then(|| Problem::brief(description, remedy_for_few_nodes(node)))
}

/// New nodes can't give a cluster its quorum back.
fn remedy_for_few_nodes(node: &NodeReport) -> &'static str {
    if node.serves_values() { "start more nodes" } else { "start the missing members" }
}

fn under_replicated(node: &NodeReport) -> Option<Problem> {
    // Its operator has configured no other node.
    if node.serving == ServingState::Standalone {
        return None;
    }

    let (name, count) = (&node.name, node.slots_under_replicated);
    let slots = format_slots(count)?;
    // With enough nodes, the other slots only wait until their replica sets are registered.
    let repairing = if node.serving == ServingState::Full { count } else { node.slots_unrepaired };
    let (next, remedy) = match format_slots(repairing) {
        None if !node.serves_values() => {
            (remedy_for_few_nodes(node).to_owned(), remedy_for_few_nodes(node))
        }
        None => {
            ("add nodes".to_owned(), "start more nodes: there are fewer than `copies` requires")
        }
        Some(repairing) => (
            format!("repairing {repairing}"),
            "wait: they are being repaired. If it takes minutes, check the load of the nodes",
        ),
    };
    let verb = if count == 1 { "has" } else { "have" };
    let description = format!("{slots} of {name} {verb} too few replicas");
    let warning = format!("{name} has too few replicas of {slots}: {next}");
    Some(Problem::new(description, remedy).with_text(warning))
}

fn dial_failures(nodes: &[NodeReport]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (NodeReport { name, .. }, diagnostics) in with_diagnostics(nodes) {
        for failure in &diagnostics.unreached {
            let (cause, remedy) = failure.split_once("; ").unwrap_or((failure, "read its log"));
            let problem = Problem::new(format!("seen from {name}: {cause}"), remedy);
            problems.push(problem.with_text(format!("seen from {name}: {failure}")));
        }
    }
    problems
}

fn certificates(nodes: &[NodeReport]) -> Vec<Problem> {
    let remedy = "replace its file with a renewed one; the node reloads it without a restart";
    let mut problems = faults::problems(nodes, faults::CERTIFICATES);
    for (node, diagnostics) in with_diagnostics(nodes) {
        let all = diagnostics
            .certificates
            .iter()
            .filter(|(name, _)| !diagnostics.fresh_certificates.contains(*name));
        for (certificate, &left_s) in all.filter(|(_, it)| **it < CERTIFICATE_VALIDITY_MIN_S) {
            let subject = format!("the certificate {certificate} of {}", node.name);
            let description = match u64::try_from(left_s) {
                Ok(left_s) => format!("{subject} expires in {}", format_seconds(left_s / 60 * 60)),
                Err(_) => format!("{subject} has expired"),
            };
            problems.push(Problem::brief(description, remedy));
        }
    }
    problems
}

fn copies_mismatch(nodes: &[NodeReport]) -> Vec<Problem> {
    let Some(groups) = disagreement(nodes, |node| node.copies_set) else { return Vec::new() };
    let subject = "nodes have different values of `copies`";
    let values = join(groups.keys().map(u32::to_string), ", ");
    let groups = join(groups.iter().map(|(copies, names)| format!("{copies} on {names}")), "; ");
    let remedy = "set the same value on all nodes, one at a time; until then the smallest applies";
    let warning = format!("{subject}, and the smallest applies: {groups}");
    vec![Problem::new(format!("{subject}: {values}"), remedy).with_text(warning)]
}

fn view_mismatch(nodes: &[NodeReport]) -> Vec<Problem> {
    let views = disagreement(nodes, |it| (it.state == NodeState::Up).then_some(&it.view_hash));
    let Some(views) = views else { return Vec::new() };
    let views = join(views.into_values(), " / ");
    let warning = format!("nodes disagree on the view, so some have lost contact: {views}");
    vec![Problem::brief(warning, "if it lasts, check the network between them")]
}

fn joining_or_leaving(node: &NodeReport) -> Option<Problem> {
    let activity = match node.state {
        NodeState::Joining => "joining and pulling the data of its slots",
        NodeState::Leaving => "leaving and handing over its slots",
        NodeState::Up | NodeState::Silent => return None,
    };
    Some(Problem::brief(format!("{} is {activity}", node.name), "wait"))
}

/// Two nodes need one link, regardless of which of them dialed.
fn missing_links(nodes: &[NodeReport]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (index, (one, diagnostics)) in with_diagnostics(nodes).enumerate() {
        for (other, _) in with_diagnostics(nodes).skip(index + 1) {
            if diagnostics.links.iter().all(|link| link.to != other.name) {
                let [from, to] = [one, other].map(|it| it.link_address.as_deref().unwrap_or(""));
                let description = format!("{} and {} can't reach each other", one.name, other.name);
                let remedy = format!("open UDP between {from} and {to}, in both directions");
                problems.push(Problem::new(description, &remedy));
            }
        }
    }
    problems
}

fn liveness_connections(node: &NodeReport) -> Option<Problem> {
    let (name, links, connections) = (&node.name, node.links, node.checkup.as_ref()?.lifelines);
    let description = format!(
        "{name} has links to {links} nodes and TCP connections to {connections}: it detects some node failures late"
    );
    let remedy = "also open the port of `mesh_listen` for TCP, in both directions";
    (connections < u64::from(links)).then(|| Problem::new(description, remedy))
}

fn path_mtu(nodes: &[NodeReport]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (node, diagnostics) in with_diagnostics(nodes) {
        for link in diagnostics.links.iter().filter(|link| link.packet_bytes < PACKET_BYTES_MIN) {
            let (from, to, bytes) = (&node.name, &link.to, link.packet_bytes);
            problems.push(Problem::new(
                format!("from {from} to {to} only packets of {bytes} bytes get through"),
                "give the tunnel or VPN between them an MTU of at least 1280; until then, links use more CPU",
            ));
        }
    }
    problems
}

/// Compares each clock with that of the queried node.
fn clock_skew(nodes: &[NodeReport]) -> Vec<Problem> {
    let problem = |(node, diagnostics): (&NodeReport, &Diagnostics)| {
        let (theirs, ours) = (diagnostics.clock_ms, diagnostics.heard_ms?);
        let skew_ms = Some(theirs.abs_diff(ours)).filter(|it| *it > CLOCK_SKEW_MAX_MS)?;
        let direction = if theirs > ours { "ahead of" } else { "behind" };
        let (name, skew, queried) = (&node.name, format_seconds(skew_ms / 1_000), &nodes[0].name);
        Some(Problem::new(
            format!("the clock of {name} is {skew} {direction} that of {queried}"),
            "synchronize both with NTP, for example with `timedatectl set-ntp true`: tokens and certificates depend on the time",
        ))
    };
    with_diagnostics(nodes).filter_map(problem).collect()
}

fn open_files(node: &NodeReport) -> Option<Problem> {
    let Diagnostics { clients_max, clients_reachable, .. } = node.checkup.as_deref()?;
    let description = format!(
        "{} has file descriptors for {clients_reachable} clients, and `client.connections_max` is {clients_max}",
        node.name
    );
    let remedy = "raise the hard limit of open files (LimitNOFILE, --ulimit nofile, ulimit -Hn), or lower the setting";
    (clients_reachable < clients_max).then(|| Problem::new(description, remedy))
}

/// Compares the fingerprints of the settings. They are keyed with the cluster secret, so other differences are
/// meaningless during a secret rotation.
fn settings_mismatch(nodes: &[NodeReport]) -> Vec<Problem> {
    let differing = |table: &str| {
        let groups = disagreement(nodes, |node| Some(node.checkup.as_ref()?.settings.get(table)))?;
        Some(join(groups.into_values(), " / "))
    };
    if let Some(groups) = differing("secret") {
        let remedy = "finish the secret rotation, then run this again";
        return vec![Problem::new(format!("nodes have different secrets: {groups}"), remedy)];
    }
    let tables: BTreeSet<_> =
        with_diagnostics(nodes).flat_map(|(_, it)| it.settings.keys()).collect();
    let remedy = "compare `orbweb config show` on both, make the settings equal, and reload (SIGHUP) or restart";
    let problem = |table: &String| {
        let description = format!("`{table}` differs between nodes: {}", differing(table)?);
        Some(Problem::new(description, remedy))
    };
    // A different number of keys also changes the table `api`, and is reported only once.
    let api_keys = api_keys_mismatch(nodes).filter(|_| differing("api").is_none());
    tables.into_iter().filter_map(problem).chain(api_keys).collect()
}

fn api_keys_mismatch(nodes: &[NodeReport]) -> Option<Problem> {
    let groups = disagreement(nodes, |node| node.checkup.as_ref()?.api_keys_fingerprint.as_ref())?;
    let description =
        format!("`api.keys` differs between nodes: {}", join(groups.into_values(), " / "));
    let remedy = "give all nodes the same keys, and reload (SIGHUP)";
    Some(Problem::new(description, remedy))
}

fn version_mismatch(nodes: &[NodeReport]) -> Vec<Problem> {
    let version =
        |node: &NodeReport| (node.state != NodeState::Silent).then(|| node.version.clone());
    let Some(groups) = disagreement(nodes, version) else { return Vec::new() };
    let groups = join(groups.iter().map(|(version, names)| format!("{version}: {names}")), " / ");
    let remedy = "finish the upgrade: new features require all nodes to be upgraded";
    vec![Problem::new(format!("nodes run different versions: {groups}"), remedy)]
}

/// Returns the nodes whose reports include diagnostics. A silent node has none.
fn with_diagnostics(nodes: &[NodeReport]) -> impl Iterator<Item = (&NodeReport, &Diagnostics)> {
    nodes.iter().filter_map(|node| Some((node, node.checkup.as_deref()?)))
}

/// Lists the node names for each value, or returns `None` if the nodes agree. Skips nodes without a value.
fn disagreement<'a, T: Ord>(
    nodes: &'a [NodeReport],
    value_of: impl Fn(&'a NodeReport) -> Option<T>,
) -> Option<BTreeMap<T, String>> {
    let mut groups: BTreeMap<T, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        let Some(value) = value_of(node) else { continue };
        groups.entry(value).or_default().push(node.name.as_str());
    }
    (groups.len() > 1)
        .then(|| groups.into_iter().map(|(it, names)| (it, names.join(", "))).collect())
}

fn join(parts: impl Iterator<Item = String>, separator: &str) -> String {
    parts.collect::<Vec<_>>().join(separator)
}

/// Formats a number of slots. Returns `None` for 0.
pub fn format_slots(count: u32) -> Option<String> {
    match count {
        0 => None,
        1 => Some("1 slot".to_owned()),
        count => Some(format!("{count} slots")),
    }
}

fn format_seconds(seconds: u64) -> String {
    format_duration(Duration::from_secs(seconds)).to_string()
}
