//! A backlog: frames that wait for one connection, bounded in bytes. The connection's shard fills it and
//! writes its frames to the socket; the backlog never writes itself.
use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};
use smallvec::SmallVec;
use thiserror::Error;

use crate::ownership::stream::READ_BYTES_MAX;
use crate::protocol::message::DATA_BYTES_MAX;

/// Bytes that may wait for one client, unless the configuration says less. With more, the client reads too slowly to be
/// kept.
pub const BACKLOG_BYTES_MAX: usize = 1024 * 1024;
// A publication of the greatest length must have room.
const _: () = assert!(BACKLOG_BYTES_MAX > 2 * DATA_BYTES_MAX);
/// Bytes of answers that may wait in addition. A client that continues many streams at once gets more than
/// the limit in one go, through no fault of its own.
pub const REPLY_BYTES_MAX: usize = 32 * 1024 * 1024;
const _: () = assert!(REPLY_BYTES_MAX > READ_BYTES_MAX, "one stream's answer has room");
/// Frames that leave in one vectored write. Linux takes up to 1024, but more than this are seldom worth it.
pub const WRITE_SLICES_MAX: usize = 64;
/// Most bytes that leave in one write: other connections wait for it.
pub const WRITE_BYTES_MAX: usize = 256 * 1024;
/// An idle backlog keeps room for this many frames.
const IDLE_CAPACITY: usize = 8;
/// The part of a backlog that is freed beyond the need when publications are dropped to make room. Otherwise each new
/// publication would search the backlog for one to drop.
const HEADROOM_DIVISOR: usize = 16;

/// The backlog can't take the frame, and doesn't hold it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("too many bytes wait for the client")]
pub struct Full;

/// Whether a frame may be dropped while it waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DropPolicy(u64);

impl DropPolicy {
    /// It reaches the client, or the connection ends.
    pub const KEEP: Self = Self(0);
    /// A publication that may be dropped when there is no room.
    pub const DROP_OLDEST: Self = Self(1);
    /// An answer to this client alone. It is kept.
    const REPLY: Self = Self(2);
    /// A further part of the answer before it. Other clients get the same part, too.
    const REPLY_TAIL: Self = Self(3);

    /// A publication that the next one of its topic replaces; `topic` is a hash of the channel's name.
    pub fn keep_latest(topic: u64) -> Self {
        Self(topic | 4)
    }

    fn is_reply(self) -> bool {
        matches!(self, Self::REPLY | Self::REPLY_TAIL)
    }

    /// Whether the next publication of its topic replaces it.
    pub fn is_keep_latest(self) -> bool {
        self.0 >= 4
    }
}

/// A frame, or a part of one.
#[derive(Debug)]
struct QueuedFrame {
    bytes: Bytes,
    policy: DropPolicy,
}

/// Frames in order.
#[derive(Debug)]
pub struct Backlog {
    /// Bytes that may wait, without answers.
    limit: usize,
    /// Kept apart: most frames leave before the next one comes, and need no queue.
    first: Option<QueuedFrame>,
    /// The frames behind the first; empty if there is no first.
    rest: VecDeque<QueuedFrame>,
    bytes: usize,
    /// Bytes beyond the limit that may wait. Each answer brings its own room. Publications that come while
    /// the client reads the answer may use that room.
    extra_capacity: usize,
    /// Bytes of answers.
    reply_bytes: usize,
    /// Bytes of answers that no other backlog holds.
    exclusive: usize,
    /// Bytes of such an answer that are written already. They take memory until its last byte is.
    exclusive_written: u32,
    /// Whether a part of the first frame has been written.
    partially_written: bool,
    /// Bytes that the memory budget counts for it; see [`Unsent`](super::unsent::Unsent).
    pub(super) accounted: usize,
}

impl Default for Backlog {
    fn default() -> Self {
        Self::new(BACKLOG_BYTES_MAX)
    }
}

