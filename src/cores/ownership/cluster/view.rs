//! The view: the sorted set of members that a node counts on now.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::protocol::ids::{Incarnation, NodeId, NodeName};

#[cfg(test)]
mod tests;

/// A node in a view.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Member {
    /// Name and incarnation; at most one incarnation of a name is in a view.
    pub id: NodeId,
    /// Its share of the ring, in units of 256 entries; 1 to 64.
    pub weight: u16,
}

/// A sorted set of members. Equal sets have equal hashes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct View {
    members: Vec<Member>,
    /// The incarnations of the members, sorted.
    incarnations: Vec<Incarnation>,
}

impl View {
    /// Sorts the members. Of several with the same name, the one with the greatest id stays, so that every
    /// node keeps the same.
    pub fn new(members: impl IntoIterator<Item = Member>) -> Self {
        let mut members: Vec<Member> = members.into_iter().collect();
        members.sort();
        members.reverse();
        members.dedup_by(|a, b| a.id.name == b.id.name);
        members.reverse();
        let mut incarnations: Vec<Incarnation> =
            members.iter().map(|member| member.id.incarnation).collect();
        incarnations.sort_unstable();
        Self { members, incarnations }
    }

    /// The members in order of their names.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether this incarnation is a member.
    pub fn contains(&self, node: Incarnation) -> bool {
        self.incarnations.binary_search(&node).is_ok()
    }

    /// Identifies the set in logs, status and frames.
    pub fn hash(&self) -> u64 {
        let mut hash = Xxh3::new();
        for member in &self.members {
            hash.update(member.id.name.as_str().as_bytes());
            hash.update(&member.id.incarnation.0.to_le_bytes());
            hash.update(&member.weight.to_le_bytes());
        }
        hash.digest()
    }
}

/// A node's name in the lists of links that members gossip. It is short: every node carries all lists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NameHash(pub u32);

impl NameHash {
    /// The hash of a name: a contract of the cluster.
    pub fn of(name: &NodeName) -> Self {
        Self(xxh3_64(name.as_str().as_bytes()) as u32)
    }
}

/// An incarnation in the lists of nodes that members wait for. It is short, like a `NameHash`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct IncarnationHash(pub u32);

impl IncarnationHash {
    /// The short form of an incarnation: a contract of the cluster.
    pub fn of(node: Incarnation) -> Self {
        Self(xxh3_64(&node.0.to_le_bytes()) as u32)
    }
}

/// The links of a member, as it gossips them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Links {
    /// The members to which it has a working link, sorted. Earlier versions gossip this.
    Only(Vec<NameHash>),
    /// The members to which it has none, sorted. A cluster at rest has no such list.
    AllExcept(Vec<NameHash>),
}

impl Links {
    /// Whether there is a link to the member of this name.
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
    /// The member.
    pub member: Member,
    /// Its links.
    pub links: Links,
    /// The nodes that left the view and that it doesn't trust again yet, sorted. It *waits* for these.
    pub distrusted: Vec<IncarnationHash>,
}

impl View {
    /// The candidates that reach at least half of the others by a link, as they say themselves, and that at least half of
    /// the others reach. So a deaf or mute node isn't among them, however long others call it live. There must be at
    /// most one candidate of each name. Equal gossip gives equal views, in any order.
    ///
    /// This takes as long as the lists are, not as there are pairs of candidates.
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
        // How many others each candidate reaches, and how many reach it. At first, a candidate that lists missing links
        // reaches all others, and any other one reaches nobody. Then each entry of the lists counts.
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

    /// Returns this view without the members that are still distrusted: more than half of the view's members have
    /// them in their lists ([`Candidate::distrusted`]). `own` is this node with its list, which is newer than its gossip.
    /// When a split ends, the nodes of both parts first take the greater part as the view. Later, they all let the
    /// other nodes in at the same time.
    pub fn without_distrusted(
        &self,
        candidates: &[Candidate],
        own: (Incarnation, &[IncarnationHash]),
    ) -> Self {
        let (me, own_list) = own;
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

    /// The qualified candidates; if there is none, all of them.
    pub fn eligible(candidates: &[Candidate]) -> Self {
        let qualified = Self::qualified(candidates);
        if qualified.is_empty() {
            return Self::new(candidates.iter().map(|c| c.member.clone()));
        }
        qualified
    }
}
