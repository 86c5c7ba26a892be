//! Remembers the members that aren't live: their names, for operators, and their addresses, for the next start. Pure.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use super::snapshot::LiveMember;
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::membership::MemberAddress;
use orbweb_protocol::time::Millis;

/// How many absent members are remembered in addition to those that a quorum counts.
const UNCOUNTED_MAX: usize = 64;

/// A member that has failed or left.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AbsentMember {
    /// Where it was last seen.
    pub address: SocketAddr,
    /// When it was last seen, counted from the start of this node. 0 if that was in an earlier run.
    pub since: Millis,
}

/// The absent members, by name.
#[derive(Debug)]
pub(super) struct AbsentMembers(pub(super) BTreeMap<NodeName, AbsentMember>);

impl AbsentMembers {
    /// Starts with the members on this node's disk.
    pub(super) fn new(remembered: &[MemberAddress]) -> Self {
        let absent = |it: &MemberAddress| {
            (it.name.clone(), AbsentMember { address: it.address, since: Millis(0) })
        };
        Self(remembered.iter().map(absent).collect())
    }

    pub(super) fn insert(&mut self, member: &LiveMember, now: Millis) {
        self.0.insert(member.id.name.clone(), AbsentMember { address: member.address, since: now });
    }

    /// Removes the members that are back, and the oldest ones above the limit.
    pub(super) fn prune(
        &mut self,
        live: &[Arc<LiveMember>],
        is_counted: impl Fn(&NodeName) -> bool,
    ) {
        for member in live {
            self.0.remove(&member.id.name);
        }
        if self.0.len() > UNCOUNTED_MAX {
            let uncounted = self.0.iter().filter(|(name, _)| !is_counted(name));
            let mut uncounted: Vec<_> =
                uncounted.map(|(name, it)| (it.since, name.clone())).collect();
            uncounted.sort_unstable();
            for (_, name) in uncounted.iter().rev().skip(UNCOUNTED_MAX) {
                self.0.remove(name);
            }
        }
    }
}
