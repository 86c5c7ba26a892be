//! The members that have just announced their departure. When an operator stops all nodes, they leave one after the
//! other. If the membership followed them, only the disk of the last one would count at the next start.
use std::collections::BTreeMap;

use super::{NameHash, Peer, Phase, STABLE_AFTER_MS};
use crate::mutant::{Rule, is_disabled};
use orbweb_primitives::time::Millis;

/// After a second member has announced its departure, the membership waits this long for further ones. Values wait
/// meanwhile if the others are no majority, so it is shorter than the timeout of a request.
pub(super) const STOP_WINDOW_MS: u64 = 3_000;

/// When each node was first seen leaving. It is forgotten when it returns, or when it would be removed as missing.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentLeavers(BTreeMap<NameHash, Millis>);

impl RecentLeavers {
    pub(super) fn observe(&mut self, now: Millis, live: &[Peer<'_>]) {
        let is_leaving =
            |name: &NameHash| live.iter().any(|it| it.is_leaving() && it.name() == *name);
        self.0.retain(|name, since| now.since(*since) < STABLE_AFTER_MS || is_leaving(name));

        for peer in live {
            match peer.phase {
                Phase::Leaving => _ = self.0.entry(peer.name()).or_insert(now),
                Phase::Up if !self.0.is_empty() => _ = self.0.remove(&peer.name()),
                _ => {}
            }
        }
    }

    pub(super) fn contains(&self, name: &NameHash) -> bool {
        self.0.contains_key(name)
    }

    /// Whether the whole cluster may be stopping.
    pub(super) fn may_be_full_stop(&self, now: Millis) -> bool {
        self.0.len() > 1
            && self.0.values().any(|since| now.since(*since) < STOP_WINDOW_MS)
            && !is_disabled(Rule::StopTogether)
    }
}
