//! The checks that `orbweb doctor` runs on the node reports. Each check sees all nodes and finds one kind of problem.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use humantime_serde::re::humantime::format_duration;

use super::Diagnosis;
use crate::cli::cluster_problems::{DISK_LAG_MAX_S, missing_values};
use orbweb_api::{BlockedPath, ClosedPorts, Diagnostics, NodeReport, NodeState, ServingState};

/// A larger clock skew makes tokens expire early or late.
const CLOCK_SKEW_MAX_MS: u64 = 2_000;
/// A certificate that expires sooner is a problem: the operator should have renewed it by then.
const CERTIFICATE_VALIDITY_MIN_S: i64 = 7 * 86_400;
/// The UDP packet size that every common path supports. A link discovers this within its first second.
const PACKET_BYTES_MIN: u16 = 1_252;

/// One check.
pub(super) struct Check {
    pub(super) topic: &'static str,
    /// Printed if the check finds nothing.
    pub(super) ok_message: &'static str,
    pub(super) run: fn(&[NodeReport]) -> Vec<Diagnosis>,
}

/// All checks, the most severe first.
pub(super) const CHECKS: &[Check] = &[
    Check { topic: "nodes", ok_message: "all respond and are serving", run: check_nodes },
    Check { topic: "values", ok_message: "no slot is missing its replicas", run: check_values },
    Check { topic: "links", ok_message: "every node reaches every other", run: check_links },
    Check {
        topic: "liveness connections",
        ok_message: "TCP also works between all nodes",
        run: check_liveness_connections,
    },
    Check {
        topic: "path MTU",
        ok_message: "the network carries packets of the usual size",
        run: check_path_mtu,
    },
    Check { topic: "clocks", ok_message: "they are in sync", run: check_clocks },
    Check { topic: "certificates", ok_message: "none expires soon", run: check_certificates },
    Check {
        topic: "open files",
        ok_message: "there are enough for all clients",
        run: check_open_files,
    },
    Check {
        topic: "settings",
        ok_message: "cluster-wide settings are equal on all nodes",
        run: check_settings,
    },
    Check {
        topic: "replication",
        ok_message: "all data is on enough nodes",
        run: check_replication,
    },
    Check {
        topic: "disks",
        ok_message: "all configured data directories are being written",
        run: check_disks,
    },
    Check { topic: "versions", ok_message: "all nodes run the same version", run: check_versions },
];

/// Returns the nodes whose reports include diagnostics. Older versions send none.
fn with_diagnostics(nodes: &[NodeReport]) -> impl Iterator<Item = (&NodeReport, &Diagnostics)> {
    nodes.iter().filter_map(|node| Some((node, node.checkup.as_deref()?)))
}

fn check_nodes(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let queried_node = nodes.first().map(|node| node.name.to_string()).unwrap_or_default();
    let problem = |node: &NodeReport| {
        let name = &node.name;
        match (node.state, node.serving) {
            (NodeState::Silent, _) => Some(Diagnosis::new(
                format!("{name} doesn't respond to {queried_node}"),
                "check that its process is running and gets CPU time; see its log",
            )),
            (_, ServingState::No) => Some(Diagnosis::new(
                format!("{name} sees too few nodes and acknowledges nothing"),
                "start the missing nodes, or repair the network between them",
            )),
            _ => None,
        }
    };
    nodes.iter().filter_map(problem).collect()
}

fn check_values(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    missing_values(nodes).map(|(description, remedy)| Diagnosis::new(description, remedy)).collect()
}

/// Two nodes need one link, regardless of which of them dialed.
fn check_links(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let mut problems = Vec::new();
    let all: Vec<_> = with_diagnostics(nodes).collect();
    for (index, (one, own_diagnostics)) in all.iter().enumerate() {
        for (other, _) in &all[index + 1..] {
            if own_diagnostics.links.iter().any(|link| link.to == other.name) {
                continue;
            }
            let address = |node: &NodeReport| node.link_address.clone().unwrap_or_default();
            problems.push(Diagnosis::new(
                format!("{} and {} can't reach each other", one.name, other.name),
                format!(
                    "open UDP between {} and {}, in both directions",
                    address(one),
                    address(other)
                ),
            ));
        }
    }
    for (node, diagnostics) in all {
        for unreachable in &diagnostics.unreached {
            let (description, remedy) =
                unreachable.split_once("; ").unwrap_or((unreachable, "read its log"));
            problems
                .push(Diagnosis::new(format!("seen from {}: {description}", node.name), remedy));
        }
    }
    problems
}

