//! The rules about the warnings that nodes have logged. A warning that this file doesn't name belongs to
//! [`Kind::Other`], so none can be forgotten.
use std::collections::BTreeMap;

use super::{Problem, with_diagnostics};
use crate::NodeReport;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// The node lacks something that valid requests need.
    Refusing,
    Outbox,
    Reload,
    Backup,
    DataLoss,
    /// A service outside the cluster fails.
    Dependency,
    /// Anybody on the network can cause these, so they must wake nobody.
    BadRequests,
    Other,
}

/// These need no finding of their own.
const IGNORED: &[&str] = &[
    // Another rule reports the condition, exactly as long as it lasts.
    "certificate.ending",
    "client_certificate.ending",
    "clients.evacuated",
    "copies.held_back",
    "data.failed",
    "data.hangs",
    "data.too_few_nodes",
    "dial.failed",
    "files.few",
    "files.limit_not_raised",
    "member.standby",
    "node.degraded",
    "node.stalled",
    "port.refused:no_replica",
    "port.refused:not_serving",
    "slots.under_replicated",
    "values.abandoned",
    "values.waiting",
    // An operator has asked for it, or `orbweb config check` says it.
    "cluster.recovered",
    "config.questionable",
    "port.refused:not_resumed",
    "port.refused:revoked",
    "values.given_up",
    // Usual while a node starts; `/readyz` says so if it lasts.
    "data.damaged:false",
    "mesh_advertise.unresolved",
    "port.refused:not_ready",
    "seed.unresolved",
];

fn kind_of(name: &str) -> Kind {
    match name.split_once(':').unwrap_or((name, "")) {
        ("client.refused", "accept" | "connections" | "files" | "memory" | "no_worker")
        | ("port.refused", "too_many" | "no_memory" | "no_disk")
        | ("memory.short" | "values.refused" | "port.accept_failed", _) => Kind::Refusing,
        ("outbox.waits", _) => Kind::Outbox,
        ("config.not_reloaded" | "node.not_restarted", _) => Kind::Reload,
        ("backup.failed", _) => Kind::Backup,
        ("port.refused", "job_lost")
        | (
            "slots.all_replicas_lost"
            | "data.damaged"
            | "values.merged"
            | "publications.dropped"
            | "bus.messages_dropped"
            | "gatewayworker.node_stuck"
            | "outbox.refused"
            | "redis.partial_write",
            _,
        ) => Kind::DataLoss,
        ("client.refused", "token_key")
        | (
            "hook.failed"
            | "token_keys.not_fetched"
            | "traces.not_sent"
            | "gatewayworker.not_registered",
            _,
        ) => Kind::Dependency,
        ("client.refused", "busy" | "requests" | "session" | "namespace_rate") => Kind::Other,
        // Libraries probe for commands. But these ports are private, so a wrong password is the application's.
        ("port.refused", "unknown_command" | "no_login" | "http" | "protocol" | "bad_frame")
        | (
            "client.refused"
            | "api.refused"
            | "subscription.partly_served"
            | "redis.unknown_command"
            | "lifeline.invalid"
            | "token.partly_used",
            _,
        ) => Kind::BadRequests,
        _ => Kind::Other,
    }
}

/// One problem for each warning of this kind, with all nodes that have it.
pub(super) fn problems(nodes: &[NodeReport], kind: Kind) -> Vec<Problem> {
    let mut warnings = BTreeMap::<&str, (Vec<&str>, &str)>::new();
    for (node, diagnostics) in with_diagnostics(nodes) {
        for (name, detail) in &diagnostics.logged {
            if kind_of(name) == kind && !IGNORED.contains(&name.as_str()) {
                warnings.entry(name).or_insert((Vec::new(), detail)).0.push(node.name.as_str());
            }
        }
    }

    let (effect, action) = match kind {
        Kind::Refusing => ("valid requests are refused", "add what is missing, or raise its limit"),
        Kind::Outbox => ("the outbox stands still", "check the database and `outbox.database`"),
        Kind::Reload => (
            "the old configuration, with its keys, still applies",
            "correct the file, and repeat the reload or restart",
        ),
        Kind::Backup => {
            ("the last scheduled backup has failed", "remove the cause, and run that job again")
        }
        Kind::DataLoss => ("data may have been lost", "check your application's data"),
        Kind::Dependency => ("calls to another service fail", "check that service"),
        Kind::BadRequests => {
            ("bad requests were refused", "if they come from your application, correct it")
        }
        Kind::Other => ("a warning was logged", "read the log"),
    };
    let problem = |(name, (nodes, detail)): (&str, (Vec<&str>, &str))| {
        let (event, _) = name.split_once(':').unwrap_or((name, ""));
        let description = format!("{effect} on {}: {event} {detail}", nodes.join(", "));
        Problem::new(description, &format!("{action}; docs/reference/log.md explains `{event}`"))
    };
    warnings.into_iter().map(problem).collect()
}
