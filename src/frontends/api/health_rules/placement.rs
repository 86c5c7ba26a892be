//! The health rules about where replicas can go: zones, and nodes that should own no slots.
use std::collections::BTreeMap;

use super::{Problem, join};
use crate::report::{NodeReport, NodeState};

/// Zones are very uneven if the largest has more than this many times the nodes of all others together.
const UNEVEN_FACTOR: usize = 2;

pub(super) fn impaired(node: &NodeReport) -> Option<Problem> {
    let (cause, remedy) = match node.impairment.as_deref()? {
        "disk" => ("its writes to `data_dir` hang or fail", "repair or replace its disk"),
        "flaps" => ("it was unreachable a moment ago", "wait; if it recurs, check its network"),
        "probation" => ("it has only just recovered", "wait: it gets its slots back by itself"),
        _ => ("its process stalls repeatedly", "check its host for swapping and CPU limits"),
    };
    let description = match node.standby {
        true => format!("{} is on standby and owns no slots, because {cause}", node.name),
        false => format!("{} can't go on standby and keeps its slots, although {cause}", node.name),
    };
    Some(Problem::new(description, remedy))
}

pub(super) fn single_zone(nodes: &[NodeReport]) -> Vec<Problem> {
    let zones = zones(nodes);
    let Some((Some(zone), names)) = zones.first_key_value().filter(|_| zones.len() == 1) else {
        return Vec::new();
    };
    let description =
        format!("all nodes that own slots are in zone {zone}: its loss loses all data");
    let remedy = "start nodes in another zone";
    let problem = Problem::brief(description, remedy);
    (names.len() > 1).then_some(problem).into_iter().collect()
}

pub(super) fn uneven_zones(nodes: &[NodeReport]) -> Vec<Problem> {
    let zones = zones(nodes);
    let total: usize = zones.values().map(Vec::len).sum();
    let problem = |(zone, names): (&Option<&str>, &Vec<&str>)| {
        let (zone, inside, outside) = ((*zone)?, names.len(), total - names.len());
        (outside > 0 && inside > UNEVEN_FACTOR * outside).then(|| {
            Problem::new(
                format!("zone {zone} has {inside} of {total} nodes, so the rest store all data"),
                "give each zone about the same number of nodes",
            )
        })
    };
    zones.iter().filter_map(problem).collect()
}

/// A node without a zone counts as a zone of its own, which is rarely true if others have one.
pub(super) fn missing_zones(nodes: &[NodeReport]) -> Vec<Problem> {
    let zones = zones(nodes);
    let Some(names) = zones.get(&None).filter(|_| zones.len() > 1) else { return Vec::new() };
    let names = join(names.iter().map(|name| (*name).to_owned()), ", ");
    let remedy = "set `zone` on every node: until then, all replicas of a slot may share a zone";
    vec![Problem::new(format!("other nodes have a zone, but not {names}"), remedy)]
}

/// The names of the nodes that own slots, by zone.
fn zones(nodes: &[NodeReport]) -> BTreeMap<Option<&str>, Vec<&str>> {
    let mut zones = BTreeMap::<_, Vec<_>>::new();
    let is_active = |node: &&NodeReport| {
        matches!(node.state, NodeState::Up | NodeState::Silent) && !node.standby
    };
    for node in nodes.iter().filter(is_active) {
        zones.entry(node.zone.as_deref()).or_default().push(node.name.as_str());
    }
    zones
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::ids::{Incarnation, NodeId};

    /// Whether each rule finds a problem. Each letter is the zone of a node, and `-` is a node without one.
    fn problems(zones: &str) -> [bool; 3] {
        let node = |(index, zone): (usize, char)| {
            let name = format!("n{index}").parse().expect("a name");
            let id = NodeId { name, incarnation: Incarnation(1) };
            let zone = (zone != '-').then(|| zone.to_string());
            NodeReport { zone, ..NodeReport::unresponsive(id, String::new(), None) }
        };
        let nodes: Vec<_> = zones.chars().enumerate().map(node).collect();
        [single_zone, uneven_zones, missing_zones].map(|rule| !rule(&nodes).is_empty())
    }

    #[test]
    fn one_zone_uneven_zones_and_nodes_without_a_zone_are_reported() {
        for healthy in ["---", "a", "aab", "aabbcc"] {
            assert_eq!(problems(healthy), [false; 3], "{healthy}");
        }
        assert_eq!(problems("aaa"), [true, false, false]);
        assert_eq!(problems("aaab"), [false, true, false]);
        assert_eq!(problems("ab-"), [false, false, true]);
    }
}