/// Reports one-way firewall rules. An established link may hide that only one side can dial.
pub(super) fn check_ports(ports: &ClosedPorts) -> Vec<Diagnosis> {
    let problem = |BlockedPath { from, to, address }: &BlockedPath| {
        Diagnosis::new(
            format!("{from} can't open a UDP connection to {to} at {address}"),
            format!(
                "let the firewall of {to} accept new UDP packets from {from}, not only replies"
            ),
        )
    };
    ports.closed.iter().map(problem).collect()
}

fn check_liveness_connections(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let affected = with_diagnostics(nodes)
        .filter(|(node, diagnostics)| diagnostics.lifelines < u64::from(node.links));
    let problem = |(node, diagnostics): (&NodeReport, &Diagnostics)| {
        let (name, links, liveness_connections) = (&node.name, node.links, diagnostics.lifelines);
        Diagnosis::new(
            format!(
                "{name} has links to {links} nodes and TCP connections to {liveness_connections}: it detects some node failures late"
            ),
            "also open the port of `mesh_listen` for TCP, in both directions",
        )
    };
    affected.map(problem).collect()
}

fn check_path_mtu(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let mut problems = Vec::new();
    for (node, diagnostics) in with_diagnostics(nodes) {
        for link in diagnostics.links.iter().filter(|link| link.packet_bytes < PACKET_BYTES_MIN) {
            problems.push(Diagnosis::new(
                format!("from {} to {} only packets of {} bytes get through", node.name, link.to, link.packet_bytes),
                "give the tunnel or VPN between them an MTU of at least 1280; until then, links use more CPU",
            ));
        }
    }
    problems
}

/// Compares each clock with that of the queried node.
fn check_clocks(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let queried_node = nodes.first().map(|node| node.name.to_string()).unwrap_or_default();
    let problem = |(node, diagnostics): (&NodeReport, &Diagnostics)| {
        let (theirs, ours) = (diagnostics.clock_ms, diagnostics.heard_ms?);
        let skew_ms = theirs.abs_diff(ours);
        let direction = if theirs > ours { "ahead of" } else { "behind" };
        let skew = format_duration(Duration::from_secs(skew_ms / 1_000));
        (skew_ms > CLOCK_SKEW_MAX_MS).then(|| {
            Diagnosis::new(
                format!("the clock of {} is {skew} {direction} that of {queried_node}", node.name),
                "synchronize both with NTP, for example with `timedatectl set-ntp true`: tokens and certificates depend on the time",
            )
        })
    };
    with_diagnostics(nodes).filter_map(problem).collect()
}

fn check_certificates(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let mut problems = Vec::new();
    for (node, diagnostics) in with_diagnostics(nodes) {
        for (certificate, seconds_left) in diagnostics
            .certificates
            .iter()
            .filter(|(_, seconds_left)| **seconds_left < CERTIFICATE_VALIDITY_MIN_S)
        {
            let when = match u64::try_from(*seconds_left) {
                Ok(seconds_left) => {
                    format!(
                        "expires in {}",
                        format_duration(Duration::from_secs(seconds_left / 60 * 60))
                    )
                }
                Err(_) => "has expired".to_owned(),
            };
            problems.push(Diagnosis::new(
                format!("the certificate {certificate} of {} {when}", node.name),
                "replace its file with a renewed one; the node reloads it without a restart",
            ));
        }
    }
    problems
}

fn check_open_files(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let affected = with_diagnostics(nodes)
        .filter(|(_, diagnostics)| diagnostics.clients_reachable < diagnostics.clients_max);
    let problem = |(
        node,
        Diagnostics { clients_max, clients_reachable: clients_effective_max, .. },
    ): (&NodeReport, &Diagnostics)| {
        Diagnosis::new(
            format!(
                "{} has file descriptors for {clients_effective_max} clients, and `client.connections_max` is {clients_max}",
                node.name
            ),
            "raise the hard limit of open files (LimitNOFILE, --ulimit nofile, ulimit -Hn), or lower the setting",
        )
    };
    affected.map(problem).collect()
}

