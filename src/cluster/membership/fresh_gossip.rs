//! Finds out when a node that has stalled knows the cluster again. What it reads first has waited in its sockets, and
//! proves nothing: its peers may have given up on it since. Only a heartbeat that advances after that is news. Pure.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::snapshot::LiveMember;
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::time::Millis;

/// The heartbeat counters of the nodes that gossip reports as live.
pub type Heartbeats = BTreeMap<NodeName, u64>;

/// The gossip that has arrived since one stall.
#[derive(Debug, Default)]
pub(super) struct FreshGossip {
    /// When that stall ended.
    resumed_at: Millis,
    /// The first counter of each node that was recorded.
    first: Heartbeats,
    advanced: BTreeSet<NodeName>,
}

impl FreshGossip {
    /// Discards everything if another stall has ended.
    pub(super) fn set_resumed_at(&mut self, resumed_at: Millis) {
        if self.resumed_at != resumed_at {
            *self = Self { resumed_at, ..Self::default() };
        }
    }

    /// Records the current counters. The first round after the stall is left for the backlog.
    pub(super) fn record(&mut self, now: Millis, gossip_interval_ms: u64, heartbeats: Heartbeats) {
        if now.since(self.resumed_at) < gossip_interval_ms {
            return;
        }
        for (name, heartbeat) in heartbeats {
            if heartbeat > *self.first.entry(name.clone()).or_insert(heartbeat) {
                self.advanced.insert(name);
            }
        }
    }

    /// Whether the node `me` and those with news are a majority of the members. Some others may have died meanwhile.
    pub(super) fn has_majority(&self, me: &NodeName, members: &[Arc<LiveMember>]) -> bool {
        let names = members.iter().map(|member| &member.id.name);
        2 * names.filter(|name| *name == me || self.advanced.contains(*name)).count()
            > members.len()
    }
}
