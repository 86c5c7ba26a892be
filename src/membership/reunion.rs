//! Lets lost members come back together. When a cut ends, gossip finds them one by one. A node that went on with the
//! first of them would take the others for dead: it would claim their slots, and tell that their clients have left. Pure.
use std::collections::BTreeSet;
use std::sync::Arc;

use super::snapshot::{Acquaintance, LiveMember};
use crate::protocol::ids::Incarnation;
use crate::protocol::time::Millis;

/// How many rounds of gossip the first ones wait at most. A member that they tell of may have died just now.
pub const WAIT_ROUNDS: u64 = 10;

/// Remembers since when members wait for others.
#[derive(Clone, Debug)]
pub struct Reunion {
    wait_ms: u64,
    since: Option<Millis>,
    /// The members that counted last.
    counted: Vec<Incarnation>,
}

impl Reunion {
    /// Starts without members that wait. A round of gossip takes `round_ms`.
    pub fn new(round_ms: u64) -> Self {
        Self { wait_ms: WAIT_ROUNDS * round_ms, since: None, counted: Vec::new() }
    }

    /// Takes the members that are back out of `members`, as long as one of them knows a member that is still missing. Nodes
    /// that have joined during the cut wait with them. `members` includes this node.
    pub fn hold_back(
        &mut self,
        now: Millis,
        members: &mut Vec<Arc<LiveMember>>,
        is_back: impl Fn(&LiveMember) -> bool,
    ) {
        let mut back = members.iter().filter(|member| is_back(member)).peekable();
        let others_follow = back.peek().is_some() && {
            let known = Acquaintance::with(members);
            back.any(|member| known.is_exceeded_by(member))
        };
        if others_follow && now.since(*self.since.get_or_insert(now)) < self.wait_ms {
            let counted: BTreeSet<_> = self.counted.iter().collect();
            members.retain(|it| {
                counted.contains(&it.id.incarnation) || !(is_back(it) || it.is_settled())
            });
        } else {
            self.since = None;
        }
        self.counted = members.iter().map(|member| member.id.incarnation).collect();
    }
}
