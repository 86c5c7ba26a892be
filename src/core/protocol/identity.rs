//! The random identities of clusters and disks, and the rules by which a link's handshake compares them. Names,
//! addresses and the secret don't identify anything: operators copy and reuse them.
use std::cmp::Reverse;
use std::fmt;
use std::net::SocketAddr;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, NodeId, NodeName};
use crate::link::Hello;
use crate::membership::MemberAddress;
use crate::mutant::{Rule, is_disabled};

/// The identity of a cluster. A node that serves without one creates it. Nodes that are in one cluster adopt the
/// smallest, which is the oldest. So a seed that restarts empty doesn't change it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ClusterId(u128);

impl ClusterId {
    /// The identity of a cluster that is founded at this Unix time.
    pub fn new(unix_us: u64, random: u64) -> Self {
        Self(u128::from(unix_us) << 64 | u128::from(random))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        u128::from_str_radix(text, 16).map(Self)
    }
}

/// The identity of a data directory. Its copies have the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskId(pub u64);

/// The identities that a node stores on its disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Identity {
    /// `None` until the node has founded or joined a cluster, and on disks up to release 0.5.
    pub cluster: Option<ClusterId>,
    /// `None` without `data_dir`.
    pub disk: Option<DiskId>,
}

/// The identity fields of a hello.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Provenance {
    /// Its cluster and its disk.
    pub identity: Identity,
    /// Whether its disk was last written under another name, which its cluster has yet to replace.
    pub is_renamed: bool,
    /// Whether it has started empty, and its seeds haven't led it to a cluster.
    pub is_unattached: bool,
}

/// The nodes that this node links with when it dials. Only the dialler decides, because only it knows where it has the
/// address from.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Admission {
    /// The identity of this node's cluster.
    pub cluster: Option<ClusterId>,
    /// Whether the cluster counts this node under its current name.
    pub is_name_accepted: bool,
    /// The addresses in `join`. Whichever cluster answers there, the operator wants to merge with it.
    pub seeds: Vec<SocketAddr>,
    /// The processes that gossip has reported as members. They may not have adopted the identity yet.
    pub members: Vec<Incarnation>,
    /// Where members were last seen. Another cluster may use these addresses by now.
    pub lost: Vec<MemberAddress>,
}

impl Admission {
    /// Whether a node with the provenance `own` links with the node that answers at `address`.
    pub fn admits(
        &self,
        own: Provenance,
        address: SocketAddr,
        peer: &NodeId,
        theirs: Provenance,
    ) -> bool {
        if self.seeds.contains(&address)
            || self.members.contains(&peer.incarnation)
            || is_disabled(Rule::ClusterIdentity)
        {
            return true;
        }

        match (own.identity.cluster, theirs.identity.cluster) {
            // A member that has restarted empty is known by its name.
            (Some(ours), other) => {
                other == Some(ours) || theirs.is_unattached && self.has_lost(&peer.name, address)
            }
            // The disk is from release 0.5.
            (None, Some(_)) => self.has_lost(&peer.name, address),
            (None, None) => true,
        }
    }

    fn has_lost(&self, name: &NodeName, address: SocketAddr) -> bool {
        self.lost.iter().any(|member| member.name == *name && member.address == address)
    }
}

/// A running node that has a disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskUser<'a> {
    /// Its current name and incarnation.
    pub node: &'a NodeId,
    /// As in its hello.
    pub provenance: Provenance,
    /// Its uptime.
    pub age_ms: u64,
}

impl<'a> DiskUser<'a> {
    /// The sender of a hello.
    pub fn of(hello: &'a Hello) -> Self {
        Self {
            node: &hello.node,
            provenance: hello.provenance.unwrap_or_default(),
            age_ms: hello.age_ms,
        }
    }

    /// Whether both have the same disk under two names, and this one must give way: it has the new name, or else it has
    /// started later.
    pub fn is_copy_of(&self, other: &Self) -> bool {
        let rank =
            |user: &Self| (user.provenance.is_renamed, Reverse(user.age_ms), user.node.incarnation);
        let disk = self.provenance.identity.disk;
        disk.is_some()
            && disk == other.provenance.identity.disk
            && self.node.name != other.node.name
            && rank(self) > rank(other)
            && !is_disabled(Rule::DiskIdentity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, incarnation: u128) -> NodeId {
        NodeId { name: name.parse().unwrap(), incarnation: Incarnation(incarnation) }
    }

    fn of_cluster(founded: Option<u64>) -> Provenance {
        let identity =
            Identity { cluster: founded.map(|at| ClusterId::new(at, 0)), disk: Some(DiskId(1)) };
        Provenance { identity, ..Provenance::default() }
    }

    #[test]
    fn a_remembered_address_leads_only_to_the_same_cluster_and_a_seed_to_any() {
        let [seed, address] = [1, 2].map(|host| SocketAddr::from(([10, 0, 0, host], 7400)));
        let lost = vec![MemberAddress { name: node("b", 0).name, address }];
        let admission = Admission {
            seeds: vec![seed],
            members: vec![Incarnation(7)],
            lost,
            ..Admission::default()
        };
        let [ours, other, none] = [Some(1), Some(2), None].map(of_cluster);
        let admits = |peer, theirs| admission.admits(ours, address, &peer, theirs);

        assert!(admits(node("x", 1), ours) && admits(node("x", 7), other));
        assert!(!admits(node("b", 1), other) && !admits(node("b", 1), none));
        assert!(admission.admits(ours, seed, &node("x", 1), other));

        let restarted = Provenance { is_unattached: true, ..other };
        assert!(admits(node("b", 1), restarted) && !admits(node("x", 1), restarted));

        assert!(
            admission.admits(none, address, &node("b", 1), ours),
            "an upgraded node finds its peers"
        );
    }

    #[test]
    fn of_two_nodes_with_one_disk_the_renamed_or_younger_one_is_the_copy() {
        let provenance = of_cluster(Some(1));
        let original = DiskUser { node: &node("a", 1), provenance, age_ms: 5_000 };
        let younger = DiskUser { node: &node("x", 2), provenance, age_ms: 10 };
        let renamed = DiskUser {
            provenance: Provenance { is_renamed: true, ..provenance },
            age_ms: 9_000,
            ..younger
        };
        for copy in [younger, renamed] {
            assert!(copy.is_copy_of(&original) && !original.is_copy_of(&copy));
        }
        assert!(
            !DiskUser { node: &node("a", 2), ..younger }.is_copy_of(&original),
            "that is a restart"
        );
    }
}