impl Backlog {
    /// A backlog in which `limit` bytes may wait, beside answers.
    pub fn new(limit: usize) -> Self {
        Self {
            limit,
            first: None,
            rest: VecDeque::new(),
            bytes: 0,
            extra_capacity: 0,
            reply_bytes: 0,
            exclusive: 0,
            exclusive_written: 0,
            partially_written: false,
            accounted: 0,
        }
    }

    /// Adds an answer to the client behind the other frames.
    pub fn try_push_reply(&mut self, frame: Bytes) -> Result<(), Full> {
        self.reserve_for_reply(frame.len())?;
        self.exclusive += frame.len();
        self.push(frame, DropPolicy::REPLY);
        Ok(())
    }

    /// Adds an answer in parts. Other clients get the same `tail`, too. `trailer` may be empty.
    pub fn try_push_shared_reply(
        &mut self,
        head: Bytes,
        tail: Bytes,
        trailer: Bytes,
    ) -> Result<(), Full> {
        self.reserve_for_reply(head.len() + tail.len() + trailer.len())?;
        self.exclusive += head.len();
        self.push(head, DropPolicy::REPLY);
        self.push(tail, DropPolicy::REPLY_TAIL);
        if !trailer.is_empty() {
            self.push(trailer, DropPolicy::REPLY_TAIL);
        }
        Ok(())
    }

    fn reserve_for_reply(&mut self, reply_len: usize) -> Result<(), Full> {
        if self.reply_bytes + reply_len > REPLY_BYTES_MAX {
            return Err(Full);
        }
        self.reply_bytes += reply_len;
        self.extra_capacity += reply_len;
        Ok(())
    }

    /// Adds a frame that the client didn't ask for behind the other frames.
    pub fn try_push(&mut self, frame: Bytes, policy: DropPolicy) -> Result<(), Full> {
        if self.bytes + frame.len() > self.limit + self.extra_capacity {
            return Err(Full);
        }
        self.push(frame, policy);
        Ok(())
    }

    fn push(&mut self, bytes: Bytes, policy: DropPolicy) {
        self.bytes += bytes.len();
        let queued = QueuedFrame { bytes, policy };
        match self.first {
            None => self.first = Some(queued),
            Some(_) => self.rest.push_back(queued),
        }
    }

    /// Drops the oldest of the publications that may be dropped, until a frame of this length has room and
    /// some bytes are spare. Returns how many were dropped.
    pub fn drop_oldest(&mut self, bytes: usize) -> usize {
        let headroom = self.limit / HEADROOM_DIVISOR;
        let mut to_free =
            (self.bytes + bytes + headroom).saturating_sub(self.limit + self.extra_capacity);
        self.drop_if(|queued| {
            let should_drop = queued.policy == DropPolicy::DROP_OLDEST && to_free > 0;
            if should_drop {
                to_free = to_free.saturating_sub(queued.bytes.len());
            }
            should_drop
        })
    }

    /// Drops the publications that a new one with this mark replaces. Returns how many were dropped.
    pub fn drop_superseded(&mut self, policy: DropPolicy) -> usize {
        self.drop_if(|queued| policy.is_keep_latest() && queued.policy == policy)
    }

    /// Drops the frames for which `goes` is true, except one that is partly written. Only for frames that
    /// aren't a part of an answer.
    fn drop_if(&mut self, mut should_drop: impl FnMut(&QueuedFrame) -> bool) -> usize {
        let (mut count, mut bytes) = (0, 0);
        let mut should_keep = |queued: &QueuedFrame| {
            let should_drop = should_drop(queued);
            if should_drop {
                count += 1;
                bytes += queued.bytes.len();
            }
            !should_drop
        };
        let keep_first = self.partially_written || self.first.as_ref().is_none_or(&mut should_keep);
        self.rest.retain(should_keep);
        if !keep_first {
            self.first = self.rest.pop_front();
        }
        self.bytes -= bytes;
        count
    }

