//! Caches which node responded at an address. A seed may be an address that no node advertises: a load balancer, a
//! forwarded port, or a second network. Gossip to such an address goes to the node that responded there last.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use super::Mesh;
use super::link::Link;
use super::refusal::{HandshakeError, HandshakeFailure};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::link::Refusal;
use orbweb_runtime::tasks::lock;

/// Maximum number of cached addresses: more than a node has seeds and members. The oldest entry is evicted first.
const ENTRIES_MAX: usize = 4_096;

/// The node that last responded at each address.
#[derive(Default)]
pub(super) struct AddressCache(Mutex<BTreeMap<SocketAddr, (Instant, Incarnation)>>);

impl AddressCache {
    /// Returns the node that last responded at this address.
    pub(super) fn get(&self, address: SocketAddr) -> Option<Incarnation> {
        lock(&self.0).get(&address).map(|&(_, node)| node)
    }

    pub(super) fn insert(&self, address: SocketAddr, node: Incarnation) {
        let mut entries = lock(&self.0);
        if entries.len() >= ENTRIES_MAX && !entries.contains_key(&address) {
            let oldest = entries
                .iter()
                .min_by_key(|(_, (responded_at, _))| *responded_at)
                .map(|(oldest, _)| *oldest);
            oldest.and_then(|oldest| entries.remove(&oldest));
        }
        entries.insert(address, (Instant::now(), node));
    }
}

impl Mesh {
    /// Returns the link to the node that advertises this address, or else to the node that last responded there.
    pub(super) fn link_at(&self, address: SocketAddr) -> Option<Arc<Link>> {
        let routes = self.registry.routes();
        let cached = || routes.link(self.address_cache.get(address)?);
        routes.addresses.get(&address).or_else(cached).cloned()
    }

    /// Returns the node that a dial reached, and caches it unless it is this node itself.
    pub(super) fn record_dial(
        &self,
        address: SocketAddr,
        outcome: &Result<Arc<Link>, HandshakeFailure>,
    ) -> Option<Incarnation> {
        let reached = self.reached_node(outcome);
        if let Some(node) = reached.filter(|&node| node != self.incarnation()) {
            self.address_cache.insert(address, node);
        }
        reached
    }

    /// Returns the node that a dial reached: one that is newly linked, one that was already linked, or this node
    /// itself.
    fn reached_node(&self, outcome: &Result<Arc<Link>, HandshakeFailure>) -> Option<Incarnation> {
        let failure = match outcome {
            Ok(link) => return Some(link.id.incarnation),
            Err(failure) => failure,
        };
        let peer = failure.peer.as_ref().map(|hello| hello.node.incarnation);
        match &failure.error {
            HandshakeError::RefusedByUs(Refusal::SelfDial(_))
            | HandshakeError::RefusedByPeer(Refusal::SelfDial(_)) => Some(self.incarnation()),
            HandshakeError::RefusedByUs(Refusal::AlreadyLinked)
            | HandshakeError::RefusedByPeer(Refusal::AlreadyLinked) => peer,
            _ => peer.filter(|&peer| self.registry.routes().link(peer).is_some()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_oldest_entries_are_evicted_first() {
        let cache = AddressCache::default();
        let address = |i: usize| SocketAddr::from(([10, 0, (i / 256) as u8, i as u8], 1));
        for i in 0..ENTRIES_MAX {
            cache.insert(address(i), Incarnation(i as u128));
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        cache.insert(address(0), Incarnation(7));
        cache.insert(address(ENTRIES_MAX), Incarnation(8));
        assert_eq!(lock(&cache.0).len(), ENTRIES_MAX);
        let found = [0, 1, 2, ENTRIES_MAX].map(|i| cache.get(address(i)));
        assert_eq!(found, [Some(7), None, Some(2), Some(8)].map(|node| node.map(Incarnation)));
    }
}
