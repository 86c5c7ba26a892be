//! The faults of a cluster, in sentences for people: `orbweb status` shows all, and `orbweb top` the gravest.
use std::collections::{BTreeMap, BTreeSet};

use crate::api::{MissingSlots, NodeReport, NodeState, ServingState};
use crate::protocol::ids::NodeName;

/// A disk that is behind for so many seconds doesn't keep up.
pub(super) const DISK_LAG_MAX_S: u64 = 10;

/// Said if nothing is wrong.
pub(super) const HEALTHY: &str = "all is well: every node serves, and all data has its copies";

/// Said of a node that is meant to be alone, for all that anybody knows.
const HEALTHY_STANDALONE: &str = "all is well: one node serves alone, so there are no copies";

/// The faults, the gravest first. Those that one rule finds are sorted by their nodes.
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
            expired.map(|(it, _)| format!("the certificate {it} of {} has ended", node.name)),
        );
    }
    problems.extend(replication_factor_mismatch(nodes));
    problems.extend(view_mismatch(nodes));
    problems
}

/// One sentence: the gravest fault and how many more there are, or that there is none.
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
    (node.state == NodeState::Silent).then(|| format!("{} doesn't answer", node.name))
}

/// Nodes that others miss. One that starts again is in the list already.
fn missing_nodes(nodes: &[NodeReport]) -> impl Iterator<Item = String> {
    let missing: BTreeSet<&NodeName> = nodes.iter().flat_map(|node| &node.missing).collect();
    let is_listed = |name: &NodeName| nodes.iter().any(|node| node.name == *name);
    let gone = missing.into_iter().filter(move |name| !is_listed(name));
    gone.map(|name| format!("{name} is gone without having left: start it again"))
}

/// The slots of all nodes whose latest values are with missing nodes: each fault with its remedy.
pub(super) fn missing_values(nodes: &[NodeReport]) -> impl Iterator<Item = (String, &'static str)> {
    let sum = MissingSlots::sum(nodes.iter().filter_map(|node| node.missing_values.as_ref()));
    let names = sum.node_names();
    let waiting = format_slots(sum.waiting).map(|slots| {
        let remedy = "bring the nodes back, or accept the loss with `orbweb give-up-values`";
        (format!("the values of {slots} are refused and wait for {names}"), remedy)
    });
    let abandoned = format_slots(sum.abandoned).map(|slots| {
        let remedy = "bring the nodes back, or end this warning with `orbweb give-up-values`";
        (format!("{slots} went on without the latest values, which are on {names}"), remedy)
    });
    waiting.into_iter().chain(abandoned)
}

fn not_serving(node: &NodeReport) -> Option<String> {
    let is_refusing = node.state == NodeState::Up && node.serving == ServingState::No;
    is_refusing.then(|| format!("{} refuses clients, because it sees too few nodes", node.name))
}

fn orphaned_replicas(node: &NodeReport) -> Option<String> {
    let (name, orphaned) = (&node.name, format_slots(node.slots_astray)?);
    Some(format!("{name} may hold the only copy of data in {orphaned}: don't stop it yet"))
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
    has_fewer.then(|| format!("{name} is {serving}: it acknowledges with fewer copies"))
}

fn under_replicated(node: &NodeReport) -> Option<String> {
    let (name, affected) = (&node.name, format_slots(node.slots_under_replicated)?);
    let next = match format_slots(node.slots_unrepaired) {
        None => "add nodes".to_owned(),
        Some(repairing) => format!("copies of {repairing} are being made"),
    };
    Some(format!("{name} has too few copies of {affected}: {next}"))
}

/// A number of slots in words; `None` for 0.
pub(super) fn format_slots(count: u32) -> Option<String> {
    match count {
        0 => None,
        1 => Some("1 slot".to_owned()),
        count => Some(format!("{count} slots")),
    }
}

/// Nodes that come and go.
fn joining_or_leaving(node: &NodeReport) -> Option<String> {
    match node.state {
        NodeState::Joining => Some(format!("{} joins and copies what it will own", node.name)),
        NodeState::Leaving => Some(format!("{} leaves and hands its slots over", node.name)),
        NodeState::Up | NodeState::Silent => None,
    }
}

/// Nodes that are set to different numbers of copies.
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
            "nodes are set to different `copies`, and all go by the least: {}",
            groups.join("; ")
        )
    })
}

/// Nodes that see others than the rest does.
fn view_mismatch(nodes: &[NodeReport]) -> Option<String> {
    let views = nodes_by_view(nodes);
    let groups: Vec<String> = views.values().map(|names| names.join(", ")).collect();
    (views.len() > 1).then(|| {
        format!("nodes disagree on the view, so some are out of touch: {}", groups.join(" / "))
    })
}

/// The names of the `up` nodes, by the view that they have.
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
