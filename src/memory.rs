//! The memory budget of a node: how much it may use, and how much each part takes. Each part reports here,
//! and refuses more once its share is used up. The counters are plain atomics, so no part waits for another.
mod limit;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use bytes::Bytes;

pub use orbweb_cores::ownership::headroom::Headroom;

orbweb_cores::named_enum! {
    /// A part of the node that takes memory.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum MemoryPart,
    /// The part as metrics and the log name it.
    word {
        /// Streams and records of users.
        Held: "held",
        /// Operations that wait for other nodes.
        Waiting: "waiting",
        /// Answers and deliveries that clients haven't read yet.
        Unsent: "unsent",
        /// Messages and requests of clients whose end hasn't come yet.
        Arriving: "arriving",
        /// Unfinished messages of WebSocket clients that haven't connected yet, and their commands that wait.
        Strangers: "strangers",
        /// The same of clients that have.
        Messages: "messages",
        /// Data that the node keeps for clients: subscriptions, filters, what their tokens say.
        Clients: "clients",
        /// The program itself, and its connections.
        Process: "process",
    }
}

/// The share of streams, records and waiting operations, in sixteenths of what the process itself and its
/// clients leave. The part that has no share is for copies that other nodes send before they learn that
/// this one is short of memory.
const KEPT_SHARE: u64 = 10;
/// The share of answers and deliveries that clients haven't read, in sixteenths of the same.
const UNSENT_SHARE: u64 = 2;
/// The share of messages and requests that haven't come to their end, in sixteenths of the same.
const ARRIVING_SHARE: u64 = 1;
/// The share of unfinished messages and waiting commands of clients that haven't connected yet, in sixteenths of the
/// same. Anybody can begin a message, so those of connected clients have as large a share of their own.
const MESSAGES_SHARE: u64 = 1;
/// The share of the program and of what clients have it keep, in sixteenths of `memory_max`. The rest stays for data.
const PROCESS_SHARE: u64 = 12;
/// The share of everything at which clients can't have the node keep more, in sixteenths of `memory_max`. The rest is
/// for what already connected clients send and read.
const FULL_SHARE: u64 = 14;

/// The budget of one node; see the module. A clone is the same budget.
#[derive(Clone, Debug)]
pub struct Memory(Arc<Budget>);

#[derive(Debug)]
struct Budget {
    max: u64,
    used: [AtomicU64; MemoryPart::ALL.len()],
    room: AtomicU8,
}

impl Memory {
    /// A budget of `max` bytes.
    pub fn new(max: u64) -> Self {
        Self(Arc::new(Budget { max, used: Default::default(), room: AtomicU8::new(0) }))
    }

    /// The budget of this process: `configured`, or else three quarters of the memory of the
    /// container or the machine.
    pub fn of_process(configured: Option<u64>) -> Self {
        Self::new(configured.unwrap_or_else(|| limit::available() / 4 * 3))
    }

    /// How many bytes the node may use.
    pub fn max(&self) -> u64 {
        self.0.max
    }

    /// How many bytes a part takes.
    pub fn used_by(&self, part: MemoryPart) -> u64 {
        self.0.used[part as usize].load(Ordering::Relaxed)
    }

    /// Notes how many bytes a part takes.
    pub fn set(&self, part: MemoryPart, bytes: u64) {
        self.0.used[part as usize].store(bytes, Ordering::Relaxed);
    }

    /// Bytes that streams, records and waiting operations may take together.
    pub fn room_to_keep(&self) -> u64 {
        self.share(KEPT_SHARE)
    }

    /// Notes whether the node has room for more data that it must keep.
    pub fn set_room(&self, room: Headroom) {
        self.0.room.store(room as u8, Ordering::Relaxed);
    }

    /// Whether the node has room for more data that it must keep.
    pub fn room(&self) -> Headroom {
        Headroom::ALL[usize::from(self.0.room.load(Ordering::Relaxed))]
    }

    /// Whether the node refuses some data that it would have to keep.
    pub fn is_short(&self) -> bool {
        self.room().is_short()
    }

