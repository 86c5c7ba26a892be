//! Which cluster each address has belonged to. `join` usually names the cluster's own members, so an address in it asks
//! for a merge only if it has never been one of theirs. Nodes pass this on in their hellos, so that a node without a
//! disk knows it again after a restart.
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use super::{Admission, Answer, ClusterId};
use crate::ids::NodeName;
use crate::link::Hello;
use crate::membership::MemberAddress;
use crate::mutant::{Rule, is_disabled};

/// Maximum number of addresses in a hello, and of those that are remembered beside the seeds.
const ADDRESSES_MAX: usize = 128;
/// How many identities of its cluster a node remembers. Each merge adds one.
const IDENTITIES_MAX: usize = 16;
/// How long a hello binds a node that has no cluster: as long as a handshake may take. If no link has resulted, the
/// sender may be gone, and the node must be free to join another cluster.
const BINDING_MS: u64 = 5_000;
/// How long an address counts as reused after another cluster has reported it. That cluster dials it every few seconds.
const REUSE_TTL_MS: u64 = 60_000;

/// The addresses that a node has seen itself, or has read in hellos. Times are the node's uptime.
#[derive(Debug, Default)]
pub struct AddressHistory {
    /// The last member that a cluster had at an address.
    members: BTreeMap<SocketAddr, BTreeMap<ClusterId, Sighting>>,
    /// The identities that this node has had. A member that was down during a merge returns with an earlier one.
    identities: VecDeque<ClusterId>,
    /// The cluster that this node has admitted while it had none, and when. The link may not be up yet.
    joining: Option<(ClusterId, u64)>,
}

#[derive(Debug)]
struct Sighting {
    name: NodeName,
    at_ms: u64,
}

impl AddressHistory {
    /// Records what this node knows of its own cluster.
    pub fn record_own(&mut self, admission: &Admission, now_ms: u64) {
        let Some(cluster) = admission.cluster else { return };
        if !self.identities.contains(&cluster) {
            self.identities.push_front(cluster);
            self.identities.truncate(IDENTITIES_MAX);
        }

        self.record(cluster, &admission.addresses, &admission.seeds, now_ms);
    }

    /// Records what a peer with the cluster's secret knows of its cluster.
    pub fn record_hello(&mut self, hello: &Hello, seeds: &[SocketAddr], now_ms: u64) {
        let Some(cluster) = hello.provenance.and_then(|it| it.identity.cluster) else { return };
        let sender = MemberAddress { name: hello.node.name.clone(), address: hello.advertise };
        let reported = hello.addresses.iter().take(ADDRESSES_MAX);
        self.record(cluster, reported.chain([&sender]), seeds, now_ms);
    }

    fn record<'a>(
        &mut self,
        cluster: ClusterId,
        members: impl IntoIterator<Item = &'a MemberAddress>,
        seeds: &[SocketAddr],
        at_ms: u64,
    ) {
        for MemberAddress { name, address } in members {
            let clusters = self.members.entry(*address).or_default();
            clusters.insert(cluster, Sighting { name: name.clone(), at_ms });
            if clusters.len() > IDENTITIES_MAX {
                clusters.retain(|id, _| *id == cluster || self.identities.contains(id));
            }
        }

        // Other addresses are kept while there is room, because a name in `join` may not have resolved yet.
        if self.members.len() > seeds.len() + ADDRESSES_MAX {
            self.members.retain(|address, _| seeds.contains(address));
        }
    }

    /// The addresses for the hello of a node of this cluster, beginning with its seeds.
    pub fn to_report(&self, cluster: ClusterId, admission: &Admission) -> Vec<MemberAddress> {
        let at_seeds = admission.seeds.iter().filter_map(|&address| {
            Some(MemberAddress { name: self.own_member(cluster, address)?.clone(), address })
        });
        let others = admission.addresses.iter().rev();
        let others = others.filter(|member| !admission.seeds.contains(&member.address));
        at_seeds.chain(others.cloned()).take(ADDRESSES_MAX).collect()
    }

    /// Whether any cluster is known to have had a member at this address.
    pub fn knows(&self, address: SocketAddr) -> bool {
        self.members.contains_key(&address)
    }

    /// Whether another cluster than this node's has recently reported the address as that of a member.
    pub fn is_reused(&self, ours: ClusterId, address: SocketAddr, now_ms: u64) -> bool {
        let mut clusters = self.members.get(&address).into_iter().flatten();
        clusters.any(|(cluster, sighting)| {
            *cluster != ours && !self.has_had(*cluster) && now_ms < sighting.at_ms + REUSE_TTL_MS
        })
    }

    pub(super) fn has_belonged_to(&self, cluster: ClusterId, address: SocketAddr) -> bool {
        self.members.get(&address).is_some_and(|clusters| clusters.contains_key(&cluster))
    }

    pub(super) fn has_had(&self, cluster: ClusterId) -> bool {
        self.identities.contains(&cluster)
    }

    /// The cluster with which a node that has none is about to link.
    pub(super) fn joining(&self, now_ms: u64) -> Option<ClusterId> {
        let (cluster, since_ms) = self.joining?;
        (now_ms < since_ms + BINDING_MS).then_some(cluster)
    }

    pub(super) fn record_joining(&mut self, cluster: ClusterId, now_ms: u64) {
        if self.joining(now_ms).is_none() {
            self.joining = Some((cluster, now_ms));
        }
    }

    /// The last member that this node's cluster had at an address, also under an earlier identity.
    pub(super) fn own_member(&self, ours: ClusterId, address: SocketAddr) -> Option<&NodeName> {
        let clusters = self.members.get(&address)?;
        let sighting = [&ours].into_iter().chain(&self.identities).find_map(|id| clusters.get(id));
        sighting.map(|sighting| &sighting.name)
    }

    /// Whether another cluster than the one that answers has just reported the address as its own.
    pub(super) fn is_disputed(&self, answer: &Answer<'_>) -> bool {
        let mut clusters = self.members.get(&answer.address).into_iter().flatten();
        clusters.any(|(cluster, sighting)| {
            Some(*cluster) != answer.theirs.identity.cluster
                && answer.now_ms < sighting.at_ms + BINDING_MS
        }) && !is_disabled(Rule::JoinUndisputedSeeds)
    }

    /// Whether the two clusters have had different members at one of the seeds. This node may then have been meant for
    /// `theirs`, and have found `ours` by accident.
    pub(super) fn share_seed(
        &self,
        ours: ClusterId,
        theirs: ClusterId,
        seeds: &[SocketAddr],
    ) -> bool {
        let is_shared = |seed: &SocketAddr| {
            let their_member = self.members.get(seed).and_then(|clusters| clusters.get(&theirs));
            let members = self.own_member(ours, *seed).zip(their_member);
            members.is_some_and(|(our_name, theirs)| *our_name != theirs.name)
        };
        seeds.iter().any(is_shared) && !is_disabled(Rule::SharedSeedMergesNothing)
    }
}
