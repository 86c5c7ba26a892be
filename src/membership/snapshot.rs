//! The snapshot: what membership sees at one moment, for the node, the links, the API and the cores.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use super::facts::{Census, MemberFacts, MemberState};
use crate::memory::Headroom;
use crate::ownership::quorum::Names;
use crate::ownership::view::{Member, NameHash, View};
use crate::protocol::contact::Target;
use crate::protocol::ids::{Incarnation, NodeId, NodeName};
use crate::protocol::link::PROTOCOL_OF_REPLICA_SETS;

/// A live node of this cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LiveMember {
    /// Its name and incarnation.
    pub id: NodeId,
    /// The address at which peers reach it.
    pub address: SocketAddr,
    /// The facts that it gossips of itself.
    pub facts: MemberFacts,
}

impl LiveMember {
    /// The member in the form that views hold.
    pub fn member(&self) -> Member {
        Member { id: self.id.clone(), weight: self.facts.weight }
    }

    /// Whether its version keeps values without a history and a replica set.
    pub fn is_older(&self) -> bool {
        self.facts.protocol < u32::from(PROTOCOL_OF_REPLICA_SETS)
    }

    /// Whether it doesn't join any more.
    pub fn is_settled(&self) -> bool {
        self.facts.state > MemberState::Joining
    }
}

/// The census of these members.
pub(super) fn census(members: &[Arc<LiveMember>]) -> Census {
    let settled = members.iter().filter(|member| member.is_settled());
    Census::of(settled.map(|member| NameHash::of(&member.id.name)))
}

/// The members that a node knows, to be compared with those that another one knows.
pub(super) struct Acquaintance {
    names: BTreeSet<NameHash>,
    census: Census,
}

impl Acquaintance {
    pub(super) fn with(members: &[Arc<LiveMember>]) -> Self {
        let names = members.iter().map(|member| NameHash::of(&member.id.name)).collect();
        Self { names, census: census(members) }
    }

    /// Whether this member counts a further one, or is linked with it.
    pub(super) fn is_exceeded_by(&self, member: &LiveMember) -> bool {
        member.facts.census.is_some_and(|theirs| theirs.exceeds(self.census))
            || member.facts.links.iter().any(|link| !self.names.contains(link))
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
    pub majority: bool,
    /// With `partition = "majority"`, the stable memberships that this node counts.
    pub memberships: Option<BTreeSet<Names>>,
    /// With `partition = "majority"`, the seeds that aren't in the view.
    pub missing_seeds: Vec<String>,
    /// The addresses to link with: those of the other live members, of seeds, and of members lost of late.
    pub targets: Vec<Target>,
    /// For each live member without a direct link: the linked peers that can relay to it, the best
    /// ones first.
    pub relays: BTreeMap<Incarnation, Vec<Incarnation>>,
    /// The addresses of the configured seeds, without this node's own.
    pub seeds: Vec<SocketAddr>,
    /// The names of seeds that never had an address.
    pub unanswered: Vec<String>,
    /// Whether there is a seed that isn't this node itself.
    pub seeded: bool,
    /// Whether there is a working link to a peer.
    pub linked: bool,
    /// Incarnations whose process is known to be gone. For a while, gossip isn't believed if it
    /// calls them live.
    pub dead: Vec<NodeId>,
    /// Whether this node's own ticks came late. Then its picture may be old, and it believes no death.
    pub stalled: bool,
    /// Time between two rounds of gossip: news may be a few of them old.
    pub round_ms: u64,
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
    pub fn is_partial(&self) -> bool {
        if self.me().is_none_or(|me| me.facts.state != MemberState::Joining) {
            return false;
        }
        let known = Acquaintance::with(&self.members);
        self.members.iter().any(|member| known.is_exceeded_by(member))
    }

    /// How many nodes are to hold each slot: the least number that a live member is set to. Joining members don't
    /// count unless there are no others: they own nothing yet, and may never get in. Leaving ones still own slots.
    pub fn copies(&self) -> u8 {
        let least = |joins: bool| {
            let members = self.members.iter().map(|member| &member.facts);
            let members = members.filter(|facts| (facts.state <= MemberState::Joining) == joins);
            members.map(|facts| facts.copies).min()
        };
        least(false).or_else(|| least(true)).unwrap_or(1)
    }

    /// The members that have little or no memory for more data.
    pub fn rooms(&self) -> BTreeMap<Incarnation, Headroom> {
        let rooms = self.members.iter().map(|member| (member.id.incarnation, member.facts.room));
        rooms.filter(|(_, room)| *room != Headroom::Enough).collect()
    }

    /// The names of the leaving members.
    pub fn leaving_names(&self) -> Vec<NodeName> {
        self.leaving().map(|member| member.id.name.clone()).collect()
    }

    fn in_state(&self, state: MemberState) -> impl Iterator<Item = &LiveMember> {
        let members = self.members.iter().map(AsRef::as_ref);
        members.filter(move |member: &&LiveMember| member.facts.state == state)
    }
}
