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
    pub enum MemoryCategory,
    /// The part as metrics and the log name it.
    label {
        /// Streams and records of users.
        Stored: "held",
        /// Operations that wait for other nodes.
        Pending: "waiting",
        /// Answers and deliveries that clients haven't read yet.
        Unsent: "unsent",
        /// Messages and requests of clients whose end hasn't come yet.
        Incoming: "arriving",
        /// Unfinished messages of WebSocket clients that haven't connected yet, and their commands that wait.
        Unauthenticated: "strangers",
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
const STORAGE_SHARE: u64 = 10;
/// The share of answers and deliveries that clients haven't read, in sixteenths of the same.
const UNSENT_SHARE: u64 = 2;
/// The share of messages and requests that haven't come to their end, in sixteenths of the same.
const INCOMING_SHARE: u64 = 1;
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
pub struct MemoryBudget(Arc<BudgetState>);

#[derive(Debug)]
struct BudgetState {
    max: u64,
    used: [AtomicU64; MemoryCategory::ALL.len()],
    headroom: AtomicU8,
}

impl MemoryBudget {
    /// A budget of `max` bytes.
    pub fn new(max: u64) -> Self {
        Self(Arc::new(BudgetState { max, used: Default::default(), headroom: AtomicU8::new(0) }))
    }

    /// The budget of this process: `configured`, or else three quarters of the memory of the
    /// container or the machine.
    pub fn for_process(configured: Option<u64>) -> Self {
        Self::new(configured.unwrap_or_else(|| limit::available() / 4 * 3))
    }

    /// How many bytes the node may use.
    pub fn max(&self) -> u64 {
        self.0.max
    }

    /// How many bytes a part takes.
    pub fn used_by(&self, category: MemoryCategory) -> u64 {
        self.0.used[category as usize].load(Ordering::Relaxed)
    }

    /// Notes how many bytes a part takes.
    pub fn set_used(&self, category: MemoryCategory, bytes: u64) {
        self.0.used[category as usize].store(bytes, Ordering::Relaxed);
    }

    /// Bytes that streams, records and waiting operations may take together.
    pub fn storage_capacity(&self) -> u64 {
        self.share(STORAGE_SHARE)
    }

    /// Notes whether the node has room for more data that it must keep.
    pub fn set_headroom(&self, headroom: Headroom) {
        self.0.headroom.store(headroom as u8, Ordering::Relaxed);
    }

    /// Whether the node has room for more data that it must keep.
    pub fn headroom(&self) -> Headroom {
        Headroom::ALL[usize::from(self.0.headroom.load(Ordering::Relaxed))]
    }

    /// Whether the node refuses some data that it would have to keep.
    pub fn is_low(&self) -> bool {
        self.headroom().is_low_on_memory()
    }

    /// Whether so many more bytes may wait for clients to read them.
    pub fn has_unsent_capacity(&self, bytes: usize) -> bool {
        self.used_by(MemoryCategory::Unsent).saturating_add(bytes as u64)
            <= self.capacity_of(MemoryCategory::Unsent)
    }

    /// A meter for the bytes that clients of one thread haven't read yet.
    pub fn unsent_tracker(&self) -> MemoryTracker {
        MemoryTracker {
            memory: self.clone(),
            category: MemoryCategory::Unsent,
            bytes: 0,
            reported: 0,
        }
    }

    /// A meter for the bytes of messages and requests whose end hasn't come yet. Take them by [`MemoryTracker::try_add`].
    pub fn incoming_tracker(&self) -> MemoryTracker {
        MemoryTracker {
            memory: self.clone(),
            category: MemoryCategory::Incoming,
            bytes: 0,
            reported: 0,
        }
    }

    /// Makes bytes that count as unsent as long as anybody holds them.
    pub fn track_unsent(&self, mut bytes: Vec<u8>) -> Bytes {
        bytes.shrink_to_fit();
        self.charge(MemoryCategory::Unsent, bytes.len()).attach_to(bytes)
    }

    /// Bytes that a part may take.
    fn capacity_of(&self, category: MemoryCategory) -> u64 {
        match category {
            MemoryCategory::Stored | MemoryCategory::Pending => self.storage_capacity(),
            MemoryCategory::Unsent => self.share(UNSENT_SHARE),
            MemoryCategory::Incoming => self.share(INCOMING_SHARE),
            MemoryCategory::Unauthenticated | MemoryCategory::Messages => {
                self.share(MESSAGES_SHARE)
            }
            MemoryCategory::Clients => self.client_capacity(),
            MemoryCategory::Process => self.max(),
        }
    }

    /// Bytes that clients may have the node keep. Connections and data that are there already leave less.
    fn client_capacity(&self) -> u64 {
        let sum = |categories: &[MemoryCategory]| {
            categories.iter().map(|category| self.used_by(*category)).sum::<u64>()
        };
        let remaining =
            |sixteenths: u64, used: u64| (self.max() / 16 * sixteenths).saturating_sub(used);
        let data = sum(&[MemoryCategory::Stored, MemoryCategory::Pending, MemoryCategory::Process]);
        remaining(PROCESS_SHARE, self.used_by(MemoryCategory::Process))
            .min(remaining(FULL_SHARE, data))
    }

    /// Whether clients may have the node keep so many more bytes.
    pub fn has_client_capacity(&self, bytes: usize) -> bool {
        self.used_by(MemoryCategory::Clients).saturating_add(bytes as u64) <= self.client_capacity()
    }

    /// A meter for a part.
    pub fn tracker(&self, category: MemoryCategory) -> MemoryTracker {
        MemoryTracker { memory: self.clone(), category, bytes: 0, reported: 0 }
    }

    /// Counts bytes that a client has the node keep, as long as anybody holds them. Short ones are a part of what a
    /// connection takes.
    pub fn track_client_bytes(&self, bytes: Bytes) -> Bytes {
        if bytes.len() < TRACKED_BYTES_MIN {
            bytes
        } else {
            self.charge_clients(bytes.len()).attach_to(bytes)
        }
    }

    /// Counts as many bytes that a client has the node keep, until the meter is dropped.
    pub fn charge_clients(&self, bytes: usize) -> MemoryTracker {
        self.charge(MemoryCategory::Clients, bytes)
    }

    /// The budget learns of them at once, because many small meters may each have less than a step.
    fn charge(&self, category: MemoryCategory, bytes: usize) -> MemoryTracker {
        let mut tracker = self.tracker(category);
        tracker.bytes = bytes as u64;
        tracker.report(0);
        tracker
    }

    fn share(&self, sixteenths: u64) -> u64 {
        let process = self.used_by(MemoryCategory::Process) + self.used_by(MemoryCategory::Clients);
        self.max().saturating_sub(process) / 16 * sixteenths
    }
}

/// A budget without a bound, for a gateway that runs without a node.
impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

/// Longest bytes that need no meter of their own when a client has the node keep them.
const TRACKED_BYTES_MIN: usize = 256;
/// How many bytes a meter may differ from what it last told.
const REPORT_THRESHOLD: u64 = 64 * 1024;

/// The bytes that one thread adds to a part. It tells the budget in steps, so that threads seldom touch
/// the same cache line. When it is dropped, its bytes are free.
#[derive(Debug)]
pub struct MemoryTracker {
    memory: MemoryBudget,
    category: MemoryCategory,
    bytes: u64,
    reported: u64,
}

impl MemoryTracker {
    /// Counts more bytes as in use.
    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.report(REPORT_THRESHOLD);
    }

    /// Counts more bytes as in use if the part has room for them, and returns whether it has. The budget learns of them
    /// at once, so that many small meters can't take more than the part may.
    pub fn try_add(&mut self, bytes: usize) -> bool {
        self.bytes += bytes as u64;
        let has_capacity = self.is_within_capacity();
        if !has_capacity {
            self.bytes -= bytes as u64;
            self.report(0);
        }
        has_capacity
    }

    /// Counts bytes as free again.
    pub fn sub(&mut self, bytes: usize) {
        debug_assert!(self.bytes >= bytes as u64, "only what was added is free again");
        self.bytes = self.bytes.saturating_sub(bytes as u64);
        self.report(REPORT_THRESHOLD);
    }

    /// Whether its part is within its share, all bytes of this meter included.
    pub fn is_within_capacity(&mut self) -> bool {
        self.report(0);
        self.memory.used_by(self.category) <= self.memory.capacity_of(self.category)
    }

    /// Makes bytes that this meter counts as long as anybody holds them.
    pub fn attach_to(self, bytes: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        struct TrackedBytes<B> {
            bytes: B,
            _tracker: MemoryTracker,
        }
        impl<B: AsRef<[u8]>> AsRef<[u8]> for TrackedBytes<B> {
            fn as_ref(&self) -> &[u8] {
                self.bytes.as_ref()
            }
        }
        Bytes::from_owner(TrackedBytes { bytes, _tracker: self })
    }

    /// Whether this meter has no more than one of so many equal parts of the share.
    pub fn is_within_fair_share(&self, consumers: usize) -> bool {
        self.bytes <= self.memory.capacity_of(self.category) / consumers.max(1) as u64
    }

    /// Bytes in use.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Tells the budget if the difference is at least `threshold` bytes.
    fn report(&mut self, threshold: u64) {
        if self.bytes.abs_diff(self.reported) < threshold {
            return;
        }
        let used = &self.memory.0.used[self.category as usize];
        // If the number has become smaller, the difference wraps around, and so does the sum.
        used.fetch_add(self.bytes.wrapping_sub(self.reported), Ordering::Relaxed);
        self.reported = self.bytes;
    }
}

