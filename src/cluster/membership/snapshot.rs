//! The membership snapshot: the cluster at one moment, as read by the node, the links, the API and the state machines.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use super::absent::{Absence, AbsentMember};
use super::metadata::{MemberDigest, MemberMetadata, MemberState};
use super::standby::Impairment;
use super::versions::LowestVersion;
use orbweb_members::quorum::Verdict;
use orbweb_members::view::{Member, NameHash, View};
use orbweb_members::zones::Zones;
use orbweb_protocol::disk::Members;
use orbweb_protocol::identity::{Admission, Identity};
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName};
use orbweb_protocol::membership::{MemberAddress, Membership};
use orbweb_protocol::reachability::DialTarget;
use orbweb_runtime::memory::Headroom;

/// Maximum number of nodes that count as live. Gossip carries far fewer; the bound keeps a faulty
/// member from filling the memory of the others.
pub const MEMBERS_MAX: usize = 2_048;

/// A live node of this cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LiveMember {
    /// Its name and incarnation.
    pub id: NodeId,
    /// The address at which peers reach it.
    pub address: SocketAddr,
    /// The metadata that it gossips about itself.
    pub metadata: MemberMetadata,
}

impl LiveMember {
    /// Converts the member to an entry of a view.
    pub fn to_view_member(&self) -> Member {
        Member { id: self.id.clone(), weight: self.metadata.weight }
    }

    /// Whether it has finished joining.
    pub fn has_joined(&self) -> bool {
        self.metadata.state > MemberState::Joining
    }
}

/// Computes the digest of the members that have finished joining.
pub(super) fn member_digest(members: &[Arc<LiveMember>]) -> MemberDigest {
    let joined = members.iter().filter(|member| member.has_joined());
    MemberDigest::of(joined.map(|member| NameHash::of(&member.id.name)))
}

/// The members that a node knows, for comparison with those that a peer knows.
pub(super) struct KnownMembers {
    names: BTreeSet<NameHash>,
    member_digest: MemberDigest,
}

impl KnownMembers {
    pub(super) fn new(members: &[Arc<LiveMember>]) -> Self {
        let names = members.iter().map(|member| NameHash::of(&member.id.name)).collect();
        Self { names, member_digest: member_digest(members) }
    }

    /// Whether `member` has in its digest, or is linked with, a member that isn't in this set.
    pub(super) fn lacks_member_known_to(&self, member: &LiveMember) -> bool {
        member.metadata.member_digest.is_some_and(|theirs| theirs.exceeds(self.member_digest))
            || member.metadata.links.iter().any(|link| !self.names.contains(link))
    }
}

/// The cluster as membership sees it at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// The node that made this snapshot.
    pub me: NodeId,
    /// The identities of its cluster and its disk.
    pub identity: Identity,
    /// All live members, including this node, sorted by name. There is one incarnation per name.
    pub members: Vec<Arc<LiveMember>>,
    /// The members to which the ring assigns slots.
    pub view: View,
    /// The members whose delay of flap damping hasn't passed.
    pub damped: Vec<Incarnation>,
    /// The lowest protocol version of any live or recently seen member.
    pub lowest_version: LowestVersion,
    /// The members that count, and whether this node may serve.
    pub quorum: Verdict,
    /// The membership that this node must write to its disk, and then report with [`crate::Command::Saved`].
    pub membership_to_save: Membership,
    /// The members that have failed or left, by name.
    pub absent: BTreeMap<NodeName, AbsentMember>,
    /// The addresses that members have left, oldest first.
    pub vacated: Vec<MemberAddress>,
    /// Without `bootstrap_expect`, the seeds that aren't in the view.
    pub missing_seeds: Vec<String>,
    /// The addresses to link with: those of the other live members, the seeds, and recently lost members.
    pub dial_targets: Vec<DialTarget>,
    /// For each live member without a link to this node: the linked peers that can relay to it, best first.
    pub relays: BTreeMap<Incarnation, Vec<Incarnation>>,
    /// The addresses of the configured seeds, without this node's own.
    pub seeds: Vec<SocketAddr>,
    /// The seed names that have never resolved.
    pub unresolved_seeds: Vec<String>,
    /// Whether there is a seed that isn't this node itself, or this node expects peers for another reason.
    pub has_seeds: bool,
    /// Whether there is a working link to a peer.
    pub has_link: bool,
    /// Incarnations that are confirmed dead. For a while, gossip that reports them as live is ignored.
    pub dead: Vec<NodeId>,
    /// Whether this node's own ticks were late. It then waits longer before it declares a node dead.
    pub stalled: bool,
    /// Whether this node still waits for gossip after a stall, or gossip is down. It doesn't serve meanwhile.
    pub is_stale: bool,
    /// The interval between gossip rounds. Information may be a few rounds old.
    pub gossip_interval_ms: u64,
    /// Whether gossip is running. If not, the snapshot shows the last known state, and the node isn't ready.
    pub healthy: bool,
    /// A live process that has this node's name and started later. The peers accept that process, so this node must
    /// exit.
    pub replaced_by: Option<Arc<LiveMember>>,
}

