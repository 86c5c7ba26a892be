//! The faults of a cluster, in sentences for people: `orbweb status` shows all, and `orbweb top` the gravest.
use std::collections::{BTreeMap, BTreeSet};

use crate::api::{MissingSlots, NodeReport, NodeState, ServingState};
use crate::protocol::ids::NodeName;

/// A disk that is behind for so many seconds doesn't keep up.
pub(super) const BEHIND_S: u64 = 10;

/// Said if nothing is wrong.
pub(super) const SOUND: &str = "all is well: every node serves, and all data has its copies";

/// Said of a node that is meant to be alone, for all that anybody knows.
const ALONE: &str = "all is well: one node serves alone, so there are no copies";

/// The faults, the gravest first. Those that one rule finds are sorted by their nodes.
pub(super) fn faults(nodes: &[NodeReport]) -> Vec<String> {
    let each = |find: fn(&NodeReport) -> Option<String>| nodes.iter().filter_map(find);
    let mut found: Vec<String> = each(silent).chain(missing(nodes)).collect();
    found.extend(missing_values(nodes).map(|(what, remedy)| format!("{what}: {remedy}")));
    found.extend(each(refuses).chain(each(astray)));
    found.extend(each(disk).chain(each(memory)).chain(each(fewer_copies)).chain(each(lacking)));
    for node in nodes {
        let Some(checkup) = &node.checkup else { continue };
        found.extend(checkup.unreached.iter().map(|it| format!("seen from {}: {it}", node.name)));
        let ended = checkup.certificates.iter().filter(|(_, left)| **left <= 0);
        found.extend(
            ended.map(|(it, _)| format!("the certificate {it} of {} has ended", node.name)),
        );
    }
    found.extend(numbers(nodes));
    found.extend(disagreement(nodes));
    found
}

/// One sentence: the gravest fault and how many more there are, or that there is none.
pub(super) fn sentence(nodes: &[NodeReport]) -> String {
    let mut faults = faults(nodes);
    faults.extend(nodes.iter().filter_map(moving));
    match faults.as_slice() {
        [] => SOUND.to_owned(),
        [_] if is_alone(nodes) => ALONE.to_owned(),
        [one] => one.clone(),
        [first, more @ ..] => format!("{first} (and {} more: `orbweb status`)", more.len()),
    }
}

fn silent(node: &NodeReport) -> Option<String> {
    (node.state == NodeState::Silent).then(|| format!("{} doesn't answer", node.name))
}

/// Nodes that others miss. One that starts again is in the list already.
fn missing(nodes: &[NodeReport]) -> impl Iterator<Item = String> {
    let missing: BTreeSet<&NodeName> = nodes.iter().flat_map(|node| &node.missing).collect();
    let is_listed = |name: &NodeName| nodes.iter().any(|node| node.name == *name);
    let gone = missing.into_iter().filter(move |name| !is_listed(name));
    gone.map(|name| format!("{name} is gone without having left: start it again"))
}

/// The slots of all nodes whose latest values are with missing nodes: each fault with its remedy.
pub(super) fn missing_values(nodes: &[NodeReport]) -> impl Iterator<Item = (String, &'static str)> {
    let sum = MissingSlots::sum(nodes.iter().filter_map(|node| node.missing_values.as_ref()));
    let names = sum.names();
    let waiting = slots(sum.waiting).map(|slots| {
        let remedy = "bring the nodes back, or accept the loss with `orbweb give-up-values`";
        (format!("the values of {slots} are refused and wait for {names}"), remedy)
    });
    let abandoned = slots(sum.abandoned).map(|slots| {
        let remedy = "bring the nodes back, or end this warning with `orbweb give-up-values`";
        (format!("{slots} went on without the latest values, which are on {names}"), remedy)
    });
    waiting.into_iter().chain(abandoned)
}

fn refuses(node: &NodeReport) -> Option<String> {
    let refuses = node.state == NodeState::Up && node.serving == ServingState::No;
    refuses.then(|| format!("{} refuses clients, because it sees too few nodes", node.name))
}

fn astray(node: &NodeReport) -> Option<String> {
    let (name, astray) = (&node.name, slots(node.slots_astray)?);
    Some(format!("{name} may hold the only copy of data in {astray}: don't stop it yet"))
}

fn disk(node: &NodeReport) -> Option<String> {
    let seconds = node.data_behind_s.filter(|seconds| *seconds >= BEHIND_S)?;
    let name = &node.name;
    Some(format!("{name} has written nothing to `data_dir` for {seconds} s: see its log"))
}

fn memory(node: &NodeReport) -> Option<String> {
    let (used, max) = (node.memory_bytes?, node.memory_max_bytes?);
    let is_full = used > max / 10 * 9;
    is_full.then(|| format!("{} is almost out of memory: add memory or nodes", node.name))
}

fn fewer_copies(node: &NodeReport) -> Option<String> {
    let (name, serving) = (&node.name, node.serving);
    let has_fewer = matches!(serving, ServingState::Standalone | ServingState::Degraded);
    has_fewer.then(|| format!("{name} is {serving}: it acknowledges with fewer copies"))
}

fn lacking(node: &NodeReport) -> Option<String> {
    let (name, lacking) = (&node.name, slots(node.slots_under_replicated)?);
    let next = match slots(node.slots_unrepaired) {
        None => "add nodes".to_owned(),
        Some(copied) => format!("copies of {copied} are being made"),
    };
    Some(format!("{name} has too few copies of {lacking}: {next}"))
}

/// A number of slots in words; `None` for 0.
pub(super) fn slots(number: u32) -> Option<String> {
    match number {
        0 => None,
        1 => Some("1 slot".to_owned()),
        number => Some(format!("{number} slots")),
    }
}

/// Nodes that come and go.
fn moving(node: &NodeReport) -> Option<String> {
    match node.state {
        NodeState::Joining => Some(format!("{} joins and copies what it will own", node.name)),
        NodeState::Leaving => Some(format!("{} leaves and hands its slots over", node.name)),
        NodeState::Up | NodeState::Silent => None,
    }
}

/// Nodes that are set to different numbers of copies.
fn numbers(nodes: &[NodeReport]) -> Option<String> {
    let mut numbers: BTreeMap<u32, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        let names = node.copies_set.map(|copies| numbers.entry(copies).or_default());
        names.into_iter().for_each(|names| names.push(node.name.as_str()));
    }
    let each = numbers.iter().map(|(copies, names)| format!("{copies} on {}", names.join(", ")));
    let each: Vec<String> = each.collect();
    (numbers.len() > 1).then(|| {
        format!("nodes are set to different `copies`, and all go by the least: {}", each.join("; "))
    })
}

/// Nodes that see others than the rest does.
fn disagreement(nodes: &[NodeReport]) -> Option<String> {
    let views = views(nodes);
    let groups: Vec<String> = views.values().map(|names| names.join(", ")).collect();
    (views.len() > 1).then(|| {
        format!("nodes disagree on the view, so some are out of touch: {}", groups.join(" / "))
    })
}

/// The names of the `up` nodes, by the view that they have.
pub(super) fn views(nodes: &[NodeReport]) -> BTreeMap<&str, Vec<&str>> {
    let mut views: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.state == NodeState::Up) {
        views.entry(&node.view_hash).or_default().push(node.name.as_str());
    }
    views
}

fn is_alone(nodes: &[NodeReport]) -> bool {
    matches!(nodes, [one] if one.serving == ServingState::Standalone)
}
