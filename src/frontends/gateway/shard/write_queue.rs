//! Schedules a shard's socket writes. Most connections are written at the end of the batch, which is the input that the
//! shard handles without yielding. Subscribers of large channels and connections with a large backlog are written in
//! time slices, so that other work can run in between.
use std::collections::VecDeque;
use std::mem::{replace, take};

use super::large_channels::{LargeChannelQueue, WRITES_PER_SLICE};
use super::latency::LatencyTracker;
use crate::connection::{Connection, ConnectionKey};

/// The connections that have pending output.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    /// Connections to write to at the end of the batch.
    batch: VecDeque<ConnectionKey>,
    /// Subscribers of large channels, which are written a few at a time.
    pub(super) large_channels: LargeChannelQueue,
    /// Whether a task is writing to them.
    has_large_channel_task: bool,
    /// How many other connections the shard has written to since the large-channel task started or last ran.
    writes_since_slice: usize,
    /// Connections with a large backlog, mostly from large replies: a history, or the presence of a large channel. All
    /// subscribers of a channel may request these at once, so the shard writes to them one at a time.
    large_backlogs: VecDeque<ConnectionKey>,
    /// Whether a task is writing to them.
    has_large_backlog_task: bool,
    pub(super) latency: LatencyTracker,
}

impl WriteQueue {
    /// Queues a connection for the end of the batch.
    pub(super) fn push<S>(&mut self, connection: &mut Connection<S>) {
        if !replace(&mut connection.queue_flags.batch, true) {
            self.batch.push_back(connection.key);
        }
    }

    /// Queues a subscriber of a channel. `size_class` is set if the channel is large.
    pub(super) fn push_subscriber<S>(
        &mut self,
        connection: &mut Connection<S>,
        size_class: Option<usize>,
    ) {
        match size_class {
            Some(size_class) => self.large_channels.push(
                size_class,
                connection.key,
                &mut connection.queue_flags.size_classes,
            ),
            None => self.push(connection),
        }
    }

    /// Queues a connection with a large backlog. Returns whether the caller must spawn the task that writes to them.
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

    /// The next connection with a large backlog. The task that writes to them exits when there is none.
    pub(super) fn next_large_backlog(&mut self) -> Option<ConnectionKey> {
        let next = self.large_backlogs.pop_front();
        self.has_large_backlog_task = next.is_some();
        next
    }

    /// The number of large-channel subscribers to write to in this time slice. It is at least the number of other
    /// writes since the last slice, so that large channels don't starve on a busy shard.
    pub(super) fn slice_len(&mut self) -> usize {
        take(&mut self.writes_since_slice).max(WRITES_PER_SLICE)
    }

    /// Records that the batch is written. Returns whether the caller must spawn the task for large channels. `now` is
    /// in microseconds.
    pub(super) fn batch_written(&mut self, now: impl FnOnce() -> u64) -> bool {
        self.latency.batch_written(now);
        let must_spawn = !self.has_large_channel_task && !self.large_channels.is_empty();
        if must_spawn {
            (self.has_large_channel_task, self.writes_since_slice) = (true, 0);
        }
        must_spawn
    }

    /// Records that a time slice for large channels is written. Returns whether any subscribers are left; if not, the
    /// task exits.
    pub(super) fn slice_written(&mut self, now: impl Fn() -> u64) -> bool {
        self.latency.large_channels_written(&self.large_channels, now);
        self.has_large_channel_task = !self.large_channels.is_empty();
        self.has_large_channel_task
    }
}