impl Snapshot {
    /// This node, with the metadata that it gossips.
    pub fn me(&self) -> Option<&LiveMember> {
        self.member(self.me.incarnation)
    }

    /// Why a member should own no slots, if it is impaired.
    pub fn impairment(&self, member: &LiveMember) -> Option<Impairment> {
        Impairment::of(member, &self.damped)
    }

    /// Whether a change of the membership is yet to be committed, or to make this node a member. Until then, the cluster
    /// may not survive a failure.
    pub fn is_membership_changing(&self) -> bool {
        let Verdict { has_quorum, members, .. } = &self.quorum;
        let is_pending = members.sets.len() > 1 || !self.quorum.counts(&self.me.name);
        *has_quorum && is_pending
    }

    /// The members as this node's disk should have them. `reported`: the addresses that have belonged to members, as
    /// the links know them. A member may have left one before this node joined.
    pub fn members_to_save(&self, reported: &[MemberAddress]) -> Members {
        let live = || self.members.iter().map(|member| (&member.id.name, member.address));
        let awaited = self.absent.iter().filter(|(name, absent)| self.is_awaited(name, absent));
        let last_known: BTreeSet<_> =
            live().map(|(name, _)| name).chain(awaited.map(|(name, _)| name)).collect();

        let expected = self
            .absent
            .iter()
            .filter(|(name, absent)| absent.is_dialed || self.quorum.counts(name));
        let known: BTreeMap<_, _> =
            expected.map(|(name, absent)| (name, absent.address)).chain(live()).collect();
        let current =
            known.iter().map(|(&name, &address)| MemberAddress { name: name.clone(), address });

        // These must ask for no merge after a restart. They come first, because the last address of a name is dialed.
        let is_news = |member: &&MemberAddress| {
            self.vacated.iter().all(|vacated| vacated.address != member.address)
        };
        let vacated = reported.iter().filter(is_news).chain(&self.vacated);
        let vacated_seeds = vacated.filter(|MemberAddress { address, .. }| {
            let is_listed = known.values().any(|listed| listed == address);
            !is_listed && self.seeds.contains(address)
        });
        let mut addresses: Vec<_> = vacated_seeds.cloned().chain(current).collect();
        // This node's own addresses count, too: it may restart elsewhere. But any address makes it expect peers.
        if addresses.iter().all(|member| member.name == self.me.name) {
            addresses.clear();
        }

        Members {
            last_known: last_known.into_iter().cloned().collect(),
            stable: known
                .keys()
                .copied()
                .filter(|name| self.quorum.counts(name))
                .cloned()
                .collect(),
            membership: self.membership_to_save.clone(),
            identity: self.identity,
            layout: self.me().and_then(|me| me.metadata.layout.clone()),
            addresses,
        }
    }

    /// Whether an absent member may have stopped together with this node. The next start then waits for it, and counts it.
    /// Members that were replaced, or have left while this node stays, could outnumber the running ones.
    fn is_awaited(&self, name: &NodeName, absent: &AbsentMember) -> bool {
        let is_leaving = self.me().is_some_and(|me| me.metadata.state == MemberState::Leaving);
        let has_left_with_me = is_leaving && absent.kind == Absence::Gone;

        absent.is_recent && (self.quorum.counts(name) || has_left_with_me)
    }

