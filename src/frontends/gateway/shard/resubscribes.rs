//! Throttles the unsubscribe pushes with code 2500 (insufficient state) that make clients resubscribe. Each push causes
//! a subscribe command with recovery, so the shard sends only a limited number per tick.
use std::collections::VecDeque;

use crate::connection::ConnectionKey;
use crate::timer_wheel::TICKS_PER_SECOND;
use orbweb_protocol::channel::Channel;

/// The base number of pushes per tick. If emptying the queue would take longer than [`DELAY_TICKS_MAX`], the shard sends
/// more: the stream must still contain what the clients miss meanwhile.
const RESUBSCRIBES_PER_TICK: usize = 250;
const DELAY_TICKS_MAX: usize = TICKS_PER_SECOND as usize;

/// The invalidated subscriptions whose clients haven't been notified yet.
#[derive(Debug)]
pub(super) struct ResubscribeQueue {
    pub(super) waiting: VecDeque<(ConnectionKey, Channel)>,
    /// How many more pushes this tick allows.
    budget: usize,
    /// The maximum length of `waiting` since it was last empty.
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

    /// Pops the next subscription, if this tick's budget allows.
    pub(super) fn next(&mut self) -> Option<(ConnectionKey, Channel)> {
        self.budget.checked_sub(1)?;
        let next = self.waiting.pop_front()?;
        self.budget -= 1;
        Some(next)
    }

    /// Resets the budget for a new tick.
    pub(super) fn refill_budget(&mut self) {
        if self.waiting.is_empty() {
            self.peak_len = 0;
        }
        self.budget = RESUBSCRIBES_PER_TICK.max(self.peak_len.div_ceil(DELAY_TICKS_MAX));
    }
}
