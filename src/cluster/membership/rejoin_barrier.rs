//! Makes lost members rejoin together. When a partition heals, gossip rediscovers them one by one. A node that
//! continued with only the first of them would consider the others dead: it would claim their slots and report that
//! their clients have left. Pure.
use std::collections::BTreeSet;
use std::sync::Arc;

use super::snapshot::{KnownMembers, LiveMember};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::Millis;

/// Maximum number of gossip rounds that the first members wait. A member that they report may have just died.
pub const WAIT_ROUNDS_MAX: u64 = 10;

/// Delays rejoining members until the members that they know have been rediscovered, too.
#[derive(Clone, Debug)]
pub struct RejoinBarrier {
    timeout_ms: u64,
    waiting_since: Option<Millis>,
    /// The members that the last call admitted.
    admitted: Vec<Incarnation>,
}

impl RejoinBarrier {
    /// Creates a barrier with no waiting members.
    pub fn new(gossip_interval_ms: u64) -> Self {
        Self {
            timeout_ms: WAIT_ROUNDS_MAX * gossip_interval_ms,
            waiting_since: None,
            admitted: Vec::new(),
        }
    }

    /// Removes the rejoining members from `members` while one of them knows a member that is still missing. Nodes that
    /// joined during the partition wait with them. `members` includes this node.
    pub fn filter(
        &mut self,
        now: Millis,
        members: &mut Vec<Arc<LiveMember>>,
        is_rejoining: impl Fn(&LiveMember) -> bool,
    ) {
        let mut rejoining = members.iter().filter(|member| is_rejoining(member)).peekable();
        let more_expected = rejoining.peek().is_some() && {
            let known = KnownMembers::new(members);
            rejoining.any(|member| known.lacks_member_known_to(member))
        };
        if more_expected && now.since(*self.waiting_since.get_or_insert(now)) < self.timeout_ms {
            let admitted: BTreeSet<_> = self.admitted.iter().collect();
            members.retain(|it| {
                admitted.contains(&it.id.incarnation) || !(is_rejoining(it) || it.has_joined())
            });
        } else {
            self.waiting_since = None;
        }
        self.admitted = members.iter().map(|member| member.id.incarnation).collect();
    }
}
