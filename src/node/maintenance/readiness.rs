//! The readiness rules of a node. Each returns one phrase for every reason why the node isn't ready for clients.
use std::cmp::Reverse;
use std::net::SocketAddr;

use orbweb_api::NodeReport;
use orbweb_delivery::event::StateMachineStatus;
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::Incarnation;
use orbweb_transport::DialFailure;

/// Returns the reasons why this node isn't ready, by the rules that always apply. `linked` says that the node has a
/// link to a peer or needs none.
pub fn reasons(me: Incarnation, cluster_state: &ClusterState, linked: bool) -> Vec<String> {
    let mut reasons = Vec::new();
    if !cluster_state.view.contains(me) {
        reasons.push("not in the view".to_owned());
    }
    if !cluster_state.serving.is_allowed() && cluster_state.view.is_standby(me) {
        reasons.push("is on standby and doesn't serve".to_owned());
    } else if !cluster_state.serving.is_allowed() {
        reasons.push("sees too few nodes to serve".to_owned());
    }
    if cluster_state.view.len() > 1 && !linked {
        reasons.push("no link to any peer".to_owned());
    }
    reasons
}

/// Describes what a node that sees too few peers is waiting for, and what to do about it. `seeds` are the addresses
/// that `join` resolves to, `unresolved` its names that didn't resolve, and `dial_failures` the failed attempts to
/// connect to a peer.
pub fn waiting_reason(
    seeds: &[SocketAddr],
    unresolved: &[String],
    dial_failures: &[DialFailure],
) -> String {
    let most_specific = dial_failures.iter().min_by_key(|failure| Reverse(&failure.cause));
    let detail = match (most_specific, seeds) {
        (Some(one), _) if dial_failures.len() == 1 => one.to_string(),
        (Some(one), _) => {
            format!("{one} (for {} more, see `dial.failed` in the log)", dial_failures.len() - 1)
        }
        (None, []) if unresolved.is_empty() => {
            "`join` resolves only to this node; unless that changes, it starts its own cluster"
                .to_owned()
        }
        (None, []) => format!("these names in `join` don't resolve: {}", unresolved.join(", ")),
        (None, [one, ..]) => format!("{one} has just been dialed; check again in a few seconds"),
    };
    format!("waits for another node: {detail}")
}

/// Returns the additional reasons that apply only until the node is first ready. When a node fails, all others briefly
/// claim slots. If a load balancer removed all of them for that, the interruption would be much longer.
pub fn startup_reasons(status: &StateMachineStatus, cluster_state: &ClusterState) -> Vec<String> {
    let mut reasons = Vec::new();
    let replication_factor_matches =
        status.replication.replication_factor == u32::from(cluster_state.copies);
    if status.view_hash != cluster_state.view.hash() || !replication_factor_matches {
        reasons.push("is re-evaluating its slots".to_owned());
    }
    if status.slots_claiming > 0 {
        reasons.push(format!("is claiming {} slots", status.slots_claiming));
    }
    reasons.extend(replication_reason(
        status.replication.unrepaired(),
        status.replication.pending_handoff,
    ));
    reasons
}

/// Returns why a peer keeps this node from becoming ready for the first time. In a rolling restart, the next node stops
/// as soon as this one is ready, so the slots of other owners must be fully replicated by then too. `status` is this
/// node's status.
pub fn peer_reason(report: &NodeReport, status: &StateMachineStatus) -> Option<String> {
    let name = &report.name;
    if report.view_hash != format!("{:016x}", status.view_hash) {
        return Some(format!("{name} has a different view"));
    }
    // Older versions don't report the replication factor.
    if let Some(peer_factor) =
        report.copies.filter(|peer_factor| *peer_factor != status.replication.replication_factor)
    {
        let local_factor = status.replication.replication_factor;
        return Some(format!(
            "{name} still uses a replication factor of {peer_factor}, this node {local_factor}"
        ));
    }
    if report.slots_claiming > 0 {
        return Some(format!("{name} is claiming {} slots", report.slots_claiming));
    }
    let under_replicated = replication_reason(report.slots_unrepaired, report.slots_astray);
    under_replicated.map(|reason| format!("{name} {reason}"))
}

/// Reports slots that are under-replicated although enough nodes are up (`repairable`), or else slots of other owners
/// for which the node may have the only replica of some data (`pending_handoff`).
fn replication_reason(repairable: u32, pending_handoff: u32) -> Option<String> {
    match (repairable, pending_handoff) {
        (0, 0) => None,
        (0, pending_handoff) => {
            Some(format!("has {pending_handoff} slots that are not yet replicated to their owners"))
        }
        (repairable, _) => Some(format!("has {repairable} under-replicated slots")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_transport::DialFailureCause;

    fn dial_failure(host: u8, cause: DialFailureCause) -> DialFailure {
        DialFailure {
            address: ([10, 0, 0, host], 7400).into(),
            is_advertised: false,
            attempts: 3,
            cause,
        }
    }

    #[test]
    fn the_waiting_reason_names_the_peer_and_the_remedy() {
        let seeds = [SocketAddr::from(([10, 0, 0, 2], 7400))];
        let silent = dial_failure(2, DialFailureCause::NoResponse);
        let refused = dial_failure(
            3,
            DialFailureCause::Refused("your cluster is named \"a\", ours \"b\"".into()),
        );
        let names = ["n2:7400".to_owned(), "n3:7400".to_owned()];
        assert_eq!(
            waiting_reason(&[], &names, &[]),
            "waits for another node: these names in `join` don't resolve: n2:7400, n3:7400"
        );
        let cases: [(&[SocketAddr], Vec<DialFailure>, &str); 4] = [
            (
                &[],
                vec![],
                "`join` resolves only to this node; unless that changes, it starts its own cluster",
            ),
            (&seeds, vec![], "10.0.0.2:7400 has just been dialed; check again in a few seconds"),
            (
                &seeds,
                vec![silent.clone()],
                "10.0.0.2:7400 doesn't answer by UDP; check that it runs and that UDP port 7400 is open",
            ),
            (
                &seeds,
                vec![silent, refused],
                "10.0.0.3:7400 and this node refuse each other: your cluster is named \"a\", ours \"b\"; \
                 compare the configuration of both nodes (for 1 more, see `dial.failed` in the log)",
            ),
        ];
        for (seeds, dial_failures, detail) in cases {
            let message = waiting_reason(seeds, &[], &dial_failures);
            assert_eq!(message, format!("waits for another node: {detail}"));
        }
    }
}
