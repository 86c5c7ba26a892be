//! The rules by which `orbweb doctor` judges what nodes say of themselves. Each rule sees all nodes and finds one kind of
//! fault.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;

use super::Diagnosis;
use crate::api::{Checkup, ClosedPorts, ClosedWay, NodeReport, NodeState, ServingState};
use crate::cli::cluster_faults::{BEHIND_S, missing_values};

/// Clocks that differ by more make tokens end early or late.
const CLOCKS_MS: u64 = 2_000;
/// A certificate that ends sooner is a fault: by then an operator should have renewed it.
const CERTIFICATE_S: i64 = 7 * 86_400;
/// Bytes of UDP packets that every usual path carries. A link finds that out within its first second.
const PACKET_BYTES: u16 = 1_252;

/// One rule.
pub(super) struct Check {
    pub(super) about: &'static str,
    /// Printed if the rule finds nothing.
    pub(super) sound: &'static str,
    pub(super) find: fn(&[NodeReport]) -> Vec<Diagnosis>,
}

/// All rules, the gravest first.
pub(super) const CHECKS: &[Check] = &[
    Check { about: "nodes", sound: "all answer and serve", find: nodes },
    Check { about: "values", sound: "no slot misses its replicas", find: values },
    Check { about: "links", sound: "every node reaches every other", find: links },
    Check { about: "lifelines", sound: "TCP gets through, too", find: lifelines },
    Check {
        about: "path size",
        sound: "the network carries packets of the usual size",
        find: paths,
    },
    Check { about: "clocks", sound: "they agree", find: clocks },
    Check { about: "certificates", sound: "none ends soon", find: certificates },
    Check { about: "open files", sound: "there are enough for all clients", find: files },
    Check { about: "settings", sound: "all nodes have the same where they must", find: settings },
    Check { about: "copies", sound: "everything is held by enough nodes", find: copies },
    Check { about: "disks", sound: "they are written, where there are any", find: disks },
    Check { about: "versions", sound: "all nodes run the same", find: versions },
];

/// The nodes that tell more of themselves than earlier versions do.
fn checked(nodes: &[NodeReport]) -> impl Iterator<Item = (&NodeReport, &Checkup)> {
    nodes.iter().filter_map(|node| Some((node, node.checkup.as_deref()?)))
}

fn nodes(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let asked = nodes.first().map(|node| node.name.to_string()).unwrap_or_default();
    let fault = |node: &NodeReport| {
        let name = &node.name;
        match (node.state, node.serving) {
            (NodeState::Silent, _) => Some(Diagnosis::new(
                format!("{name} doesn't answer {asked}"),
                "look whether its process runs and has CPU; its log says more",
            )),
            (_, ServingState::No) => Some(Diagnosis::new(
                format!("{name} sees too few nodes and acknowledges nothing"),
                "start the missing nodes, or repair the network between them",
            )),
            _ => None,
        }
    };
    nodes.iter().filter_map(fault).collect()
}

fn values(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    missing_values(nodes).map(|(what, remedy)| Diagnosis::new(what, remedy)).collect()
}

/// Two nodes need one link, whichever of them has dialled.
fn links(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    let all: Vec<_> = checked(nodes).collect();
    for (at, (one, theirs)) in all.iter().enumerate() {
        for (other, _) in &all[at + 1..] {
            if theirs.links.iter().any(|link| link.to == other.name) {
                continue;
            }
            let address = |node: &NodeReport| node.link_address.clone().unwrap_or_default();
            found.push(Diagnosis::new(
                format!("{} and {} don't reach each other", one.name, other.name),
                format!("open UDP between {} and {}, both ways", address(one), address(other)),
            ));
        }
    }
    for (node, checkup) in all {
        for unreached in &checkup.unreached {
            let (what, remedy) = unreached.split_once("; ").unwrap_or((unreached, "read its log"));
            found.push(Diagnosis::new(format!("seen from {}: {what}", node.name), remedy));
        }
    }
    found
}

/// A link that exists may hide that only one side can make it.
pub(super) fn ports(ports: &ClosedPorts) -> Vec<Diagnosis> {
    let fault = |ClosedWay { from, to, address }: &ClosedWay| {
        Diagnosis::new(
            format!("{from} can't begin a connection to {to} by UDP, at {address}"),
            format!("let the firewall of {to} take new UDP packets from {from}, not only answers"),
        )
    };
    ports.closed.iter().map(fault).collect()
}

fn lifelines(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let lacking =
        checked(nodes).filter(|(node, checkup)| checkup.lifelines < u64::from(node.links));
    let fault = |(node, checkup): (&NodeReport, &Checkup)| {
        let (name, links, lifelines) = (&node.name, node.links, checkup.lifelines);
        Diagnosis::new(
            format!(
                "{name} has links to {links} nodes and TCP connections to {lifelines}: it notices some deaths late"
            ),
            "open TCP at the port of `mesh_listen`, too, both ways",
        )
    };
    lacking.map(fault).collect()
}

fn paths(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    for (node, checkup) in checked(nodes) {
        for link in checkup.links.iter().filter(|link| link.packet_bytes < PACKET_BYTES) {
            found.push(Diagnosis::new(
                format!("from {} to {} only packets of {} bytes get through", node.name, link.to, link.packet_bytes),
                "give the tunnel or VPN between them an MTU of at least 1280; until then, links take more CPU",
            ));
        }
    }
    found
}