    /// Whether so many more bytes may wait for clients to read them.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.used_by(MemoryPart::Unsent).saturating_add(bytes as u64)
            <= self.room_of(MemoryPart::Unsent)
    }

    /// A meter for the bytes that clients of one thread haven't read yet.
    pub fn unsent(&self) -> Meter {
        Meter { memory: self.clone(), part: MemoryPart::Unsent, bytes: 0, told: 0 }
    }

    /// A meter for the bytes of messages and requests whose end hasn't come yet. Take them by [`Meter::try_add`].
    pub fn arriving(&self) -> Meter {
        Meter { memory: self.clone(), part: MemoryPart::Arriving, bytes: 0, told: 0 }
    }

    /// Makes bytes that count as unsent as long as anybody holds them.
    pub fn counted(&self, mut bytes: Vec<u8>) -> Bytes {
        bytes.shrink_to_fit();
        self.taken_by(MemoryPart::Unsent, bytes.len()).hold(bytes)
    }

    /// Bytes that a part may take.
    fn room_of(&self, part: MemoryPart) -> u64 {
        match part {
            MemoryPart::Held | MemoryPart::Waiting => self.room_to_keep(),
            MemoryPart::Unsent => self.share(UNSENT_SHARE),
            MemoryPart::Arriving => self.share(ARRIVING_SHARE),
            MemoryPart::Strangers | MemoryPart::Messages => self.share(MESSAGES_SHARE),
            MemoryPart::Clients => self.room_for_clients(),
            MemoryPart::Process => self.max(),
        }
    }

    /// Bytes that clients may have the node keep. Connections and data that are there already leave less.
    fn room_for_clients(&self) -> u64 {
        let sum = |parts: &[MemoryPart]| parts.iter().map(|part| self.used_by(*part)).sum::<u64>();
        let left = |sixteenths: u64, used: u64| (self.max() / 16 * sixteenths).saturating_sub(used);
        let data = sum(&[MemoryPart::Held, MemoryPart::Waiting, MemoryPart::Process]);
        left(PROCESS_SHARE, self.used_by(MemoryPart::Process)).min(left(FULL_SHARE, data))
    }

    /// Whether clients may have the node keep so many more bytes.
    pub fn has_room_for_client(&self, bytes: usize) -> bool {
        self.used_by(MemoryPart::Clients).saturating_add(bytes as u64) <= self.room_for_clients()
    }

    /// A meter for a part.
    pub fn meter(&self, part: MemoryPart) -> Meter {
        Meter { memory: self.clone(), part, bytes: 0, told: 0 }
    }

    /// Counts bytes that a client has the node keep, as long as anybody holds them. Short ones are a part of what a
    /// connection takes.
    pub fn kept(&self, bytes: Bytes) -> Bytes {
        if bytes.len() < SHORT_BYTES { bytes } else { self.taken(bytes.len()).hold(bytes) }
    }

    /// Counts as many bytes that a client has the node keep, until the meter is dropped.
    pub fn taken(&self, bytes: usize) -> Meter {
        self.taken_by(MemoryPart::Clients, bytes)
    }

    /// The budget learns of them at once, because many small meters may each have less than a step.
    fn taken_by(&self, part: MemoryPart, bytes: usize) -> Meter {
        let mut meter = self.meter(part);
        meter.bytes = bytes as u64;
        meter.tell(0);
        meter
    }

    fn share(&self, sixteenths: u64) -> u64 {
        let process = self.used_by(MemoryPart::Process) + self.used_by(MemoryPart::Clients);
        self.max().saturating_sub(process) / 16 * sixteenths
    }
}

/// A budget without a bound, for a gateway that runs without a node.
impl Default for Memory {
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

/// Longest bytes that need no meter of their own when a client has the node keep them.
const SHORT_BYTES: usize = 256;
/// How many bytes a meter may differ from what it last told.
const STEP: u64 = 64 * 1024;

/// The bytes that one thread adds to a part. It tells the budget in steps, so that threads seldom touch
/// the same cache line. When it is dropped, its bytes are free.
#[derive(Debug)]
pub struct Meter {
    memory: Memory,
    part: MemoryPart,
    bytes: u64,
    told: u64,
}

impl Meter {
    /// Counts more bytes as in use.
    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.tell(STEP);
    }

    /// Counts more bytes as in use if the part has room for them, and returns whether it has. The budget learns of them
    /// at once, so that many small meters can't take more than the part may.
    pub fn try_add(&mut self, bytes: usize) -> bool {
        self.bytes += bytes as u64;
        let fits = self.fits();
        if !fits {
            self.bytes -= bytes as u64;
            self.tell(0);
        }
        fits
    }

