//! The *earlier members*: those that a starting node finds. If a partition hides them before they have sent it anything,
//! the starting nodes on its side must not take themselves for a new cluster, or their old disks for the latest.
//!
//! A node gossips and stores them until it has joined them. So a restart doesn't lose them, and the nodes that start
//! beside it learn them. Meanwhile it may serve, but replication waits for their registered data.
//!
//! This is for `partition = "serve"`. With `"majority"`, such nodes don't serve at all: see `consensus.rs`.
use std::collections::{BTreeMap, BTreeSet};

use super::{Observation, Peer, Phase};
use crate::mutant::{Rule, is_disabled};
use orbweb_primitives::ids::{Incarnation, NodeId, NodeName};

#[cfg(test)]
mod tests;

/// Maximum number of earlier members that a node remembers. It needs to hear from only some of them.
pub const EARLIER_MEMBERS_MAX: usize = 32;

/// Collects the earlier members from the peers of a node, until it first serves.
#[derive(Clone, Debug, Default)]
pub(super) struct EarlierMembers {
    /// The last run that was found under each name. It may be gone.
    members: BTreeMap<NodeName, Incarnation>,
    /// The live nodes that have started together with this one. They may know as little as it does.
    newcomers: BTreeSet<Incarnation>,
    is_closed: bool,
}

impl EarlierMembers {
    /// Starts with those on this node's disk.
    pub(super) fn restore(stored: &[NodeId]) -> Self {
        let mut earlier = Self::default();
        for member in stored {
            earlier.insert(member);
        }
        earlier
    }

    /// Adds the members that are live, and those that a peer has found.
    pub(super) fn observe(&mut self, observation: Observation<'_>) {
        if self.is_closed {
            return;
        }

        let is_newcomer = |peer: &&Peer<'_>| {
            peer.phase < Phase::Up || self.newcomers.contains(&peer.id.incarnation)
        };
        self.newcomers =
            observation.live.iter().filter(is_newcomer).map(|peer| peer.id.incarnation).collect();

        let peers = || observation.live.iter().filter(|peer| peer.id.incarnation != observation.me);
        for member in peers().flat_map(|peer| &peer.state.membership.earlier) {
            if !self.members.contains_key(&member.name) && !is_disabled(Rule::AdoptEarlierMembers) {
                self.insert(member);
            }
        }

        // A peer that waits for its own earlier members has nothing of theirs.
        for peer in peers().filter(|peer| peer.state.membership.earlier.is_empty()) {
            if !self.newcomers.contains(&peer.id.incarnation) {
                self.insert(peer.id);
            }
        }
    }

    fn insert(&mut self, member: &NodeId) {
        if self.members.len() < EARLIER_MEMBERS_MAX || self.members.contains_key(&member.name) {
            self.members.insert(member.name.clone(), member.incarnation);
        }
    }

    /// Adds no further members. The peers that a serving node meets are no earlier than itself.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
        self.newcomers.clear();
    }

    /// Forgets the members for good.
    pub(super) fn clear(&mut self) {
        self.close();
        self.members.clear();
    }

    /// The members, sorted by name.
    pub(super) fn members(&self) -> Vec<NodeId> {
        let members = self.members.iter();
        members.map(|(name, &incarnation)| NodeId { name: name.clone(), incarnation }).collect()
    }
}
