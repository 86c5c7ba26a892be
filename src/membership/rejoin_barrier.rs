//! Lets lost members come back together. When a cut ends, gossip finds them one by one. A node that went on with the
//! first of them would take the others for dead: it would claim their slots, and tell that their clients have left. Pure.
use std::collections::BTreeSet;
use std::sync::Arc;

use super::snapshot::{KnownMembers, LiveMember};
use crate::protocol::ids::Incarnation;
use crate::protocol::time::Millis;

/// How many rounds of gossip the first ones wait at most. A member that they tell of may have died just now.
pub const WAIT_ROUNDS_MAX: u64 = 10;

/// Remembers since when members wait for others.
#[derive(Clone, Debug)]
pub struct RejoinBarrier {
    timeout_ms: u64,
    waiting_since: Option<Millis>,
    /// The members that counted last.
    admitted: Vec<Incarnation>,
}

impl RejoinBarrier {
    /// Starts without members that wait. A round of gossip takes `gossip_interval_ms`.
    pub fn new(gossip_interval_ms: u64) -> Self {
        Self {
            timeout_ms: WAIT_ROUNDS_MAX * gossip_interval_ms,
            waiting_since: None,
            admitted: Vec::new(),
        }
    }

    /// Takes the members that are back out of `members`, as long as one of them knows a member that is still missing. Nodes
    /// that have joined during the cut wait with them. `members` includes this node.
    pub fn filter(
        &mut self,
        now: Millis,
        members: &mut Vec<Arc<LiveMember>>,
        is_rejoining: impl Fn(&LiveMember) -> bool,
    ) {
        let mut rejoining = members.iter().filter(|member| is_rejoining(member)).peekable();
        let more_expected = rejoining.peek().is_some() && {
            let known = KnownMembers::new(members);
            rejoining.any(|member| known.is_exceeded_by(member))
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
