//! A node's memory budget: how much it may use, and how much each category uses. Each component reports its usage here,
//! and refuses more once its share is used up. The counters are plain atomics, so no component waits for another.
mod limit;
mod metrics;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use bytes::Bytes;

pub use orbweb_protocol::headroom::Headroom;

orbweb_protocol::named_enum! {
    /// A category of memory usage.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum MemoryCategory,
    /// The category's name in metrics and the log.
    label {
        /// Streams and user records.
        Stored: "held",
        /// Operations that wait for other nodes.
        Pending: "waiting",
        /// Responses and deliveries that clients haven't read yet.
        Unsent: "unsent",
        /// Client messages and requests that have only partially arrived.
        Incoming: "arriving",
        /// Incomplete messages and queued commands of WebSocket clients that haven't finished connecting.
        Unauthenticated: "strangers",
        /// Incomplete messages and queued commands of connected clients.
        Messages: "messages",
        /// Large requests and replies of application processes on the Redis and Workerman ports.
        Ports: "ports",
        /// State that the node keeps for clients: subscriptions, filters and token claims.
        Clients: "clients",
        /// The program itself, and its connections.
        Process: "process",
    }
}

/// The share of streams, user records and pending operations, in sixteenths of the memory that the process and the
/// client state leave. The unassigned remainder is for replicated data that other nodes send before they learn that
/// this node is low on memory.
const STORAGE_SHARE: u64 = 10;
/// The share of responses and deliveries that clients haven't read, in the same unit.
const UNSENT_SHARE: u64 = 2;
/// The share of partially received messages and requests, in the same unit.
const INCOMING_SHARE: u64 = 1;
/// The share of incomplete messages and queued commands of unauthenticated clients, in the same unit. Anyone can start
/// a message, so connected clients have a separate share of the same size.
const MESSAGES_SHARE: u64 = 1;
/// The share of the program and the client state, in sixteenths of `memory_max`. The rest is reserved for data.
const PROCESS_SHARE: u64 = 12;
/// The total usage above which no more client state is accepted, in sixteenths of `memory_max`. The rest is for the
/// traffic of clients that are already connected.
const CLIENT_ADMISSION_SHARE: u64 = 14;

/// The memory budget of one node. Clones share the same budget.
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

    /// How many bytes a category uses.
    pub fn used_by(&self, category: MemoryCategory) -> u64 {
        self.0.used[category as usize].load(Ordering::Relaxed)
    }

    /// Sets how many bytes a category uses.
    pub fn set_used(&self, category: MemoryCategory, bytes: u64) {
        self.0.used[category as usize].store(bytes, Ordering::Relaxed);
    }

    /// Bytes that streams, user records and pending operations may use together.
    pub fn storage_capacity(&self) -> u64 {
        self.share(STORAGE_SHARE)
    }

    /// Sets the node's headroom for more stored data.
    pub fn set_headroom(&self, headroom: Headroom) {
        self.0.headroom.store(headroom as u8, Ordering::Relaxed);
    }

    /// The node's headroom for more stored data.
    pub fn headroom(&self) -> Headroom {
        Headroom::ALL[usize::from(self.0.headroom.load(Ordering::Relaxed))]
    }

    /// Whether the node is low on memory and refuses some data that it would have to store.
    pub fn is_low(&self) -> bool {
        self.headroom().is_low_on_memory()
    }

    /// Whether this many more bytes may be buffered for clients to read.
    pub fn has_unsent_capacity(&self, bytes: usize) -> bool {
        self.used_by(MemoryCategory::Unsent).saturating_add(bytes as u64)
            <= self.capacity_of(MemoryCategory::Unsent)
    }

    /// Creates a tracker for the bytes that the clients of one thread haven't read yet.
    pub fn unsent_tracker(&self) -> MemoryTracker {
        MemoryTracker {
            memory: self.clone(),
            category: MemoryCategory::Unsent,
            bytes: 0,
            reported: 0,
        }
    }

    /// Creates a tracker for partially received messages and requests. Add bytes with [`MemoryTracker::try_add`].
    pub fn incoming_tracker(&self) -> MemoryTracker {
        MemoryTracker {
            memory: self.clone(),
            category: MemoryCategory::Incoming,
            bytes: 0,
            reported: 0,
        }
    }

    /// Converts a buffer into `Bytes` that count as unsent until their last reference is dropped.
    pub fn track_unsent(&self, mut bytes: Vec<u8>) -> Bytes {
        bytes.shrink_to_fit();
        self.charge(MemoryCategory::Unsent, bytes.len()).attach_to(bytes)
    }

    /// Bytes that a category may use.
    fn capacity_of(&self, category: MemoryCategory) -> u64 {
        match category {
            MemoryCategory::Stored | MemoryCategory::Pending => self.storage_capacity(),
            MemoryCategory::Unsent => self.share(UNSENT_SHARE),
            MemoryCategory::Incoming => self.share(INCOMING_SHARE),
            MemoryCategory::Unauthenticated | MemoryCategory::Messages => {
                self.share(MESSAGES_SHARE)
            }
            // A value may be larger than any fixed share, so the ports borrow what other categories leave unused. Half
            // of the free storage remains for the data that their requests write.
            MemoryCategory::Ports => {
                let unused = |it| self.capacity_of(it).saturating_sub(self.used_by(it));
                let storage = unused(MemoryCategory::Stored);
                unused(MemoryCategory::Incoming)
                    + unused(MemoryCategory::Unsent)
                    + storage.saturating_sub(self.used_by(MemoryCategory::Pending)) / 2
            }
            MemoryCategory::Clients => self.client_capacity(),
            MemoryCategory::Process => self.max(),
        }
    }

    /// Bytes available for client state. Existing connections and data reduce it.
    fn client_capacity(&self) -> u64 {
        let sum = |categories: &[MemoryCategory]| {
            categories.iter().map(|category| self.used_by(*category)).sum::<u64>()
        };
        let remaining =
            |sixteenths: u64, used: u64| (self.max() / 16 * sixteenths).saturating_sub(used);
        let data = sum(&[MemoryCategory::Stored, MemoryCategory::Pending, MemoryCategory::Process]);
        remaining(PROCESS_SHARE, self.used_by(MemoryCategory::Process))
            .min(remaining(CLIENT_ADMISSION_SHARE, data))
    }

    /// Whether the node can keep this many more bytes of client state.
    pub fn has_client_capacity(&self, bytes: usize) -> bool {
        self.used_by(MemoryCategory::Clients).saturating_add(bytes as u64) <= self.client_capacity()
    }

    /// Whether the node can keep this many more bytes of client state that it could do without. That leaves half of the
    /// capacity for new clients and subscriptions.
    pub fn has_client_cache_capacity(&self, bytes: usize) -> bool {
        self.used_by(MemoryCategory::Clients).saturating_add(bytes as u64)
            <= self.client_capacity() / 2
    }

    /// Creates an empty tracker for a category.
    pub fn tracker(&self, category: MemoryCategory) -> MemoryTracker {
        MemoryTracker { memory: self.clone(), category, bytes: 0, reported: 0 }
    }

    /// Counts bytes as client state until their last reference is dropped. Small buffers aren't tracked: the estimate
    /// per connection covers them.
    pub fn track_client_bytes(&self, bytes: Bytes) -> Bytes {
        if bytes.len() < TRACKED_BYTES_MIN {
            bytes
        } else {
            self.charge_clients(allocated_bytes(bytes.len())).attach_to(bytes)
        }
    }

    /// Counts this many bytes as client state until the returned tracker is dropped.
    pub fn charge_clients(&self, bytes: usize) -> MemoryTracker {
        self.charge(MemoryCategory::Clients, bytes)
    }

    /// Reports the bytes immediately, because many small trackers may each stay below the report threshold.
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

