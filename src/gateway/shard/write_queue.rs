//! The connections to which a shard must write, in the order in which they have their turn. Most have it at the end of
//! the batch. Subscribers of large channels, and clients for which much waits, leave others a turn in between.
use std::collections::VecDeque;
use std::mem::{replace, take};

use super::large_channels::{LargeChannelQueue, WRITES_PER_SLICE};
use super::latency::LatencyTracker;
use crate::gateway::connection::{Connection, ConnectionKey};

/// See the module.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    /// Connections to write to at the end of the batch.
    batch: VecDeque<ConnectionKey>,
    /// Connections to write to a few at a time.
    pub(super) large_channels: LargeChannelQueue,
    /// Whether a task writes to them.
    has_large_channel_task: bool,
    /// How many other connections the shard has written to since the crowds came or last had a turn.
    writes_since_slice: usize,
    /// Connections for which much waits, mostly long answers: a history, or the presence of a large room. All members of
    /// a room may ask at the same moment, so the shard writes to these clients one after the other.
    large_backlogs: VecDeque<ConnectionKey>,
    /// Whether a task writes to them.
    has_large_backlog_task: bool,
    pub(super) latency: LatencyTracker,
}

/// The lists of a [`WriteQueue`] that a connection is on.
#[derive(Debug, Default)]
pub(in crate::gateway) struct QueueFlags {
    pub(super) batch: bool,
    /// Each bit stands for one size of channel.
    pub(super) size_classes: u16,
    pub(super) large_backlog: bool,
}

impl WriteQueue {
    /// Lists a connection for the end of the batch.
    pub(super) fn push<S>(&mut self, connection: &mut Connection<S>) {
        if !replace(&mut connection.queue_flags.batch, true) {
            self.batch.push_back(connection.key);
        }
    }

    /// Lists a subscriber of a channel. `size_class` is that of the channel, if it is large.
    pub(super) fn push_subscriber<S>(&mut self, it: &mut Connection<S>, size_class: Option<usize>) {
        match size_class {
            Some(size_class) => {
                self.large_channels.push(size_class, it.key, &mut it.queue_flags.size_classes)
            }
            None => self.push(it),
        }
    }

    /// Lists a connection for which much waits. Returns whether a task must begin to write to them.
    pub(super) fn push_large_backlog<S>(&mut self, connection: &mut Connection<S>) -> bool {
        if replace(&mut connection.queue_flags.large_backlog, true) {
            return false;
        }
        self.large_backlogs.push_back(connection.key);
        !replace(&mut self.has_large_backlog_task, true)
    }

    /// The next connection of the batch.
    pub(super) fn next(&mut self) -> Option<ConnectionKey> {
        let next = self.batch.pop_front()?;
        self.writes_since_slice += 1;
        Some(next)
    }

    /// The next connection for which much waits. The task that writes to them ends when there is none.
    pub(super) fn next_large_backlog(&mut self) -> Option<ConnectionKey> {
        let next = self.large_backlogs.pop_front();
        self.has_large_backlog_task = next.is_some();
        next
    }

    /// The number of connections of the crowds that have their turn now. If the shard has written to more other
    /// connections meanwhile, it is that number, so that the crowds don't wait for ever on a busy shard.
    pub(super) fn slice_len(&mut self) -> usize {
        take(&mut self.writes_since_slice).max(WRITES_PER_SLICE)
    }

    /// The shard has written to all connections of the batch. Returns whether a task must begin to write to the crowds.
    /// `now` is in microseconds.
    pub(super) fn batch_written(&mut self, now: impl FnOnce() -> u64) -> bool {
        self.latency.batch_written(now);
        let must_spawn = !self.has_large_channel_task && !self.large_channels.is_empty();
        if must_spawn {
            (self.has_large_channel_task, self.writes_since_slice) = (true, 0);
        }
        must_spawn
    }

    /// The shard has written to some connections of the crowds. Returns whether any are left. If not, the task that writes
    /// to them ends.
    pub(super) fn slice_written(&mut self, now: impl Fn() -> u64) -> bool {
        self.latency.large_channels_written(&self.large_channels, now);
        self.has_large_channel_task = !self.large_channels.is_empty();
        self.has_large_channel_task
    }
}
