//! Subscriptions that the shard must end with code 2500, so that their clients subscribe again. They end a few at a time:
//! each comes back as a subscribe command with recovery.
use std::collections::VecDeque;

use crate::gateway::connection::ConnectionKey;
use crate::gateway::timer_wheel::TICKS_PER_SECOND;
use crate::protocol::channel::Channel;

/// Subscriptions that a shard ends in a tick. If all would take longer than [`DELAY_TICKS_MAX`], the shard ends more in a
/// tick: the stream must still have what the clients miss meanwhile.
const RESUBSCRIBES_PER_TICK: usize = 250;
const DELAY_TICKS_MAX: usize = TICKS_PER_SECOND as usize;

/// See the module.
#[derive(Debug)]
pub(super) struct ResubscribeQueue {
    pub(super) waiting: VecDeque<(ConnectionKey, Channel)>,
    /// How many may still end in this tick.
    budget: usize,
    /// The greatest length of `waiting` since it was last empty.
    peak_len: usize,
}

impl ResubscribeQueue {
    pub(super) fn new() -> Self {
        Self { waiting: VecDeque::new(), budget: RESUBSCRIBES_PER_TICK, peak_len: 0 }
    }

    pub(super) fn push(&mut self, key: ConnectionKey, channel: Channel) {
        self.waiting.push_back((key, channel));
        self.peak_len = self.peak_len.max(self.waiting.len());
    }

    /// The next subscription that may end in this tick.
    pub(super) fn next(&mut self) -> Option<(ConnectionKey, Channel)> {
        self.budget.checked_sub(1)?;
        let next = self.waiting.pop_front()?;
        self.budget -= 1;
        Some(next)
    }

    /// Another tick has come.
    pub(super) fn refill_budget(&mut self) {
        if self.waiting.is_empty() {
            self.peak_len = 0;
        }
        self.budget = RESUBSCRIBES_PER_TICK.max(self.peak_len.div_ceil(DELAY_TICKS_MAX));
    }
}