/// Compares the fingerprints of the settings. They are keyed with the cluster secret, so other differences are
/// meaningless during a secret rotation.
fn check_settings(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let all: Vec<_> = with_diagnostics(nodes).collect();
    let tables: BTreeSet<&String> =
        all.iter().flat_map(|(_, diagnostics)| diagnostics.settings.keys()).collect();
    let differing = |table: &&String| {
        let mut groups: BTreeMap<Option<&String>, Vec<String>> = BTreeMap::new();
        for (node, diagnostics) in &all {
            groups.entry(diagnostics.settings.get(*table)).or_default().push(node.name.to_string());
        }
        let groups: Vec<String> = groups.into_values().map(|names| names.join(", ")).collect();
        (groups.len() > 1).then(|| ((*table).clone(), groups.join(" / ")))
    };
    let mismatches: BTreeMap<String, String> = tables.iter().filter_map(differing).collect();
    if let Some(groups) = mismatches.get("secret") {
        let description = format!("nodes have different secrets: {groups}");
        return vec![Diagnosis::new(
            description,
            "finish the secret rotation, then run this again",
        )];
    }
    let problem = |(table, groups)| {
        Diagnosis::new(
            format!("`{table}` differs between nodes: {groups}"),
            "compare `orbweb config show` on both, make the settings equal, and reload (SIGHUP)",
        )
    };
    mismatches.into_iter().map(problem).collect()
}

fn check_replication(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let mut problems = Vec::new();
    for node in nodes {
        let (name, under_replicated, orphaned) =
            (&node.name, node.slots_under_replicated, node.slots_astray);
        if under_replicated > 0 {
            let remedy = match node.slots_unrepaired {
                0 => "start more nodes: there are fewer than `copies` requires",
                _ => {
                    "wait: they are being repaired. If it takes minutes, check the load of the nodes"
                }
            };
            problems.push(Diagnosis::new(
                format!("{under_replicated} slots of {name} have too few replicas"),
                remedy,
            ));
        }
        if orphaned > 0 {
            let description =
                format!("{name} may have the only replica of data in {orphaned} slots");
            problems.push(Diagnosis::new(
                description,
                "don't stop this node until that data is replicated",
            ));
        }
    }
    let factors: BTreeSet<u32> = nodes.iter().filter_map(|node| node.copies_set).collect();
    if factors.len() > 1 {
        let factors: Vec<String> = factors.iter().map(u32::to_string).collect();
        problems.push(Diagnosis::new(
            format!("nodes have different values of `copies`: {}", factors.join(", ")),
            "set the same value on all nodes, one at a time; until then the smallest applies",
        ));
    }
    problems
}

fn check_disks(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let problem = |node: &NodeReport| {
        let seconds = node.data_behind_s.filter(|seconds| *seconds >= DISK_LAG_MAX_S)?;
        Some(Diagnosis::new(
            format!("{} has written nothing to `data_dir` for {seconds} s", node.name),
            "free up space or replace the disk: the log event `data.failed` names the cause",
        ))
    };
    nodes.iter().filter_map(problem).collect()
}

fn check_versions(nodes: &[NodeReport]) -> Vec<Diagnosis> {
    let mut versions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.state != NodeState::Silent) {
        let version = match node.checkup {
            Some(_) => node.version.clone(),
            None => format!("{} (older)", node.version),
        };
        versions.entry(version).or_default().push(node.name.to_string());
    }
    if versions.len() < 2 {
        return Vec::new();
    }
    let groups =
        versions.into_iter().map(|(version, names)| format!("{version}: {}", names.join(", ")));
    let description =
        format!("nodes run different versions: {}", groups.collect::<Vec<_>>().join(" / "));
    vec![Diagnosis::new(
        description,
        "finish the upgrade: new features require all nodes to be upgraded",
    )]
}
