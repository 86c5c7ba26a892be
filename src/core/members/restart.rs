//! Decides when a node that starts with data stops waiting for the rest of its cluster.
use crate::mutant::{Rule, is_disabled};
use crate::quorum::Verdict;
use orbweb_primitives::ids::NodeName;

/// Another live node, as it has responded to the starting one.
#[derive(Debug)]
pub struct PeerReport {
    /// Its current name.
    pub name: NodeName,
    /// Whether it has joined a cluster.
    pub is_running: bool,
    /// The cluster time that it reports. While it is starting, that is the time of its last write. `None` if it hasn't
    /// responded.
    pub cluster_time_ms: Option<u64>,
}

/// The next step of a node that starts with data.
#[derive(PartialEq, Eq, Debug)]
pub enum RecoveryStep {
    /// Wait for these nodes.
    Wait(Vec<NodeName>),
    /// Join the running cluster, whose cluster time has advanced by this many milliseconds since the data was written.
    Join(u64),
    /// All nodes were down, and the present ones restart the cluster. The newest data among them was written this many
    /// milliseconds after this node's.
    Bootstrap(u64),
}

/// Decides the next step for a node whose disk was last written at `cluster_time_ms`. It waits for the `awaited` nodes
/// even if it could serve without them, because their data may be newer.
pub fn next_step(
    cluster_time_ms: u64,
    awaited: &[NodeName],
    verdict: &Verdict,
    peers: &[PeerReport],
) -> RecoveryStep {
    let ms_ahead = |peer: &PeerReport| Some(peer.cluster_time_ms?.saturating_sub(cluster_time_ms));
    if let Some(elapsed_ms) = peers.iter().filter(|peer| peer.is_running).filter_map(ms_ahead).max()
    {
        return RecoveryStep::Join(elapsed_ms);
    }

    // A side that would refuse while it runs must not serve stale data after a restart.
    let unseen = verdict.unseen.iter().filter(|name| peers.iter().all(|peer| peer.name != **name));
    // A silent node may be running, and know by how much this node's data has aged.
    let silent = peers.iter().filter(|peer| peer.cluster_time_ms.is_none()).map(|peer| &peer.name);
    let missing: Vec<NodeName> = unseen
        .chain(silent)
        .filter(|name| verdict.is_blocked || awaited.contains(name))
        .cloned()
        .collect();
    if (verdict.is_blocked || !missing.is_empty()) && !is_disabled(Rule::WaitForOthers) {
        return RecoveryStep::Wait(missing);
    }

    RecoveryStep::Bootstrap(peers.iter().filter_map(ms_ahead).max().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(letters: &str) -> Vec<NodeName> {
        letters.chars().map(|name| name.to_string().parse().unwrap()).collect()
    }

    fn starting(name: &str, cluster_time_ms: Option<u64>) -> PeerReport {
        PeerReport { name: name.parse().unwrap(), is_running: false, cluster_time_ms }
    }

    /// The next step of a node whose disk lists `b` and `c`.
    fn step(awaited: &str, is_blocked: bool, peers: &[PeerReport]) -> RecoveryStep {
        let verdict =
            Verdict { is_blocked, unseen: names("bc").into_iter().collect(), ..Verdict::default() };
        next_step(1_000, &names(awaited), &verdict, peers)
    }

    #[test]
    fn a_node_waits_for_known_peers_and_adopts_the_highest_cluster_time() {
        let b = || starting("b", Some(1_500));
        assert_eq!(step("bc", false, &[b()]), RecoveryStep::Wait(names("c")));
        assert_eq!(step("", false, &[b()]), RecoveryStep::Bootstrap(500));
        assert_eq!(step("c", false, &[b(), starting("c", None)]), RecoveryStep::Wait(names("c")));
        assert_eq!(step("", false, &[b(), starting("c", None)]), RecoveryStep::Bootstrap(500));
        assert_eq!(
            step("bc", false, &[b(), starting("c", Some(900))]),
            RecoveryStep::Bootstrap(500)
        );
        assert_eq!(
            step("bc", true, &[PeerReport { is_running: true, ..b() }]),
            RecoveryStep::Join(500)
        );
    }

    #[test]
    fn a_node_with_too_few_members_keeps_waiting() {
        assert_eq!(step("", true, &[]), RecoveryStep::Wait(names("bc")));
    }
}
