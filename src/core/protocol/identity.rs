//! The random identities of clusters and disks, and the rules by which a link's handshake compares them. Names,
//! addresses and the secret don't identify anything: operators copy and reuse them.
mod history;
#[cfg(test)]
mod tests;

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
pub use history::AddressHistory;

/// How long a new node waits for its other seeds before it joins a cluster at a reused address. They may be gone.
const REUSED_SEED_WAIT_MS: u64 = 60_000;

/// The identity of a cluster. A node that serves without one creates it. Nodes that are in one cluster adopt the
/// smallest, which is the oldest. So a seed that restarts empty doesn't change it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ClusterId(u128);

impl ClusterId {
    /// The identity of a cluster that is founded at this Unix time. `founder` is the lower half of an incarnation.
    pub fn new(unix_us: u64, founder: u64) -> Self {
        Self(u128::from(unix_us) << 64 | u128::from(founder))
    }

    /// Whether this process has created the identity. It has then started empty, and has found no cluster.
    fn is_founded_by(self, process: Incarnation) -> bool {
        self.0 as u64 == process.0 as u64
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
    /// Whether another cluster is looking for a member at its address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_reused_address: bool,
}

/// The nodes that this node links with when it dials. Only the dialler decides, because only it knows where it has the
/// address from.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Admission {
    /// The identity of this node's cluster.
    pub cluster: Option<ClusterId>,
    /// Whether the cluster counts this node under its current name.
    pub is_name_accepted: bool,
    /// The addresses in `join`. The operator wants to merge with the cluster that answers there, unless the address has
    /// belonged to a member.
    pub seeds: Vec<SocketAddr>,
    /// The processes that gossip has reported as members. They may not have adopted the identity yet.
    pub members: Vec<Incarnation>,
    /// Where members were last seen. Another cluster may use these addresses by now.
    pub lost: Vec<MemberAddress>,
    /// The addresses that members have left, oldest first, and then the seeds at which members are live.
    pub addresses: Vec<MemberAddress>,
}

/// The node that answers at an address which this node has dialled.
#[derive(Clone, Copy, Debug)]
pub struct Answer<'a> {
    /// This node's process.
    pub me: Incarnation,
    /// This node's identities.
    pub own: Provenance,
    /// The dialled address, which the peer needn't advertise.
    pub address: SocketAddr,
    /// The peer's name and process.
    pub peer: &'a NodeId,
    /// The peer's identities.
    pub theirs: Provenance,
    /// Whether the peer's cluster has had a member with this node's name and address.
    pub remembers_me: bool,
    /// This node's uptime.
    pub now_ms: u64,
}

impl Admission {
    /// Decides whether to link with the peer. The first cluster that a new node admits counts as its own for the
    /// handshakes that run meanwhile.
    pub fn admit(&self, answer: &Answer<'_>, history: &mut AddressHistory) -> bool {
        let is_admitted = self.admits(answer, history) || is_disabled(Rule::ClusterIdentity);
        if is_admitted
            && answer.own.identity.cluster.is_none()
            && let Some(cluster) = answer.theirs.identity.cluster
        {
            history.record_joining(cluster, answer.now_ms);
        }
        is_admitted
    }

    fn admits(&self, answer: &Answer<'_>, history: &AddressHistory) -> bool {
        let Answer { own, address, peer, theirs, now_ms, .. } = *answer;
        let ours = own.identity.cluster.or_else(|| history.joining(now_ms));
        let is_ours = |cluster| Some(cluster) == ours || history.has_had(cluster);
        if theirs.identity.cluster.is_some_and(is_ours) || self.members.contains(&peer.incarnation)
        {
            return true;
        }

        // Nodes that start together create an identity each, and a disk may fail before it has the common one. Without
        // this rule, its node would stay apart for good once all nodes have restarted.
        let member = ours.and_then(|ours| history.own_member(ours, address));
        if member == Some(&peer.name)
            && answer.remembers_me
            && !is_disabled(Rule::MutualMembersLink)
        {
            return true;
        }

        let is_seed = self.seeds.contains(&address);
        match (ours, theirs.identity.cluster) {
            (_, Some(other)) if is_seed && self.may_be_misled(other, answer, history) => false,
            (Some(ours), _) if is_seed => self.admits_at_seed(ours, answer, history),
            // A member that has restarted empty is known by its name.
            (Some(_), _) => theirs.is_unattached && self.has_lost(&peer.name, address),
            (None, _) if is_seed => !history.is_disputed(answer),
            // The disk is from release 0.5.
            (None, Some(_)) => self.has_lost(&peer.name, address),
            (None, None) => true,
        }
    }

    /// Whether this node has started empty, and its `join` may mean the cluster that had the address before. That
    /// cluster would be at the other seeds, which may only be slow.
    fn may_be_misled(
        &self,
        other: ClusterId,
        answer: &Answer<'_>,
        history: &AddressHistory,
    ) -> bool {
        let Answer { me, own, address, theirs, now_ms, .. } = *answer;
        let is_new = own.identity.cluster.is_none_or(|ours| {
            ours.is_founded_by(me) && history.own_member(ours, address).is_none()
        });
        let has_other_seed = self.seeds.iter().any(|seed| !history.has_belonged_to(other, *seed));

        theirs.has_reused_address
            && is_new
            && has_other_seed
            && now_ms < REUSED_SEED_WAIT_MS
            && !is_disabled(Rule::WaitAtReusedSeed)
    }

    /// Whether to link with a seed that isn't in this cluster.
    fn admits_at_seed(
        &self,
        ours: ClusterId,
        answer: &Answer<'_>,
        history: &AddressHistory,
    ) -> bool {
        let Answer { me, address, peer, theirs, .. } = *answer;
        let other = theirs.identity.cluster;
        let member = history.own_member(ours, address);
        if member.is_none() || is_disabled(Rule::MemberAddressMergesNothing) {
            return ours.is_founded_by(me)
                || other.is_none_or(|other| !history.share_seed(ours, other, &self.seeds));
        }

        // Seeds that restart empty together may find each other first. They would stay a cluster of their own.
        let has_started_empty = theirs.is_unattached
            || other.is_some_and(|other| other.is_founded_by(peer.incarnation));
        let is_known =
            member == Some(&peer.name) || self.lost.iter().any(|lost| lost.name == peer.name);
        has_started_empty && is_known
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