/// Compares each clock with that of the node that was asked.
fn clocks(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let asked = nodes.first().map(|node| node.name.to_string()).unwrap_or_default();
    let fault = |(node, checkup): (&NodeReport, &Checkup)| {
        let (theirs, ours) = (checkup.clock_ms, checkup.heard_ms?);
        let differs = theirs.abs_diff(ours);
        let word = if theirs > ours { "ahead of" } else { "behind" };
        let by = format_duration(Duration::from_secs(differs / 1_000));
        (differs > CLOCKS_MS).then(|| {
            Diagnosis::new(
                format!("the clock of {} is {by} {word} that of {asked}", node.name),
                "let NTP set both, such as by `timedatectl set-ntp true`: tokens and certificates go by them",
            )
        })
    };
    checked(nodes).filter_map(fault).collect()
}

fn certificates(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    for (node, checkup) in checked(nodes) {
        for (certificate, left) in
            checkup.certificates.iter().filter(|(_, left)| **left < CERTIFICATE_S)
        {
            let when = match u64::try_from(*left) {
                Ok(left) => {
                    format!("ends in {}", format_duration(Duration::from_secs(left / 60 * 60)))
                }
                Err(_) => "has ended".to_owned(),
            };
            found.push(Diagnosis::new(
                format!("the certificate {certificate} of {} {when}", node.name),
                "renew it in its file; the node reads it again without a restart",
            ));
        }
    }
    found
}

fn files(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let short =
        checked(nodes).filter(|(_, checkup)| checkup.clients_reachable < checkup.clients_max);
    let fault = |(node, Checkup { clients_max, clients_reachable, .. }): (
        &NodeReport,
        &Checkup,
    )| {
        Diagnosis::new(
            format!(
                "{} has files for {clients_reachable} clients, and `client.connections_max` is {clients_max}",
                node.name
            ),
            "raise the hard limit of open files (LimitNOFILE, --ulimit nofile, ulimit -Hn), or lower the setting",
        )
    };
    short.map(fault).collect()
}

/// Compares the fingerprints of settings. They are made with the cluster's secret, so while that is being replaced, no
/// other difference means anything.
fn settings(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let all: Vec<_> = checked(nodes).collect();
    let tables: BTreeSet<&String> =
        all.iter().flat_map(|(_, checkup)| checkup.settings.keys()).collect();
    let differing = |table: &&String| {
        let mut groups: BTreeMap<Option<&String>, Vec<String>> = BTreeMap::new();
        for (node, checkup) in &all {
            groups.entry(checkup.settings.get(*table)).or_default().push(node.name.to_string());
        }
        let groups: Vec<String> = groups.into_values().map(|names| names.join(", ")).collect();
        (groups.len() > 1).then(|| ((*table).clone(), groups.join(" / ")))
    };
    let found: BTreeMap<String, String> = tables.iter().filter_map(differing).collect();
    if let Some(groups) = found.get("secret") {
        let what = format!("nodes have different secrets: {groups}");
        return vec![Diagnosis::new(
            what,
            "end the replacement of the secret, then run this again",
        )];
    }
    let fault = |(table, groups)| {
        Diagnosis::new(
            format!("`{table}` differs between nodes: {groups}"),
            "compare `orbweb config show` on both, give them the same, and reload (SIGHUP)",
        )
    };
    found.into_iter().map(fault).collect()
}

fn copies(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    for node in nodes {
        let (name, short, astray) = (&node.name, node.slots_under_replicated, node.slots_astray);
        if short > 0 {
            let remedy = match node.slots_unrepaired {
                0 => "start more nodes: there are fewer than `copies` says",
                _ => {
                    "wait: they are being made. If it takes minutes, look at the load of the nodes"
                }
            };
            found.push(Diagnosis::new(
                format!("{short} slots of {name} have too few copies"),
                remedy,
            ));
        }
        if astray > 0 {
            let what = format!("{name} may hold the only copy of data in {astray} slots");
            found.push(Diagnosis::new(what, "don't stop this node before that is over"));
        }
    }
    let numbers: BTreeSet<u32> = nodes.iter().filter_map(|node| node.copies_set).collect();
    if numbers.len() > 1 {
        let numbers: Vec<String> = numbers.iter().map(u32::to_string).collect();
        found.push(Diagnosis::new(
            format!("nodes are set to different `copies`: {}", numbers.join(", ")),
            "give all the same number, one after the other; until then the least holds",
        ));
    }
    found
}

fn disks(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let fault = |node: &NodeReport| {
        let seconds = node.data_behind_s.filter(|seconds| *seconds >= BEHIND_S)?;
        Some(Diagnosis::new(
            format!("{} has written nothing to `data_dir` for {seconds} s", node.name),
            "free or replace the disk: the log event `data.failed` names the cause",
        ))
    };
    nodes.iter().filter_map(fault).collect()
}

fn versions(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let mut versions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.state != NodeState::Silent) {
        let version = match node.checkup {
            Some(_) => node.version.clone(),
            None => format!("{} (earlier)", node.version),
        };
        versions.entry(version).or_default().push(node.name.to_string());
    }
    if versions.len() < 2 {
        return Vec::new();
    }
    let each =
        versions.into_iter().map(|(version, names)| format!("{version}: {}", names.join(", ")));
    let what = format!("nodes run different versions: {}", each.collect::<Vec<_>>().join(" / "));
    vec![Diagnosis::new(what, "finish the upgrade: new features need all nodes")]
}
