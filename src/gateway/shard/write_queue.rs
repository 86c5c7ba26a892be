//! The connections to which a shard must write, in the order in which they have their turn. Most have it at the end of
//! the batch. Subscribers of large channels, and clients for which much waits, leave others a turn in between.
use std::collections::VecDeque;
use std::mem::{replace, take};

use super::crowds::{Crowds, WRITES_A_TURN};
use super::underway::Underway;
use crate::gateway::connection::{Connection, ConnectionKey};

/// See the module.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    /// Connections to write to at the end of the batch.
    batch: VecDeque<ConnectionKey>,
    /// Connections to write to a few at a time.
    pub(super) crowds: Crowds,
    /// Whether a task writes to them.
    crowds_written: bool,
    /// How many other connections the shard has written to since the crowds came or last had a turn.
    written_before: usize,
    /// Connections for which much waits, mostly long answers: a history, or the presence of a large room. All members of
    /// a room may ask at the same moment, so the shard writes to these clients one after the other.
    long: VecDeque<ConnectionKey>,
    /// Whether a task writes to them.
    long_written: bool,
    pub(super) underway: Underway,
}

/// The lists of a [`WriteQueue`] that a connection is on.
#[derive(Debug, Default)]
pub(in crate::gateway) struct Listed {
    pub(super) batch: bool,
    /// Each bit stands for one size of channel.
    pub(super) crowds: u16,
    pub(super) long: bool,
}

impl WriteQueue {
    /// Lists a connection for the end of the batch.
    pub(super) fn push<S>(&mut self, connection: &mut Connection<S>) {
        if !replace(&mut connection.listed.batch, true) {
            self.batch.push_back(connection.key);
        }
    }

    /// Lists a subscriber of a channel. `size` is that of the channel, if it is large.
    pub(super) fn push_subscriber<S>(&mut self, it: &mut Connection<S>, size: Option<usize>) {
        match size {
            Some(size) => self.crowds.push(size, it.key, &mut it.listed.crowds),
            None => self.push(it),
        }
    }

    /// Lists a connection for which much waits. Returns whether a task must begin to write to them.
    pub(super) fn push_long<S>(&mut self, connection: &mut Connection<S>) -> bool {
        if replace(&mut connection.listed.long, true) {
            return false;
        }
        self.long.push_back(connection.key);
        !replace(&mut self.long_written, true)
    }

    /// The next connection of the batch.
    pub(super) fn next(&mut self) -> Option<ConnectionKey> {
        let next = self.batch.pop_front()?;
        self.written_before += 1;
        Some(next)
    }

    /// The next connection for which much waits. The task that writes to them ends when there is none.
    pub(super) fn next_long(&mut self) -> Option<ConnectionKey> {
        let next = self.long.pop_front();
        self.long_written = next.is_some();
        next
    }

    /// The number of connections of the crowds that have their turn now. If the shard has written to more other
    /// connections meanwhile, it is that number, so that the crowds don't wait for ever on a busy shard.
    pub(super) fn turn(&mut self) -> usize {
        take(&mut self.written_before).max(WRITES_A_TURN)
    }

    /// The shard has written to all connections of the batch. Returns whether a task must begin to write to the crowds.
    /// `now` is in microseconds.
    pub(super) fn batch_written(&mut self, now: impl FnOnce() -> u64) -> bool {
        self.underway.batch_written(now);
        let begins = !self.crowds_written && !self.crowds.is_empty();
        if begins {
            (self.crowds_written, self.written_before) = (true, 0);
        }
        begins
    }

    /// The shard has written to some connections of the crowds. Returns whether any are left. If not, the task that writes
    /// to them ends.
    pub(super) fn turn_written(&mut self, now: impl Fn() -> u64) -> bool {
        self.underway.crowds_written(&self.crowds, now);
        self.crowds_written = !self.crowds.is_empty();
        self.crowds_written
    }
}
