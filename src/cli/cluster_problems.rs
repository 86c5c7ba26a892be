//! Describes the problems of a cluster in human-readable sentences. `orbweb status` shows all of them, and `orbweb top`
//! the most severe.
use std::collections::{BTreeMap, BTreeSet};

use orbweb_api::{MissingSlots, NodeReport, NodeState, ServingState};
use orbweb_protocol::ids::NodeName;

/// A disk that lags by this many seconds isn't keeping up.
pub(super) const DISK_LAG_MAX_S: u64 = 10;

/// The summary if there are no problems.
pub(super) const HEALTHY: &str = "healthy: all nodes are serving, and all data is fully replicated";

/// The summary for a single node that, as far as is known, is meant to run standalone.
const HEALTHY_STANDALONE: &str = "healthy: one standalone node, so data is not replicated";

/// Returns the problems, the most severe first. Problems of the same kind are in node order.
pub(super) fn find_problems(nodes: &[NodeReport]) -> Vec<String> {
    let per_node = |find: fn(&NodeReport) -> Option<String>| nodes.iter().filter_map(find);
    let mut problems: Vec<String> = per_node(unresponsive).chain(missing_nodes(nodes)).collect();
    problems.extend(
        missing_values(nodes).map(|(description, remedy)| format!("{description}: {remedy}")),
    );
    problems.extend(per_node(not_serving).chain(per_node(orphaned_replicas)));
    problems.extend(
        per_node(disk_lagging)
            .chain(per_node(low_memory))
            .chain(per_node(reduced_replication))
            .chain(per_node(under_replicated)),
    );
    for node in nodes {
        let Some(diagnostics) = &node.checkup else { continue };
        problems.extend(
            diagnostics.unreached.iter().map(|it| format!("seen from {}: {it}", node.name)),
        );
        let expired =
            diagnostics.certificates.iter().filter(|(_, seconds_left)| **seconds_left <= 0);
        problems.extend(
            expired.map(|(it, _)| format!("the certificate {it} of {} has expired", node.name)),
        );
    }
    problems.extend(replication_factor_mismatch(nodes));
    problems.extend(view_mismatch(nodes));
    problems
}

/// Returns one sentence: the most severe problem and the number of others, or that there is none.
pub(super) fn summary(nodes: &[NodeReport]) -> String {
    let mut problems = find_problems(nodes);
    problems.extend(nodes.iter().filter_map(joining_or_leaving));
    match problems.as_slice() {
        [] => HEALTHY.to_owned(),
        [_] if is_standalone(nodes) => HEALTHY_STANDALONE.to_owned(),
        [one] => one.clone(),
        [first, more @ ..] => format!("{first} (and {} more: `orbweb status`)", more.len()),
    }
}

fn unresponsive(node: &NodeReport) -> Option<String> {
    (node.state == NodeState::Silent).then(|| format!("{} doesn't respond", node.name))
}

/// Reports the nodes that others consider missing. Skips a node that is restarting, which is already listed.
fn missing_nodes(nodes: &[NodeReport]) -> impl Iterator<Item = String> {
    let missing: BTreeSet<&NodeName> = nodes.iter().flat_map(|node| &node.missing).collect();
    let is_listed = |name: &NodeName| nodes.iter().any(|node| node.name == *name);
    let gone = missing.into_iter().filter(move |name| !is_listed(name));
    gone.map(|name| format!("{name} disappeared without leaving the cluster: restart it"))
}

/// Reports the slots, summed over all nodes, whose latest values are on missing nodes. Each problem comes with its
/// remedy.
pub(super) fn missing_values(nodes: &[NodeReport]) -> impl Iterator<Item = (String, &'static str)> {
    let sum = MissingSlots::sum(nodes.iter().filter_map(|node| node.missing_values.as_ref()));
    let names = sum.node_names();
    let waiting = format_slots(sum.waiting).map(|slots| {
        let remedy = "bring the nodes back, or accept the loss with `orbweb give-up-values`";
        (format!("the values of {slots} are unavailable and waiting for {names}"), remedy)
    });
    let abandoned = format_slots(sum.abandoned).map(|slots| {
        let remedy = "bring the nodes back, or clear this warning with `orbweb give-up-values`";
        (format!("{slots} resumed without the latest values, which are on {names}"), remedy)
    });
    waiting.into_iter().chain(abandoned)
}