    /// The nodes with which this one links when it dials.
    pub fn admission(&self) -> Admission {
        let live = self.members.iter().map(|member| member.id.incarnation);
        let lost = self
            .absent
            .iter()
            .map(|(name, absent)| MemberAddress { name: name.clone(), address: absent.address });
        let at_seeds = self.members.iter().filter(|member| self.seeds.contains(&member.address));
        let at_seeds = at_seeds
            .map(|member| MemberAddress { name: member.id.name.clone(), address: member.address });
        Admission {
            cluster: self.identity.cluster,
            is_name_accepted: self
                .member(self.me.incarnation)
                .is_some_and(|me| me.has_joined() && me.metadata.quorum.former_name.is_none()),
            seeds: self.seeds.clone(),
            members: live
                .chain(self.absent.values().filter_map(|absent| absent.incarnation))
                .collect(),
            lost: lost.collect(),
            addresses: self.vacated.iter().cloned().chain(at_seeds).collect(),
        }
    }

    /// The members that were `up`, and disappeared without a drain.
    pub fn missing(&self) -> Vec<NodeName> {
        let missing = self.absent.iter().filter(|(_, absent)| absent.kind == Absence::Missing);
        missing.map(|(name, _)| name.clone()).collect()
    }

    /// The live member of this incarnation.
    pub fn member(&self, node: Incarnation) -> Option<&LiveMember> {
        self.members.iter().find(|member| member.id.incarnation == node).map(AsRef::as_ref)
    }

    /// Whether any member, including this node, is still looking for data newer than its own.
    pub fn has_recovering(&self) -> bool {
        self.in_state(MemberState::Recovering).next().is_some()
    }

    /// Returns why this node can't join, if it hasn't joined yet and a live member is too old for it.
    pub fn join_refusal(&self) -> Option<String> {
        let is_live = self.members.iter().any(|it| it.id.name == self.lowest_version.member);
        self.lowest_version
            .problem()
            .filter(|_| is_live && self.me().is_some_and(|me| !me.has_joined()))
    }

    /// The members that are joining, which may include this node.
    pub fn joining(&self) -> impl Iterator<Item = &LiveMember> {
        self.in_state(MemberState::Joining)
    }

    /// The members that have announced that they are leaving, which may include this node.
    pub fn leaving(&self) -> impl Iterator<Item = &LiveMember> {
        self.in_state(MemberState::Leaving)
    }

    /// Whether this node is joining and doesn't know all members yet: a known member has in its digest, or is linked
    /// with, an unknown one. A joining node discovers the members one at a time.
    pub fn is_incomplete(&self) -> bool {
        if self.me().is_none_or(|me| me.metadata.state != MemberState::Joining) {
            return false;
        }
        let known = KnownMembers::new(&self.members);
        self.members.iter().any(|member| known.lacks_member_known_to(member))
    }

    /// The smallest `copies` of the members that own slots.
    pub fn replication_factor(&self) -> u8 {
        replication_factor(&self.members)
    }

    /// The members that have little or no memory for more data.
    pub fn headrooms(&self) -> BTreeMap<Incarnation, Headroom> {
        let headrooms =
            self.members.iter().map(|member| (member.id.incarnation, member.metadata.headroom));
        headrooms.filter(|(_, headroom)| *headroom != Headroom::Enough).collect()
    }

    /// The zones of the live members.
    pub fn zones(&self) -> Zones {
        let zone = |it: &Arc<LiveMember>| Some((it.id.incarnation, it.metadata.zone.clone()?));
        self.members.iter().filter_map(zone).collect()
    }

    fn in_state(&self, state: MemberState) -> impl Iterator<Item = &LiveMember> {
        let members = self.members.iter().map(AsRef::as_ref);
        members.filter(move |member: &&LiveMember| member.metadata.state == state)
    }
}

/// The effective replication factor: the smallest value configured on a live member. Joining members count only if
/// there are no others, because they own nothing yet and may never finish joining. Leaving members still own slots,
/// so they count.
pub(super) fn replication_factor(members: &[Arc<LiveMember>]) -> u8 {
    let smallest = |is_joining: bool| {
        let members = members.iter().map(|member| &member.metadata);
        let members =
            members.filter(|metadata| (metadata.state <= MemberState::Joining) == is_joining);
        members.map(|metadata| metadata.copies).min()
    };
    smallest(false).or_else(|| smallest(true)).unwrap_or(1)
}
