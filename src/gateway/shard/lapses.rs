//! Subscriptions that the shard must end with code 2500, so that their clients subscribe again. They end a few at a time:
//! each comes back as a subscribe command with recovery.
use std::collections::VecDeque;

use crate::gateway::connection::ConnectionKey;
use crate::gateway::wheel::TICKS_PER_SECOND;
use crate::protocol::channel::Channel;

/// Subscriptions that a shard ends in a tick. If all would take longer than [`LAPSED_TICKS`], the shard ends more in a
/// tick: the stream must still have what the clients miss meanwhile.
const RESUBSCRIBES_A_TICK: usize = 250;
const LAPSED_TICKS: usize = TICKS_PER_SECOND as usize;

/// See the module.
#[derive(Debug)]
pub(super) struct Lapses {
    pub(super) waiting: VecDeque<(ConnectionKey, Channel)>,
    /// How many may still end in this tick.
    budget: usize,
    /// The greatest length of `waiting` since it was last empty.
    most: usize,
}

impl Lapses {
    pub(super) fn new() -> Self {
        Self { waiting: VecDeque::new(), budget: RESUBSCRIBES_A_TICK, most: 0 }
    }

    pub(super) fn push(&mut self, key: ConnectionKey, channel: Channel) {
        self.waiting.push_back((key, channel));
        self.most = self.most.max(self.waiting.len());
    }

    /// The next subscription that may end in this tick.
    pub(super) fn next(&mut self) -> Option<(ConnectionKey, Channel)> {
        self.budget.checked_sub(1)?;
        let next = self.waiting.pop_front()?;
        self.budget -= 1;
        Some(next)
    }

    /// Another tick has come.
    pub(super) fn renew(&mut self) {
        if self.waiting.is_empty() {
            self.most = 0;
        }
        self.budget = RESUBSCRIBES_A_TICK.max(self.most.div_ceil(LAPSED_TICKS));
    }
}
