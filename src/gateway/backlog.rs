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
const SPARE_PART: usize = 16;

/// The backlog can't take the frame, and doesn't hold it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("too many bytes wait for the client")]
pub struct Full;

/// Whether a frame may be dropped while it waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameMark(u64);

impl FrameMark {
    /// It reaches the client, or the connection ends.
    pub const KEPT: Self = Self(0);
    /// A publication that may be dropped when there is no room.
    pub const OLDEST: Self = Self(1);
    /// An answer to this client alone. It is kept.
    const ANSWER: Self = Self(2);
    /// A further part of the answer before it. Other clients get the same part, too.
    const END: Self = Self(3);

    /// A publication that the next one of its topic replaces; `topic` is a hash of the channel's name.
    pub fn latest(topic: u64) -> Self {
        Self(topic | 4)
    }

    fn is_answer(self) -> bool {
        matches!(self, Self::ANSWER | Self::END)
    }

    /// Whether the next publication of its topic replaces it.
    pub fn is_latest(self) -> bool {
        self.0 >= 4
    }
}

/// A frame, or a part of one.
#[derive(Debug)]
struct WaitingFrame {
    bytes: Bytes,
    mark: FrameMark,
}

/// Frames in order.
#[derive(Debug)]
pub struct Backlog {
    /// Bytes that may wait, without answers.
    most: usize,
    /// Kept apart: most frames leave before the next one comes, and need no queue.
    first: Option<WaitingFrame>,
    /// The frames behind the first; empty if there is no first.
    rest: VecDeque<WaitingFrame>,
    bytes: usize,
    /// Bytes beyond the limit that may wait. Each answer brings its own room. Publications that come while
    /// the client reads the answer may use that room.
    room: usize,
    /// Bytes of answers.
    answers: usize,
    /// Bytes of answers that no other backlog holds.
    own: usize,
    /// Bytes of such an answer that are written already. They take memory until its last byte is.
    own_written: u32,
    /// Whether a part of the first frame has been written.
    begun: bool,
    /// Bytes that the memory budget counts for it; see [`Unsent`](super::unsent::Unsent).
    pub(super) counted: usize,
}

impl Default for Backlog {
    fn default() -> Self {
        Self::new(BACKLOG_BYTES_MAX)
    }
}

impl Backlog {
    /// A backlog in which `most` bytes may wait, beside answers.
    pub fn new(most: usize) -> Self {
        Self {
            most,
            first: None,
            rest: VecDeque::new(),
            bytes: 0,
            room: 0,
            answers: 0,
            own: 0,
            own_written: 0,
            begun: false,
            counted: 0,
        }
    }

    /// Adds an answer to the client behind the other frames.
    pub fn try_push_reply(&mut self, frame: Bytes) -> Result<(), Full> {
        self.make_room(frame.len())?;
        self.own += frame.len();
        self.push(frame, FrameMark::ANSWER);
        Ok(())
    }

    /// Adds an answer in parts. Other clients get the same `end`, too. `behind` may be empty.
    pub fn try_push_long_reply(
        &mut self,
        beginning: Bytes,
        end: Bytes,
        behind: Bytes,
    ) -> Result<(), Full> {
        self.make_room(beginning.len() + end.len() + behind.len())?;
        self.own += beginning.len();
        self.push(beginning, FrameMark::ANSWER);
        self.push(end, FrameMark::END);
        if !behind.is_empty() {
            self.push(behind, FrameMark::END);
        }
        Ok(())
    }

    fn make_room(&mut self, answer: usize) -> Result<(), Full> {
        if self.answers + answer > REPLY_BYTES_MAX {
            return Err(Full);
        }
        self.answers += answer;
        self.room += answer;
        Ok(())
    }

    /// Adds a frame that the client didn't ask for behind the other frames.
    pub fn try_push(&mut self, frame: Bytes, mark: FrameMark) -> Result<(), Full> {
        if self.bytes + frame.len() > self.most + self.room {
            return Err(Full);
        }
        self.push(frame, mark);
        Ok(())
    }

    fn push(&mut self, bytes: Bytes, mark: FrameMark) {
        self.bytes += bytes.len();
        let waiting = WaitingFrame { bytes, mark };
        match self.first {
            None => self.first = Some(waiting),
            Some(_) => self.rest.push_back(waiting),
        }
    }

    /// Drops the oldest of the publications that may be dropped, until a frame of this length has room and
    /// some bytes are spare. Returns how many were dropped.
    pub fn drop_oldest(&mut self, bytes: usize) -> usize {
        let spare = self.most / SPARE_PART;
        let mut wanted = (self.bytes + bytes + spare).saturating_sub(self.most + self.room);
        self.drop_if(|waiting| {
            let goes = waiting.mark == FrameMark::OLDEST && wanted > 0;
            if goes {
                wanted = wanted.saturating_sub(waiting.bytes.len());
            }
            goes
        })
    }