/// An unbounded budget, for a gateway that runs without a node.
impl Default for MemoryBudget {
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

/// The memory that a buffer of this length takes at most. The allocator has four size classes for each power of two,
/// so it rounds up by as much as a quarter.
pub fn allocated_bytes(len: usize) -> usize {
    len.next_multiple_of((len.next_power_of_two() / 8).max(16))
}

/// Client state smaller than this many bytes needs no tracker of its own.
const TRACKED_BYTES_MIN: usize = 256;
/// A tracker reports when its count differs from its last report by this many bytes.
const REPORT_THRESHOLD: u64 = 64 * 1024;

/// Tracks the bytes that one thread uses in a category. It reports to the budget in batches, so that threads rarely
/// touch the same cache line. Dropping it releases its bytes.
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

    /// Counts more bytes as in use if the category has capacity for them, and returns whether it has. They are reported
    /// immediately, so that many small trackers can't exceed the category's share.
    pub fn try_add(&mut self, bytes: usize) -> bool {
        self.bytes += bytes as u64;
        let has_capacity = self.is_within_capacity();
        if !has_capacity {
            self.bytes -= bytes as u64;
            self.report(0);
        }
        has_capacity
    }

    /// Releases bytes.
    pub fn sub(&mut self, bytes: usize) {
        debug_assert!(self.bytes >= bytes as u64, "released more bytes than were added");
        self.bytes = self.bytes.saturating_sub(bytes as u64);
        self.report(REPORT_THRESHOLD);
    }

    /// Whether the category is within its share, including all bytes of this tracker.
    pub fn is_within_capacity(&mut self) -> bool {
        self.report(0);
        self.memory.used_by(self.category) <= self.memory.capacity_of(self.category)
    }

    /// Wraps a buffer in `Bytes` that keep this tracker alive until their last reference is dropped.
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

    /// Whether this tracker uses at most its fair share, if the category is divided equally among `consumers`.
    pub fn is_within_fair_share(&self, consumers: usize) -> bool {
        self.bytes <= self.memory.capacity_of(self.category) / consumers.max(1) as u64
    }

    /// Bytes in use.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reports to the budget if the count has changed by at least `threshold` bytes.
    fn report(&mut self, threshold: u64) {
        if self.bytes.abs_diff(self.reported) < threshold {
            return;
        }
        let used = &self.memory.0.used[self.category as usize];
        // If the count has decreased, the difference wraps around, and so does the sum.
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
        assert!(!memory.has_unsent_capacity(1), "the process alone exceeds the budget");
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
