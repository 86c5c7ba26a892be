//! The view: the sorted set of members that a node currently relies on.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use orbweb_primitives::ids::{Incarnation, NodeId};
pub use orbweb_primitives::membership::NameHash;

#[cfg(test)]
mod tests;

/// A node in a view.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Member {
    /// Name and incarnation; at most one incarnation of a name is in a view.
    pub id: NodeId,
    /// Its share of the hash ring, up to 64, in units of 256 virtual nodes. 0 makes it a *witness*: it votes, and
    /// stores no data.
    pub weight: u16,
}

/// A sorted set of members. Equal sets have equal hashes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct View {
    members: Vec<Member>,
    /// The incarnations of the members, sorted.
    incarnations: Vec<Incarnation>,
    /// The members that are on standby, sorted.
    standby: Vec<Incarnation>,
    storing_len: usize,
}

impl View {
    /// Sorts the members. If several have the same name, the one with the largest id stays, so that every node keeps
    /// the same one.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Self {
        let mut members: Vec<Member> = members.into_iter().collect();
        members.sort();
        members.reverse();
        members.dedup_by(|a, b| a.id.name == b.id.name);
        members.reverse();
        let mut incarnations: Vec<Incarnation> =
            members.iter().map(|member| member.id.incarnation).collect();
        incarnations.sort_unstable();
        let storing_len = members.iter().filter(|member| member.weight > 0).count();
        Self { members, incarnations, standby: Vec::new(), storing_len }
    }

    /// Puts these members on standby: they still count towards quorums, but come last in each preference list.
    #[must_use]
    pub fn with_standby(self, standby: impl IntoIterator<Item = Incarnation>) -> Self {
        let mut standby: Vec<_> = standby.into_iter().filter(|node| self.contains(*node)).collect();
        standby.sort_unstable();
        Self { standby, ..self }
    }

    /// The members that are on standby.
    pub fn standby(&self) -> &[Incarnation] {
        &self.standby
    }

    /// Whether this incarnation is a member on standby.
    pub fn is_standby(&self, node: Incarnation) -> bool {
        self.standby.binary_search(&node).is_ok()
    }

    /// The members that can store data: all but the witnesses.
    pub fn storing(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.weight > 0)
    }

    /// The number of those members.
    pub fn storing_len(&self) -> usize {
        self.storing_len
    }

    /// Those of them that aren't on standby, in the order of their names.
    pub fn active(&self) -> impl Iterator<Item = Incarnation> + '_ {
        self.storing().map(|it| it.id.incarnation).filter(|node| !self.is_standby(*node))
    }

    /// The members, sorted by name.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The number of members.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there are no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether this incarnation is a member.
    pub fn contains(&self, node: Incarnation) -> bool {
        self.incarnations.binary_search(&node).is_ok()
    }

    /// Identifies the set in the diagnostic log, status and frames.
    pub fn hash(&self) -> u64 {
        let mut hash = Xxh3::new();
        for member in &self.members {
            hash.update(member.id.name.as_str().as_bytes());
            hash.update(&member.id.incarnation.0.to_le_bytes());
            hash.update(&member.weight.to_le_bytes());
        }
        for node in &self.standby {
            hash.update(&node.0.to_le_bytes());
        }
        hash.digest()
    }
}

/// A hash of an incarnation, used in the gossiped lists of distrusted nodes. It is short, like a `NameHash`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct IncarnationHash(pub u32);

impl IncarnationHash {
    /// Hashes an incarnation. All nodes of a cluster must use the same function.
    pub fn of(node: Incarnation) -> Self {
        Self(xxh3_64(&node.0.to_le_bytes()) as u32)
    }
}

/// The links of a member, as it gossips them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Links {
    /// The members to which it has a working link, sorted. Earlier versions gossip this.
    Only(Vec<NameHash>),
    /// The members to which it has no working link, sorted. In a stable cluster, the list is empty.
    AllExcept(Vec<NameHash>),
}

impl Links {
    /// Whether there is a link to the member with this name.
    pub fn reaches(&self, name: NameHash) -> bool {
        match self {
            Self::Only(names) => names.binary_search(&name).is_ok(),
            Self::AllExcept(names) => names.binary_search(&name).is_err(),
        }
    }
}