fn not_serving(node: &NodeReport) -> Option<String> {
    let is_refusing = node.state == NodeState::Up && node.serving == ServingState::No;
    is_refusing.then(|| format!("{} refuses clients, because it sees too few nodes", node.name))
}

fn orphaned_replicas(node: &NodeReport) -> Option<String> {
    let (name, orphaned) = (&node.name, format_slots(node.slots_astray)?);
    Some(format!("{name} may have the only replica of data in {orphaned}: don't stop it yet"))
}

fn disk_lagging(node: &NodeReport) -> Option<String> {
    let seconds = node.data_behind_s.filter(|seconds| *seconds >= DISK_LAG_MAX_S)?;
    let name = &node.name;
    Some(format!("{name} has written nothing to `data_dir` for {seconds} s: see its log"))
}

fn low_memory(node: &NodeReport) -> Option<String> {
    let (used, max) = (node.memory_bytes?, node.memory_max_bytes?);
    let is_full = used > max / 10 * 9;
    is_full.then(|| format!("{} is almost out of memory: add memory or nodes", node.name))
}

fn reduced_replication(node: &NodeReport) -> Option<String> {
    let (name, serving) = (&node.name, node.serving);
    let has_fewer = matches!(serving, ServingState::Standalone | ServingState::Degraded);
    has_fewer.then(|| format!("{name} is {serving}: it acknowledges with fewer replicas"))
}

fn under_replicated(node: &NodeReport) -> Option<String> {
    let (name, affected) = (&node.name, format_slots(node.slots_under_replicated)?);
    let next = match format_slots(node.slots_unrepaired) {
        None => "add nodes".to_owned(),
        Some(repairing) => format!("repairing {repairing}"),
    };
    Some(format!("{name} has too few replicas of {affected}: {next}"))
}

/// Formats a number of slots. Returns `None` for 0.
pub(super) fn format_slots(count: u32) -> Option<String> {
    match count {
        0 => None,
        1 => Some("1 slot".to_owned()),
        count => Some(format!("{count} slots")),
    }
}

/// Reports a node that is joining or leaving.
fn joining_or_leaving(node: &NodeReport) -> Option<String> {
    match node.state {
        NodeState::Joining => {
            Some(format!("{} is joining and pulling the data of its slots", node.name))
        }
        NodeState::Leaving => Some(format!("{} is leaving and handing over its slots", node.name)),
        NodeState::Up | NodeState::Silent => None,
    }
}

/// Reports nodes that are configured with different replication factors.
fn replication_factor_mismatch(nodes: &[NodeReport]) -> Option<String> {
    let mut nodes_by_factor: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        let names = node.copies_set.map(|copies| nodes_by_factor.entry(copies).or_default());
        names.into_iter().for_each(|names| names.push(node.name.as_str()));
    }
    let groups =
        nodes_by_factor.iter().map(|(copies, names)| format!("{copies} on {}", names.join(", ")));
    let groups: Vec<String> = groups.collect();
    (nodes_by_factor.len() > 1).then(|| {
        format!(
            "nodes have different values of `copies`, and the smallest applies: {}",
            groups.join("; ")
        )
    })
}

/// Reports nodes whose views differ.
fn view_mismatch(nodes: &[NodeReport]) -> Option<String> {
    let views = nodes_by_view(nodes);
    let groups: Vec<String> = views.values().map(|names| names.join(", ")).collect();
    (views.len() > 1).then(|| {
        format!("nodes disagree on the view, so some have lost contact: {}", groups.join(" / "))
    })
}

/// Returns the names of the `up` nodes, grouped by view.
pub(super) fn nodes_by_view(nodes: &[NodeReport]) -> BTreeMap<&str, Vec<&str>> {
    let mut views: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.state == NodeState::Up) {
        views.entry(&node.view_hash).or_default().push(node.name.as_str());
    }
    views
}

fn is_standalone(nodes: &[NodeReport]) -> bool {
    matches!(nodes, [one] if one.serving == ServingState::Standalone)
}