    /// Drops the publications that a new one with this mark replaces. Returns how many were dropped.
    pub fn drop_replaced(&mut self, mark: FrameMark) -> usize {
        self.drop_if(|waiting| mark.is_latest() && waiting.mark == mark)
    }

    /// Drops the frames for which `goes` is true, except one that is partly written. Only for frames that
    /// aren't a part of an answer.
    fn drop_if(&mut self, mut goes: impl FnMut(&WaitingFrame) -> bool) -> usize {
        let (mut count, mut bytes) = (0, 0);
        let mut stays = |waiting: &WaitingFrame| {
            let goes = goes(waiting);
            if goes {
                count += 1;
                bytes += waiting.bytes.len();
            }
            !goes
        };
        let first = self.begun || self.first.as_ref().is_none_or(&mut stays);
        self.rest.retain(stays);
        if !first {
            self.first = self.rest.pop_front();
        }
        self.bytes -= bytes;
        count
    }

    /// Drops all frames except the rest of one that is partly written, and adds `last` regardless of the
    /// limit. This is what a connection is told when it is closed because it reads too slowly.
    pub fn cut_short(&mut self, last: Bytes) {
        // A TLS socket may have sent a frame of one byte, which is a ping, before it calls it written.
        self.first.take_if(|first| !self.begun && first.bytes.len() > 1);
        let ends = self.rest.iter().take_while(|next| next.mark == FrameMark::END).count();
        self.rest.truncate(if self.first.is_some() { ends } else { 0 });
        self.bytes = self.sum(|_| true);
        self.answers = self.sum(FrameMark::is_answer);
        self.own = self.sum(|mark| mark == FrameMark::ANSWER);
        self.push(last, FrameMark::KEPT);
    }

    fn sum(&self, of: impl Fn(FrameMark) -> bool) -> usize {
        self.waiting().filter(|waiting| of(waiting.mark)).map(|waiting| waiting.bytes.len()).sum()
    }

    fn waiting(&self) -> impl Iterator<Item = &WaitingFrame> {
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
    pub fn answer_bytes(&self) -> usize {
        self.answers
    }

    /// Bytes of memory that would be free without this backlog. Frames that others hold, too, don't count.
    pub fn own_bytes(&self) -> usize {
        self.own + self.own_written as usize + self.rest.capacity() * size_of::<WaitingFrame>()
    }

    /// The frames that other backlogs may hold, too, without parts of answers.
    pub fn deliveries(&self) -> impl Iterator<Item = &Bytes> {
        let deliveries = self.waiting().filter(|waiting| !waiting.mark.is_answer());
        deliveries.map(|waiting| &waiting.bytes)
    }

    /// Calls `write` with what to write next.
    pub fn write_with<T>(&self, write: impl FnOnce(&[IoSlice<'_>]) -> T) -> T {
        match &self.first {
            Some(only) if self.rest.is_empty() => {
                write(&[IoSlice::new(&only.bytes[..only.bytes.len().min(WRITE_BYTES_MAX)])])
            }
            _ => {
                let mut left = WRITE_BYTES_MAX;
                let next = self.waiting().take(WRITE_SLICES_MAX).map_while(|waiting| {
                    let part = waiting.bytes.len().min(left);
                    left -= part;
                    (part > 0).then(|| IoSlice::new(&waiting.bytes[..part]))
                });
                write(&next.collect::<SmallVec<[_; 8]>>())
            }
        }
    }

    /// Removes the bytes that were written.
    pub fn advance(&mut self, mut written: usize) {
        if written == self.bytes && self.rest.is_empty() {
            // Nearly every write ends here.
            (self.first, self.begun, self.own_written) = (None, false, 0);
            (self.bytes, self.room, self.answers, self.own) = (0, 0, 0, 0);
            return;
        }
        self.bytes -= written.min(self.bytes);
        self.room = self.room.min(self.bytes);
        while let Some(first) = &mut self.first {
            let part = first.bytes.len().min(written);
            if first.mark.is_answer() {
                self.answers -= part;
            }
            if first.mark == FrameMark::ANSWER {
                self.own -= part;
                self.own_written += part as u32;
            }
            if part < first.bytes.len() {
                first.bytes.advance(part);
                self.begun |= part > 0;
                return;
            }
            written -= part;
            self.own_written = 0;
            self.first = self.rest.pop_front();
            self.begun = self.first.as_ref().is_some_and(|next| next.mark == FrameMark::END);
        }
        self.rest.shrink_to(IDLE_CAPACITY);
    }

    /// Moves the frames of another backlog behind those of this one.
    pub fn append(&mut self, other: Self) {
        self.room += other.room;
        self.answers += other.answers;
        self.own += other.own;
        for WaitingFrame { bytes, mark } in other.first.into_iter().chain(other.rest) {
            self.push(bytes, mark);
        }
    }
}

#[cfg(test)]
mod tests;