    /// Counts bytes as free again.
    pub fn sub(&mut self, bytes: usize) {
        debug_assert!(self.bytes >= bytes as u64, "only what was added is free again");
        self.bytes = self.bytes.saturating_sub(bytes as u64);
        self.tell(STEP);
    }

    /// Whether its part is within its share, all bytes of this meter included.
    pub fn fits(&mut self) -> bool {
        self.tell(0);
        self.memory.used_by(self.part) <= self.memory.room_of(self.part)
    }

    /// Makes bytes that this meter counts as long as anybody holds them.
    pub fn hold(self, bytes: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        struct MeteredBytes<B> {
            bytes: B,
            _meter: Meter,
        }
        impl<B: AsRef<[u8]>> AsRef<[u8]> for MeteredBytes<B> {
            fn as_ref(&self) -> &[u8] {
                self.bytes.as_ref()
            }
        }
        Bytes::from_owner(MeteredBytes { bytes, _meter: self })
    }

    /// Whether this meter has no more than one of so many equal parts of the share.
    pub fn is_modest(&self, parts: usize) -> bool {
        self.bytes <= self.memory.room_of(self.part) / parts.max(1) as u64
    }

    /// Bytes in use.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Tells the budget if the difference is at least `step` bytes.
    fn tell(&mut self, step: u64) {
        if self.bytes.abs_diff(self.told) < step {
            return;
        }
        let used = &self.memory.0.used[self.part as usize];
        // If the number has become smaller, the difference wraps around, and so does the sum.
        used.fetch_add(self.bytes.wrapping_sub(self.told), Ordering::Relaxed);
        self.told = self.bytes;
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.bytes = 0;
        self.tell(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_has_a_share_of_what_the_process_leaves() {
        let memory = Memory::new(17 << 20);
        memory.set(MemoryPart::Process, 1 << 20);
        assert_eq!(memory.room_to_keep(), 10 << 20);
        assert!(memory.has_room(2 << 20) && !memory.has_room((2 << 20) + 1));
        memory.set(MemoryPart::Process, 20 << 20);
        assert!(!memory.has_room(1), "the process alone takes more than it may");
    }

    #[test]
    fn meters_tell_in_steps_and_free_what_they_held() {
        let memory = Memory::new(1 << 30);
        let (mut one, mut other) = (memory.unsent(), memory.unsent());
        one.add(1_000);
        assert_eq!((one.bytes(), memory.used_by(MemoryPart::Unsent)), (1_000, 0));
        one.add(100_000);
        other.add(200_000);
        assert_eq!(memory.used_by(MemoryPart::Unsent), 301_000);
        other.sub(150_000);
        assert_eq!(memory.used_by(MemoryPart::Unsent), 151_000);
        drop(one);
        assert_eq!(memory.used_by(MemoryPart::Unsent), 50_000);
        drop(other);
        assert_eq!(memory.used_by(MemoryPart::Unsent), 0);
    }

    #[test]
    fn unfinished_messages_have_a_share_however_many_there_are() {
        let memory = Memory::new(16 << 20);
        let mut meters: Vec<_> = (0..2_000).map(|_| memory.arriving()).collect();
        let taken = meters.iter_mut().map(|meter| meter.try_add(1 << 10)).filter(|taken| *taken);
        assert_eq!((taken.count(), memory.used_by(MemoryPart::Arriving)), (1 << 10, 1 << 20));
        meters[0].sub(1 << 10);
        drop(meters.split_off(1));
        assert!(meters[0].try_add(1 << 20) && !meters[0].try_add(1));
    }

    #[test]
    fn a_node_without_a_bound_has_room() {
        let memory = Memory::default();
        assert!(memory.arriving().try_add(1 << 40));
        memory.set(MemoryPart::Held, 1 << 50);
        assert!(memory.has_room(1 << 50));
        assert_eq!(Headroom::Enough.after(1 << 50, memory.room_to_keep()), Headroom::Enough);
    }

    #[test]
    fn the_room_is_told_to_all_threads() {
        let memory = Memory::new(1 << 30);
        assert!(!memory.is_short());
        for room in Headroom::ALL {
            memory.clone().set_room(room);
            assert_eq!(memory.room(), room);
            assert_eq!(memory.is_short(), [Headroom::Little, Headroom::No].contains(&room));
        }
    }
}
