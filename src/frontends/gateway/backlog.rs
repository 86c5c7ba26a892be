//! The send backlog of one connection: a queue of frames, bounded in bytes. The connection's shard fills it and writes
//! the frames to the socket; the backlog does no I/O.
use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};
use smallvec::SmallVec;
use thiserror::Error;

use orbweb_protocol::message::{DATA_BYTES_MAX, READ_BYTES_MAX};

/// Maximum bytes queued for one client, unless the configuration sets a lower limit. A client that exceeds it is a slow
/// consumer.
pub const BACKLOG_BYTES_MAX: usize = 1024 * 1024;
// A publication of the maximum size must fit.
const _: () = assert!(BACKLOG_BYTES_MAX > 2 * DATA_BYTES_MAX);
/// Maximum bytes of replies that may be queued in addition. A client that recovers many streams at once exceeds the
/// regular limit in one burst, without being slow.
pub const REPLY_BYTES_MAX: usize = 32 * 1024 * 1024;
const _: () = assert!(REPLY_BYTES_MAX > READ_BYTES_MAX, "the reply for one stream must fit");
/// Maximum frames in one vectored write. Linux accepts up to 1024, but more than this rarely pays off.
pub const WRITE_SLICES_MAX: usize = 64;
/// Maximum bytes in one write, because other connections wait for it to finish.
pub const WRITE_BYTES_MAX: usize = 256 * 1024;
/// An idle backlog keeps capacity for this many frames.
const IDLE_CAPACITY: usize = 8;
/// When publications are dropped to free space, the limit divided by this is freed as extra headroom. Otherwise each
/// new publication would scan the backlog for one to drop.
const HEADROOM_DIVISOR: usize = 16;

/// The backlog is full, and the frame wasn't queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the client's backlog is full")]
pub struct Full;

/// Whether a queued frame may be dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DropPolicy(u64);

impl DropPolicy {
    /// The frame reaches the client, or the connection closes.
    pub const KEEP: Self = Self(0);
    /// A publication that may be dropped when the backlog is full.
    pub const DROP_OLDEST: Self = Self(1);
    /// A reply to this client only. It is never dropped.
    const REPLY: Self = Self(2);
    /// A continuation of the preceding reply. Its bytes are shared with other clients.
    const REPLY_SUFFIX: Self = Self(3);

    /// A publication that the next one of its channel supersedes.
    pub fn keep_latest(channel_hash: u64) -> Self {
        Self(channel_hash | 4)
    }

    fn is_reply(self) -> bool {
        matches!(self, Self::REPLY | Self::REPLY_SUFFIX)
    }

    /// Whether the next publication of its channel supersedes the frame.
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

/// A FIFO queue of frames.
#[derive(Debug)]
pub struct Backlog {
    /// Maximum queued bytes, excluding replies.
    limit: usize,
    /// Stored inline: most frames are written before the next one arrives, and need no queue.
    first: Option<QueuedFrame>,
    /// The frames after the first; empty if `first` is `None`.
    rest: VecDeque<QueuedFrame>,
    bytes: usize,
    /// Bytes that may be queued above the limit. Each reply adds its own size. Publications that arrive while the
    /// client reads the reply may use this capacity.
    extra_capacity: usize,
    /// Bytes of queued replies.
    reply_bytes: usize,
    /// Bytes of replies that aren't shared with another backlog.
    exclusive: usize,
    /// Bytes of such a reply that are already written. They use memory until its last byte is written.
    exclusive_written: u32,
    /// Whether a part of the first frame has been written.
    partially_written: bool,
    /// Bytes charged to the memory budget for this backlog; see [`Unsent`](super::unsent::Unsent).
    pub(super) accounted: usize,
}

impl Default for Backlog {
    fn default() -> Self {
        Self::new(BACKLOG_BYTES_MAX)
    }
}

impl Backlog {
    /// Creates a backlog with a limit in bytes, which excludes replies.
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

    /// Appends a reply to the client.
    pub fn try_push_reply(&mut self, frame: Bytes) -> Result<(), Full> {
        self.reserve_for_reply(frame.len())?;
        self.exclusive += frame.len();
        self.push(frame, DropPolicy::REPLY);
        Ok(())
    }

    /// Appends a reply in three parts. The second is shared with other clients, and the third may be empty.
    pub fn try_push_shared_reply(
        &mut self,
        prefix: Bytes,
        suffix: Bytes,
        trailer: Bytes,
    ) -> Result<(), Full> {
        self.reserve_for_reply(prefix.len() + suffix.len() + trailer.len())?;
        self.exclusive += prefix.len();
        self.push(prefix, DropPolicy::REPLY);
        self.push(suffix, DropPolicy::REPLY_SUFFIX);
        if !trailer.is_empty() {
            self.push(trailer, DropPolicy::REPLY_SUFFIX);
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

    /// Appends a frame that isn't a reply.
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

    /// Drops the oldest droppable publications until a frame of this length fits with some headroom. Returns the number
    /// dropped.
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

    /// Drops the publications that a new one with this policy supersedes. Returns the number dropped.
    pub fn drop_superseded(&mut self, policy: DropPolicy) -> usize {
        self.drop_if(|queued| policy.is_keep_latest() && queued.policy == policy)
    }

    /// Drops the frames that match the predicate, except a partially written one. The predicate must not match parts of
    /// replies.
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

    /// Drops all frames except the rest of a partially written one, and appends `last` regardless of the limit. This is
    /// how a slow consumer gets its close frame.
    pub fn replace_with_final(&mut self, last: Bytes) {
        // A TLS socket may have sent a one-byte frame (a ping) without yet reporting it as written.
        self.first.take_if(|first| !self.partially_written && first.bytes.len() > 1);
        let suffix_parts =
            self.rest.iter().take_while(|next| next.policy == DropPolicy::REPLY_SUFFIX).count();
        self.rest.truncate(if self.first.is_some() { suffix_parts } else { 0 });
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

    /// Whether no frame is queued.
    pub fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// The queued bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The queued bytes of replies.
    pub fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// The memory that dropping this backlog would free, in bytes. Shared frames don't count.
    pub fn exclusive_bytes(&self) -> usize {
        self.exclusive
            + self.exclusive_written as usize
            + self.rest.capacity() * size_of::<QueuedFrame>()
    }

    /// The frames that may be shared with other backlogs, excluding parts of replies.
    pub fn deliveries(&self) -> impl Iterator<Item = &Bytes> {
        let deliveries = self.frames().filter(|queued| !queued.policy.is_reply());
        deliveries.map(|queued| &queued.bytes)
    }

    /// Calls `write` with the next slices to write.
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
            // Fast path: nearly every write empties the backlog.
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
                self.first.as_ref().is_some_and(|next| next.policy == DropPolicy::REPLY_SUFFIX);
        }
        self.rest.shrink_to(IDLE_CAPACITY);
    }

    /// Appends the frames of another backlog.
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