    /// Drops all frames except the rest of one that is partly written, and adds `last` regardless of the
    /// limit. This is what a connection is told when it is closed because it reads too slowly.
    pub fn replace_with_final(&mut self, last: Bytes) {
        // A TLS socket may have sent a frame of one byte, which is a ping, before it calls it written.
        self.first.take_if(|first| !self.partially_written && first.bytes.len() > 1);
        let tail_parts =
            self.rest.iter().take_while(|next| next.policy == DropPolicy::REPLY_TAIL).count();
        self.rest.truncate(if self.first.is_some() { tail_parts } else { 0 });
        self.bytes = self.sum_bytes(|_| true);
        self.reply_bytes = self.sum_bytes(DropPolicy::is_reply);
        self.exclusive = self.sum_bytes(|policy| policy == DropPolicy::REPLY);
        self.push(last, DropPolicy::KEEP);
    }

    fn sum_bytes(&self, filter: impl Fn(DropPolicy) -> bool) -> usize {
        self.frames().filter(|queued| filter(queued.policy)).map(|queued| queued.bytes.len()).sum()
    }

    fn frames(&self) -> impl Iterator<Item = &QueuedFrame> {
        self.first.iter().chain(&self.rest)
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// Bytes that wait.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of answers that wait.
    pub fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// Bytes of memory that would be free without this backlog. Frames that others hold, too, don't count.
    pub fn exclusive_bytes(&self) -> usize {
        self.exclusive
            + self.exclusive_written as usize
            + self.rest.capacity() * size_of::<QueuedFrame>()
    }

    /// The frames that other backlogs may hold, too, without parts of answers.
    pub fn deliveries(&self) -> impl Iterator<Item = &Bytes> {
        let deliveries = self.frames().filter(|queued| !queued.policy.is_reply());
        deliveries.map(|queued| &queued.bytes)
    }

    /// Calls `write` with what to write next.
    pub fn write_with<T>(&self, write: impl FnOnce(&[IoSlice<'_>]) -> T) -> T {
        match &self.first {
            Some(only) if self.rest.is_empty() => {
                write(&[IoSlice::new(&only.bytes[..only.bytes.len().min(WRITE_BYTES_MAX)])])
            }
            _ => {
                let mut remaining = WRITE_BYTES_MAX;
                let slices = self.frames().take(WRITE_SLICES_MAX).map_while(|queued| {
                    let len = queued.bytes.len().min(remaining);
                    remaining -= len;
                    (len > 0).then(|| IoSlice::new(&queued.bytes[..len]))
                });
                write(&slices.collect::<SmallVec<[_; 8]>>())
            }
        }
    }

    /// Removes the bytes that were written.
    pub fn advance(&mut self, mut written: usize) {
        if written == self.bytes && self.rest.is_empty() {
            // Nearly every write ends here.
            (self.first, self.partially_written, self.exclusive_written) = (None, false, 0);
            (self.bytes, self.extra_capacity, self.reply_bytes, self.exclusive) = (0, 0, 0, 0);
            return;
        }
        self.bytes -= written.min(self.bytes);
        self.extra_capacity = self.extra_capacity.min(self.bytes);
        while let Some(first) = &mut self.first {
            let len = first.bytes.len().min(written);
            if first.policy.is_reply() {
                self.reply_bytes -= len;
            }
            if first.policy == DropPolicy::REPLY {
                self.exclusive -= len;
                self.exclusive_written += len as u32;
            }
            if len < first.bytes.len() {
                first.bytes.advance(len);
                self.partially_written |= len > 0;
                return;
            }
            written -= len;
            self.exclusive_written = 0;
            self.first = self.rest.pop_front();
            self.partially_written =
                self.first.as_ref().is_some_and(|next| next.policy == DropPolicy::REPLY_TAIL);
        }
        self.rest.shrink_to(IDLE_CAPACITY);
    }

    /// Moves the frames of another backlog behind those of this one.
    pub fn append(&mut self, other: Self) {
        self.extra_capacity += other.extra_capacity;
        self.reply_bytes += other.reply_bytes;
        self.exclusive += other.exclusive;
        for QueuedFrame { bytes, policy } in other.first.into_iter().chain(other.rest) {
            self.push(bytes, policy);
        }
    }
}

#[cfg(test)]
mod tests;