impl Drop for MemoryTracker {
    fn drop(&mut self) {
        self.bytes = 0;
        self.report(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_category_has_a_share_of_what_the_process_leaves() {
        let memory = MemoryBudget::new(17 << 20);
        memory.set_used(MemoryCategory::Process, 1 << 20);
        assert_eq!(memory.storage_capacity(), 10 << 20);
        assert!(memory.has_unsent_capacity(2 << 20) && !memory.has_unsent_capacity((2 << 20) + 1));
        memory.set_used(MemoryCategory::Process, 20 << 20);
        assert!(!memory.has_unsent_capacity(1), "the process alone takes more than it may");
    }

    #[test]
    fn trackers_report_in_batches_and_release_their_bytes_on_drop() {
        let memory = MemoryBudget::new(1 << 30);
        let (mut one, mut other) = (memory.unsent_tracker(), memory.unsent_tracker());
        one.add(1_000);
        assert_eq!((one.bytes(), memory.used_by(MemoryCategory::Unsent)), (1_000, 0));
        one.add(100_000);
        other.add(200_000);
        assert_eq!(memory.used_by(MemoryCategory::Unsent), 301_000);
        other.sub(150_000);
        assert_eq!(memory.used_by(MemoryCategory::Unsent), 151_000);
        drop(one);
        assert_eq!(memory.used_by(MemoryCategory::Unsent), 50_000);
        drop(other);
        assert_eq!(memory.used_by(MemoryCategory::Unsent), 0);
    }

    #[test]
    fn incomplete_messages_stay_within_their_share_however_many_there_are() {
        let memory = MemoryBudget::new(16 << 20);
        let mut trackers: Vec<_> = (0..2_000).map(|_| memory.incoming_tracker()).collect();
        let accepted = trackers
            .iter_mut()
            .map(|tracker| tracker.try_add(1 << 10))
            .filter(|accepted| *accepted);
        assert_eq!(
            (accepted.count(), memory.used_by(MemoryCategory::Incoming)),
            (1 << 10, 1 << 20)
        );
        trackers[0].sub(1 << 10);
        drop(trackers.split_off(1));
        assert!(trackers[0].try_add(1 << 20) && !trackers[0].try_add(1));
    }

    #[test]
    fn an_unbounded_budget_always_has_capacity() {
        let memory = MemoryBudget::default();
        assert!(memory.incoming_tracker().try_add(1 << 40));
        memory.set_used(MemoryCategory::Stored, 1 << 50);
        assert!(memory.has_unsent_capacity(1 << 50));
        assert_eq!(Headroom::Enough.updated(1 << 50, memory.storage_capacity()), Headroom::Enough);
    }

    #[test]
    fn the_headroom_is_shared_by_all_clones() {
        let memory = MemoryBudget::new(1 << 30);
        assert!(!memory.is_low());
        for headroom in Headroom::ALL {
            memory.clone().set_headroom(headroom);
            assert_eq!(memory.headroom(), headroom);
            assert_eq!(memory.is_low(), [Headroom::Low, Headroom::Exhausted].contains(&headroom));
        }
    }
}