/// A member that is live and `up`, as gossip describes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// Its identity and weight, as a view would have them.
    pub member: Member,
    /// Which other nodes it reaches.
    pub links: Links,
    /// The nodes that left the view and that this member doesn't trust with slots yet (flap damping), sorted.
    pub distrusted: Vec<IncarnationHash>,
}

impl View {
    /// Returns the candidates that report a link to at least half of the others, and to which at least half of the
    /// others report a link. This excludes a node that can't receive or can't send, however long others consider it
    /// live. There must be at most one candidate per name. Equal gossip gives equal views, in any order.
    ///
    /// The cost is proportional to the total length of the lists, not to the number of candidate pairs.
    pub fn qualified(candidates: &[Candidate]) -> Self {
        let others = candidates.len().saturating_sub(1);
        let name_of = |index: usize| NameHash::of(&candidates[index].member.id.name);
        let mut names: Vec<(NameHash, usize)> =
            (0..candidates.len()).map(|index| (name_of(index), index)).collect();
        names.sort_unstable();
        let indexes_of = |name: NameHash| {
            let from = names.partition_point(|(other, _)| *other < name);
            names[from..]
                .iter()
                .take_while(move |(other, _)| *other == name)
                .map(|(_, index)| *index)
        };

        // Count how many others each candidate reaches, and how many reach it. Initially, a candidate that lists
        // missing links reaches all others, and any other candidate reaches none. Each list entry then adjusts the
        // counts.
        let lists_missing = |candidate: &&Candidate| matches!(candidate.links, Links::AllExcept(_));
        let reach_all_count = candidates.iter().filter(lists_missing).count();
        let initial_counts = |candidate: &Candidate| match lists_missing(&candidate) {
            true => (others, reach_all_count - 1),
            false => (0, reach_all_count),
        };
        let mut counts: Vec<(usize, usize)> = candidates.iter().map(initial_counts).collect();

        for (index, candidate) in candidates.iter().enumerate() {
            let (listed, adjust): (_, fn(usize) -> usize) = match &candidate.links {
                Links::Only(linked) => (linked, |number| number + 1),
                Links::AllExcept(unlinked) => (unlinked, |number| number - 1),
            };
            let listed = listed.iter().flat_map(|name| indexes_of(*name));
            for other in listed.filter(|other| *other != index) {
                counts[index].0 = adjust(counts[index].0);
                counts[other].1 = adjust(counts[other].1);
            }
        }

        let qualifies =
            |(reaches, reached): (usize, usize)| 2 * reaches >= others && 2 * reached >= others;
        let members = candidates.iter().zip(counts).filter(|(_, counts)| qualifies(*counts));
        Self::new(members.map(|(candidate, _)| candidate.member.clone()))
    }

    /// Returns this view without the members that more than half of the view's members still distrust
    /// ([`Candidate::distrusted`]). `own_list` is the list of this node, `me`, which is newer than its gossip. When a
    /// partition heals, the nodes on both sides first give all slots to the larger side. Later, they all trust the
    /// other nodes at the same time.
    pub fn without_distrusted(
        &self,
        candidates: &[Candidate],
        me: Incarnation,
        own_list: &[IncarnationHash],
    ) -> Self {
        let voters = candidates.iter().filter(|c| self.contains(c.member.id.incarnation));
        let lists =
            voters.map(|c| if c.member.id.incarnation == me { own_list } else { &c.distrusted });
        let mut votes = BTreeMap::<IncarnationHash, usize>::new();
        for same in lists.flat_map(|list| list.chunk_by(IncarnationHash::eq)) {
            *votes.entry(same[0]).or_default() += 1;
        }
        let votes_against =
            |m: &Member| votes.get(&IncarnationHash::of(m.id.incarnation)).copied().unwrap_or(0);
        Self::new(self.members.iter().filter(|m| 2 * votes_against(m) <= self.len()).cloned())
    }

    /// The qualified candidates, or all candidates if none qualifies.
    pub fn eligible(candidates: &[Candidate]) -> Self {
        let qualified = Self::qualified(candidates);
        if qualified.is_empty() {
            return Self::new(candidates.iter().map(|c| c.member.clone()));
        }
        qualified
    }
}
