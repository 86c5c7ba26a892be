//! The snapshot: what membership sees at one moment, for the node, the links, the API and the cores.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use super::metadata::{MemberDigest, MemberMetadata, MemberState};
use crate::memory::Headroom;
use crate::ownership::quorum::Names;
use crate::ownership::view::{Member, NameHash, View};
use crate::protocol::ids::{Incarnation, NodeId, NodeName};
use crate::protocol::link::PROTOCOL_OF_REPLICA_SETS;
use crate::protocol::reachability::DialTarget;

/// A live node of this cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LiveMember {
    /// Its name and incarnation.
    pub id: NodeId,
    /// The address at which peers reach it.
    pub address: SocketAddr,
    /// The facts that it gossips of itself.
    pub metadata: MemberMetadata,
}

impl LiveMember {
    /// The member in the form that views hold.
    pub fn to_view_member(&self) -> Member {
        Member { id: self.id.clone(), weight: self.metadata.weight }
    }

    /// Whether its version keeps values without a history and a replica set.
    pub fn is_older_version(&self) -> bool {
        self.metadata.protocol < u32::from(PROTOCOL_OF_REPLICA_SETS)
    }

    /// Whether it doesn't join any more.
    pub fn has_joined(&self) -> bool {
        self.metadata.state > MemberState::Joining
    }
}

/// The census of these members.
pub(super) fn member_digest(members: &[Arc<LiveMember>]) -> MemberDigest {
    let joined = members.iter().filter(|member| member.has_joined());
    MemberDigest::of(joined.map(|member| NameHash::of(&member.id.name)))
}

/// The members that a node knows, to be compared with those that another one knows.
pub(super) struct KnownMembers {
    names: BTreeSet<NameHash>,
    member_digest: MemberDigest,
}

impl KnownMembers {
    pub(super) fn new(members: &[Arc<LiveMember>]) -> Self {
        let names = members.iter().map(|member| NameHash::of(&member.id.name)).collect();
        Self { names, member_digest: member_digest(members) }
    }

    /// Whether this member counts a further one, or is linked with it.
    pub(super) fn is_exceeded_by(&self, member: &LiveMember) -> bool {
        member.metadata.member_digest.is_some_and(|theirs| theirs.exceeds(self.member_digest))
            || member.metadata.links.iter().any(|link| !self.names.contains(link))
    }
}

/// The cluster as membership sees it at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// This node.
    pub me: NodeId,
    /// All live members, this node included, by name; one incarnation of each name.
    pub members: Vec<Arc<LiveMember>>,
    /// The members that count for the placement.
    pub view: View,
    /// Whether `partition` lets this node serve. It is false in a smaller part of a cluster that was cut apart.
    pub has_majority: bool,
    /// With `partition = "majority"`, the stable memberships that this node counts.
    pub stable_memberships: Option<BTreeSet<Names>>,
    /// With `partition = "majority"`, the seeds that aren't in the view.
    pub missing_seeds: Vec<String>,
    /// The addresses to link with: those of the other live members, of seeds, and of members lost of late.
    pub dial_targets: Vec<DialTarget>,
    /// For each live member without a direct link: the linked peers that can relay to it, the best
    /// ones first.
    pub relays: BTreeMap<Incarnation, Vec<Incarnation>>,
    /// The addresses of the configured seeds, without this node's own.
    pub seeds: Vec<SocketAddr>,
    /// The names of seeds that never had an address.
    pub unresolved_seeds: Vec<String>,
    /// Whether there is a seed that isn't this node itself.
    pub has_seeds: bool,
    /// Whether there is a working link to a peer.
    pub has_link: bool,
    /// Incarnations whose process is known to be gone. For a while, gossip isn't believed if it
    /// calls them live.
    pub dead: Vec<NodeId>,
    /// Whether this node's own ticks came late. Then its picture may be old, and it believes no death.
    pub stalled: bool,
    /// Time between two rounds of gossip: news may be a few of them old.
    pub gossip_interval_ms: u64,
    /// Whether gossip runs. If not, the snapshot shows what was seen last, and the node isn't ready.
    pub healthy: bool,
    /// A live process with this node's name that started later. The others believe in that one, and
    /// this node must exit.
    pub replaced_by: Option<Arc<LiveMember>>,
}

impl Snapshot {
    /// This node, with the facts that it gossips.
    pub fn me(&self) -> Option<&LiveMember> {
        self.member(self.me.incarnation)
    }

    /// The live member of this incarnation.
    pub fn member(&self, node: Incarnation) -> Option<&LiveMember> {
        self.members.iter().find(|member| member.id.incarnation == node).map(AsRef::as_ref)
    }

    /// Whether a member, this node included, still looks for newer data than its own.
    pub fn has_recovering(&self) -> bool {
        self.in_state(MemberState::Recovering).next().is_some()
    }

    /// Members that want to enter the view, this node included if it does.
    pub fn joining(&self) -> impl Iterator<Item = &LiveMember> {
        self.in_state(MemberState::Joining)
    }

    /// Members that announced that they leave, this node included if it does.
    pub fn leaving(&self) -> impl Iterator<Item = &LiveMember> {
        self.in_state(MemberState::Leaving)
    }

    /// Whether this node joins and doesn't know all members yet: one that it knows counts or is linked with one that it
    /// doesn't know. Gossip tells a joining node of one member at a time.
    pub fn is_incomplete(&self) -> bool {
        if self.me().is_none_or(|me| me.metadata.state != MemberState::Joining) {
            return false;
        }
        let known = KnownMembers::new(&self.members);
        self.members.iter().any(|member| known.is_exceeded_by(member))
    }

    /// How many nodes are to hold each slot: the least number that a live member is set to. Joining members don't
    /// count unless there are no others: they own nothing yet, and may never get in. Leaving ones still own slots.
    pub fn replication_factor(&self) -> u8 {
        let smallest = |is_joining: bool| {
            let members = self.members.iter().map(|member| &member.metadata);
            let members =
                members.filter(|metadata| (metadata.state <= MemberState::Joining) == is_joining);
            members.map(|metadata| metadata.copies).min()
        };
        smallest(false).or_else(|| smallest(true)).unwrap_or(1)
    }

    /// The members that have little or no memory for more data.
    pub fn headrooms(&self) -> BTreeMap<Incarnation, Headroom> {
        let headrooms =
            self.members.iter().map(|member| (member.id.incarnation, member.metadata.headroom));
        headrooms.filter(|(_, headroom)| *headroom != Headroom::Enough).collect()
    }

    /// The names of the leaving members.
    pub fn leaving_names(&self) -> Vec<NodeName> {
        self.leaving().map(|member| member.id.name.clone()).collect()
    }

    fn in_state(&self, state: MemberState) -> impl Iterator<Item = &LiveMember> {
        let members = self.members.iter().map(AsRef::as_ref);
        members.filter(move |member: &&LiveMember| member.metadata.state == state)
    }
}
