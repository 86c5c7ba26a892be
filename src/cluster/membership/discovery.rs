//! Peer discovery: chooses which addresses to gossip with that the gossip library doesn't know, namely those of seeds
//! and lost members. A member is *lost* if it was declared dead without having left gracefully.
use std::net::SocketAddr;
use std::time::Duration;

use super::snapshot::Snapshot;
use orbweb_protocol::time::Millis;

/// How often unknown addresses are probed. A node that is alone, or knows no member, probes them in every gossip
/// round if that is sooner.
pub const PROBE_INTERVAL_MS: u64 = 1_000;
/// Maximum number of addresses probed in one round.
pub const PROBES_MAX: usize = 8;

/// Schedules probes of the unknown addresses, round-robin.
#[derive(Clone, Debug)]
pub struct Discovery {
    alone_interval_ms: u64,
    due_at: Millis,
    cursor: usize,
}

impl Discovery {
    /// Starts with no address probed yet.
    pub fn new(gossip_interval: Duration) -> Self {
        let alone_interval_ms = PROBE_INTERVAL_MS.min(gossip_interval.as_millis() as u64);
        Self { alone_interval_ms, due_at: Millis(0), cursor: 0 }
    }

    /// Returns the addresses to gossip with now: at most [`PROBES_MAX`], round-robin.
    pub fn due_addresses(&mut self, now: Millis, snapshot: &Snapshot) -> Vec<SocketAddr> {
        let unknown = snapshot.dial_targets.iter().filter(|target| target.id.is_none());
        let addresses: Vec<SocketAddr> = unknown.map(|target| target.address).collect();
        if now < self.due_at || addresses.is_empty() {
            return Vec::new();
        }
        let alone = snapshot.members.len() == 1 || snapshot.view.is_empty();
        self.due_at = now + if alone { self.alone_interval_ms } else { PROBE_INTERVAL_MS };
        let count = addresses.len().min(PROBES_MAX);
        let start = self.cursor % addresses.len();
        self.cursor = start + count;
        addresses.iter().cycle().skip(start).take(count).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::fixtures::{live_member, snapshot_of};
    use orbweb_members::view::View;
    use orbweb_protocol::reachability::DialTarget;

    fn snapshot_with(members: &[&str], unknown: u16) -> Snapshot {
        let member = |name: &&str| Arc::new(live_member(name, 1));
        let mut snapshot = snapshot_of(members.iter().map(member).collect());
        let target = |port| DialTarget { address: ([127, 0, 0, 1], port).into(), id: None };
        snapshot.dial_targets = (0..unknown).map(target).collect();
        snapshot
    }

    #[test]
    fn a_node_alone_probes_every_round_and_others_every_second() {
        let mut discovery = Discovery::new(Duration::from_millis(100));
        let alone = snapshot_with(&["a"], 2);
        assert_eq!(discovery.due_addresses(Millis(0), &alone).len(), 2);
        assert_eq!(discovery.due_addresses(Millis(50), &alone).len(), 0);
        let two = snapshot_with(&["a", "b"], 2);
        assert_eq!(discovery.due_addresses(Millis(100), &two).len(), 2);
        assert_eq!(discovery.due_addresses(Millis(1_099), &two).len(), 0);
        assert_eq!(discovery.due_addresses(Millis(1_100), &two).len(), 2);

        let starting = Snapshot { view: View::default(), ..two };
        assert_eq!(discovery.due_addresses(Millis(2_100), &starting).len(), 2);
        assert_eq!(discovery.due_addresses(Millis(2_200), &starting).len(), 2);
        assert_eq!(discovery.due_addresses(Millis(9_000), &snapshot_with(&["a"], 0)).len(), 0);
    }

    #[test]
    fn all_addresses_are_probed_round_robin() {
        let mut discovery = Discovery::new(Duration::from_millis(100));
        let many = snapshot_with(&["a"], 20);
        let rounds = (0..3).map(|round| discovery.due_addresses(Millis(round * 100), &many));
        let probed: BTreeSet<SocketAddr> = rounds.flatten().collect();
        assert_eq!(probed.len(), 20);
    }
}
