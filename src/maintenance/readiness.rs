//! The rules by which a node says whether it is ready for clients. Each gives a sentence for every reason
//! against it.
use std::cmp::Reverse;
use std::net::SocketAddr;

use crate::api::NodeReport;
use crate::delivery::event::StateMachineStatus;
use crate::ownership::state::ClusterState;
use crate::peers::DialFailure;
use crate::protocol::ids::Incarnation;

/// Returns the reasons why this node isn't ready. These rules always apply. `linked`: there is a link to a
/// peer, or no peer is needed.
pub fn reasons(me: Incarnation, cluster_state: &ClusterState, linked: bool) -> Vec<String> {
    let mut reasons = Vec::new();
    if !cluster_state.view.contains(me) {
        reasons.push("not in the view".to_owned());
    }
    if !cluster_state.serving.is_allowed() {
        reasons.push("sees too few nodes to serve".to_owned());
    }
    if cluster_state.view.len() > 1 && !linked {
        reasons.push("no link to any peer".to_owned());
    }
    reasons
}

/// Returns what a node that sees too few others waits for, and what to do about it. `seeds` are the addresses
/// that `join` stands for, `unresolved` its names without an address, and `unreached` the addresses at which no node
/// lets this one in.
pub fn waiting_reason(
    seeds: &[SocketAddr],
    unresolved: &[String],
    unreached: &[DialFailure],
) -> String {
    let most_specific = unreached.iter().min_by_key(|unreached| Reverse(&unreached.cause));
    let detail = match (most_specific, seeds) {
        (Some(one), _) if unreached.len() == 1 => one.to_string(),
        (Some(one), _) => {
            format!("{one} (for {} more, see `dial.failed` in the log)", unreached.len() - 1)
        }
        (None, []) if unresolved.is_empty() => {
            "`join` stands for this node alone; if that stays so, it begins a cluster of its own"
                .to_owned()
        }
        (None, []) => format!("these names in `join` have no address: {}", unresolved.join(", ")),
        (None, [one, ..]) => format!("{one} has just been asked; look again in a few seconds"),
    };
    format!("waits for another node: {detail}")
}

/// Returns the further reasons that count until the node has been ready once. When a node dies, all others
/// claim slots for a moment. If a load balancer took all of them out for that, the moment would be long.
pub fn startup_reasons(status: &StateMachineStatus, cluster_state: &ClusterState) -> Vec<String> {
    let mut reasons = Vec::new();
    let factor_matches = status.replication.replication_factor == u32::from(cluster_state.copies);
    if status.view_hash != cluster_state.view.hash() || !factor_matches {
        reasons.push("takes a look at its slots".to_owned());
    }
    if status.slots_claiming > 0 {
        reasons.push(format!("claims {} slots", status.slots_claiming));
    }
    reasons.extend(replication_reason(
        status.replication.repairable,
        status.replication.pending_handoff,
    ));
    reasons
}

/// Returns why another member keeps this node from being ready for the first time. In a rolling restart, the
/// next node stops as soon as this one is ready. By then, the slots of other owners must have their copies,
/// too. `status` is that of this node.
pub fn peer_reason(report: &NodeReport, status: &StateMachineStatus) -> Option<String> {
    let name = &report.name;
    if report.view_hash != format!("{:016x}", status.view_hash) {
        return Some(format!("{name} is in another view"));
    }
    // Nodes of earlier versions don't say it.
    if let Some(peer_factor) =
        report.copies.filter(|peer_factor| *peer_factor != status.replication.replication_factor)
    {
        let local_factor = status.replication.replication_factor;
        return Some(format!(
            "{name} still goes by {peer_factor} copies, this node by {local_factor}"
        ));
    }
    let under_replicated = replication_reason(report.slots_unrepaired, report.slots_astray);
    under_replicated.map(|reason| format!("{name} {reason}"))
}

/// Says that a node has slots that could have more copies now (`unrepaired`), or else that it may be the only
/// one to hold some data of other owners' slots (`astray`).
fn replication_reason(repairable: u32, pending_handoff: u32) -> Option<String> {
    match (repairable, pending_handoff) {
        (0, 0) => None,
        (0, pending_handoff) => {
            Some(format!("holds what the owners of {pending_handoff} slots may lack"))
        }
        (repairable, _) => Some(format!("has {repairable} slots with too few copies")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::DialFailureCause;

    fn unreached(host: u8, cause: DialFailureCause) -> DialFailure {
        DialFailure { address: ([10, 0, 0, host], 7400).into(), attempts: 3, cause }
    }

    #[test]
    fn the_waiting_reason_names_the_peer_and_the_remedy() {
        let seeds = [SocketAddr::from(([10, 0, 0, 2], 7400))];
        let silent = unreached(2, DialFailureCause::NoResponse);
        let refused = unreached(
            3,
            DialFailureCause::Refused("your cluster is named \"a\", ours \"b\"".into()),
        );
        let names = ["n2:7400".to_owned(), "n3:7400".to_owned()];
        assert_eq!(
            waiting_reason(&[], &names, &[]),
            "waits for another node: these names in `join` have no address: n2:7400, n3:7400"
        );
        let cases: [(&[SocketAddr], Vec<DialFailure>, &str); 4] = [
            (
                &[],
                vec![],
                "`join` stands for this node alone; if that stays so, it begins a cluster of its own",
            ),
            (&seeds, vec![], "10.0.0.2:7400 has just been asked; look again in a few seconds"),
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
        for (seeds, unreached, detail) in cases {
            let message = waiting_reason(seeds, &[], &unreached);
            assert_eq!(message, format!("waits for another node: {detail}"));
        }
    }
}
