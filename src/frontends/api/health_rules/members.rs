//! The health rules about the membership: missing members, and quorums.
use std::collections::BTreeSet;

use super::{Problem, join};
use crate::report::{MissingMember, NodeReport};

/// A member that counts is reported after this time, also if no running node has seen it go. A reboot is shorter.
const COUNTED_MISSING_MAX_S: u64 = 300;

pub(super) fn no_quorum(nodes: &[NodeReport]) -> Vec<Problem> {
    let Some(quorum) =
        nodes.iter().filter(|node| node.is_blocked()).find_map(|node| node.quorum.as_ref())
    else {
        return Vec::new();
    };
    let missing = MissingMember::all(nodes);
    let (description, remedy) = match quorum.bootstrap_expect.filter(|_| missing.is_empty()) {
        Some(expected) if nodes.len() >= expected as usize => (
            format!("the {} nodes haven't formed a quorum yet", nodes.len()),
            "wait a few seconds; if it lasts, check that all of them can reach each other",
        ),
        Some(expected) => (
            format!("{} of the {expected} nodes of `bootstrap_expect` have started", nodes.len()),
            "start the others; or to serve without them, run `orbweb recover`",
        ),
        None if missing.is_empty() => (
            format!("the cluster {}", quorum.waits.as_deref().unwrap_or("has no quorum")),
            "start those nodes with their data; or if they are gone for good, run `orbweb recover`",
        ),
        None if missing.len() == 1 => (
            format!("there is no quorum without {}", MissingMember::join(&missing)),
            "start it with its data; or if it is gone for good, run `orbweb recover`",
        ),
        None => (
            format!("there is no quorum without {}", MissingMember::join(&missing)),
            "start them with their data; or if they are gone for good, run `orbweb recover`",
        ),
    };
    vec![Problem::new(description, remedy)]
}

/// Reports the nodes that others consider missing. Skips a node that is restarting, which is already listed. Without a
/// quorum, no node can be removed.
pub(super) fn missing_nodes(nodes: &[NodeReport]) -> Vec<Problem> {
    if nodes.iter().any(NodeReport::is_blocked) {
        return Vec::new();
    }
    let mut missing: BTreeSet<_> = nodes.iter().flat_map(|node| &node.missing).collect();
    missing.retain(|name| nodes.iter().all(|node| node.name != **name));
    let problem = |name| {
        Problem::new(
            format!("{name} disappeared without leaving the cluster"),
            &format!("restart it, or run `orbweb forget {name}`"),
        )
    };
    let unreported = MissingMember::all(nodes).into_iter().filter(|member| {
        member.missing_s >= COUNTED_MISSING_MAX_S
            && member.name.as_ref().is_none_or(|name| !missing.contains(name))
    });
    let counted = unreported.map(|member| {
        Problem::new(
            format!("{member} doesn't run, but quorums count it"),
            "start it, or remove it with `orbweb forget`",
        )
    });
    missing.iter().map(problem).chain(counted).collect()
}

/// Reports the nodes that may take a part of the cluster for all of it, after they restart empty.
pub(super) fn bootstrap_expect(nodes: &[NodeReport]) -> Vec<Problem> {
    let is_too_low = |node: &&NodeReport| {
        let expected = node.quorum.as_ref().and_then(|quorum| quorum.bootstrap_expect);
        expected.is_some_and(|expected| 2 * expected as usize <= nodes.len())
    };
    let names = join(nodes.iter().filter(is_too_low).map(|node| node.name.to_string()), ", ");
    let description = format!(
        "`bootstrap_expect` is too low on {names}: nodes that restart empty may serve without the others, and grant locks that are held"
    );
    let remedy = format!("set `bootstrap_expect = {}`, and reload", nodes.len());
    (!names.is_empty()).then(|| Problem::new(description, &remedy)).into_iter().collect()
}

/// Reports a cluster of two, in which one machine is needed for all values.
pub(super) fn two_members(nodes: &[NodeReport]) -> Vec<Problem> {
    let mut quorums = nodes.iter().flat_map(|node| &node.quorum).filter(|it| it.members == 2);
    let holder = quorums.find_map(|it| it.casting_vote.as_ref()).filter(|_| nodes.len() == 2);
    let problem = |holder| {
        Problem::new(
            format!(
                "without a witness, values wait if the machine of {holder} fails: until it returns, or for `orbweb recover`"
            ),
            "add a third node, or a witness with `weight = 0`",
        )
    };
    holder.map(problem).into_iter().collect()
}
