//! Limits unauthenticated connections in number and duration: clients before the end of their handshake, and PHP
//! processes before they have presented the secret key.
//!
//! At the limit, the oldest connection of the host with the most of them is evicted. So no host can lock out another,
//! and many connections from one host, such as a proxy, succeed as long as each authenticates quickly.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use orbweb_runtime::address::client_network;

/// Maximum number of unauthenticated clients. The same limit applies separately to PHP processes.
pub const UNAUTHENTICATED_MAX: usize = 1024;
/// How long a connection may stay unauthenticated.
pub const AUTH_TIMEOUT: Duration = Duration::from_secs(5);

/// A set of unauthenticated connections. `Id` identifies a connection.
#[derive(Debug, Default)]
pub(super) struct Unauthenticated<Id> {
    /// Keyed by sequence number, so in arrival order.
    by_seq: BTreeMap<u64, Entry<Id>>,
    seq_by_id: HashMap<Id, u64>,
    by_host: HashMap<IpAddr, BTreeSet<u64>>,
    next_seq: u64,
    /// No connection's timeout starts before this instant.
    restarted_at: Option<Instant>,
}

#[derive(Debug)]
struct Entry<Id> {
    id: Id,
    host: IpAddr,
    connected_at: Instant,
}

impl<Id: Copy + Eq + Hash> Unauthenticated<Id> {
    pub(super) fn add(&mut self, id: Id, from: IpAddr, now: Instant) {
        let (host, seq) = (client_network(from), self.next_seq);
        self.next_seq += 1;
        self.by_seq.insert(seq, Entry { id, host, connected_at: now });
        self.seq_by_id.insert(id, seq);
        self.by_host.entry(host).or_default().insert(seq);
    }

    /// Removes a connection that has authenticated or closed. Returns whether it was in the set.
    pub(super) fn remove(&mut self, id: Id) -> bool {
        let seq = self.seq_by_id.remove(&id);
        let Some((seq, entry)) = seq.and_then(|it| Some((it, self.by_seq.remove(&it)?))) else {
            return false;
        };
        if let Some(seqs) = self.by_host.get_mut(&entry.host) {
            seqs.remove(&seq);
            if seqs.is_empty() {
                self.by_host.remove(&entry.host);
            }
        }
        true
    }

    pub(super) fn count(&self) -> usize {
        self.by_seq.len()
    }

    /// The connection to evict, if there are too many.
    pub(super) fn next_to_evict(&self) -> Option<Id> {
        if self.by_seq.len() <= UNAUTHENTICATED_MAX {
            return None;
        }
        let busiest_host =
            self.by_host.values().max_by_key(|it| (it.len(), Reverse(it.first().copied())))?;
        Some(self.by_seq.get(busiest_host.first()?)?.id)
    }

    /// A connection that has timed out.
    pub(super) fn next_expired(&self, now: Instant) -> Option<Id> {
        let (_, oldest) = self.by_seq.first_key_value()?;
        let start =
            self.restarted_at.map_or(oldest.connected_at, |start| start.max(oldest.connected_at));
        (now.saturating_duration_since(start) >= AUTH_TIMEOUT).then_some(oldest.id)
    }

    /// Restarts all timeouts, because the connections weren't being read.
    pub(super) fn restart_timeouts(&mut self, now: Instant) {
        self.restarted_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: usize) -> IpAddr {
        IpAddr::from([10, 0, (number >> 8) as u8, number as u8])
    }

    #[test]
    fn eviction_picks_the_host_with_the_most_connections() {
        let (mut connections, now) = (Unauthenticated::default(), Instant::now());
        connections.add(0, host(0), now);
        let mut evicted = Vec::new();
        for id in 1..=UNAUTHENTICATED_MAX + 99 {
            connections.add(id, host(1), now);
            while let Some(id) = connections.next_to_evict() {
                assert!(connections.remove(id));
                evicted.push(id);
            }
        }
        assert_eq!(evicted, (1..=100).collect::<Vec<_>>(), "only that host's oldest connections");
        assert!(connections.remove(0) && !connections.remove(0) && !connections.remove(1));
        assert_eq!(connections.count(), UNAUTHENTICATED_MAX - 1);
    }

    #[test]
    fn among_equal_hosts_the_oldest_connection_is_evicted() {
        let (mut connections, now) = (Unauthenticated::default(), Instant::now());
        for id in 0..=UNAUTHENTICATED_MAX {
            connections.add(id, host(id), now);
        }
        assert_eq!(connections.next_to_evict(), Some(0));
        let network = |last: u16| IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, last]);
        connections.add(UNAUTHENTICATED_MAX + 1, network(1), now);
        connections.add(UNAUTHENTICATED_MAX + 2, network(2), now);
        assert_eq!(
            connections.next_to_evict(),
            Some(UNAUTHENTICATED_MAX + 1),
            "an IPv6 network is one host"
        );
    }

    #[test]
    fn unauthenticated_connections_time_out() {
        let (mut connections, now) = (Unauthenticated::default(), Instant::now());
        connections.add(1, host(1), now);
        connections.add(2, host(1), now + AUTH_TIMEOUT / 2);
        assert_eq!(connections.next_expired(now + AUTH_TIMEOUT / 2), None);
        assert_eq!(connections.next_expired(now + AUTH_TIMEOUT), Some(1));
        connections.restart_timeouts(now + AUTH_TIMEOUT);
        assert_eq!(connections.next_expired(now + AUTH_TIMEOUT * 3 / 2), None);
        assert_eq!(connections.next_expired(now + AUTH_TIMEOUT * 2), Some(1));
        connections.remove(1);
        assert_eq!(connections.next_expired(now + AUTH_TIMEOUT * 2), Some(2));
    }
}
