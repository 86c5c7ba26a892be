//! A stream: the ordered publications of one channel or inbox, bounded by size and TTL. It is part of a slot's data and
//! knows nothing about nodes or requests.
//!
//! A *branch* is one sequence of a channel's publications, and each publication has a position on it. If several owners
//! append to the channel during a network partition, their branches diverge.
mod continuation;
mod entry;
mod forks;
mod merge;
mod read;
mod removal;
mod unknown_beginning;

use std::collections::{HashMap, VecDeque};

use crate::mutant::{Rule, is_disabled};
pub use entry::Entry;
use forks::Forks;
pub use forks::{FORK_POSITIONS_MAX, FORKS_MAX, is_loss_marker};
pub use merge::MergeOutcome;
use orbweb_primitives::memory_size::{ALLOC_OVERHEAD, MemorySize};
use orbweb_protocol::channel::ChannelOptions;
use orbweb_protocol::ids::{Position, StreamEpoch};
use orbweb_protocol::message::OperationId;
pub use orbweb_protocol::message::{READ_BYTES_MAX, READ_LEN_MAX};
use orbweb_protocol::peer::EpochStart;
use orbweb_protocol::time::{Millis, PARKED_TIMEOUT_MS};
use orbweb_protocol::user::Stamp;
pub use read::{CATCH_UP_BYTES_MAX, CATCH_UP_LEN_MAX, Resume};

/// Maximum number of epochs in an epoch history. Each owner change adds one, so a position can resume across this many
/// changes.
pub const EPOCH_HISTORY_LEN_MAX: usize = 256;
/// A pull lists the ends of this many earlier epochs of a stream: one for each recent change of owner.
const LISTED_EPOCHS_MAX: usize = 4;
/// It lists them only for a stream with this many payload bytes, so that it stays far smaller than the data.
const LISTED_STREAM_BYTES_MIN: usize = 16 << 10;
/// Hard limit on the publications in a stream, regardless of configuration. That is about 100 MB of small ones.
pub const HISTORY_SIZE_MAX: u32 = 1_000_000;
/// The capacity, in entries, that an empty stream may keep allocated.
const CAPACITY_MIN: usize = 4;

/// The ordered publications of one channel or inbox. Streams with the same content are equal.
#[derive(Clone, Debug)]
pub struct Stream {
    options: ChannelOptions,
    /// The epochs of the branch with their first offsets, oldest first.
    epoch_history: Vec<EpochStart>,
    entries: VecDeque<Entry>,
    /// Total size of the entries' messages.
    payload_bytes: usize,
    last_offset: u64,
    /// Publications up to this offset are no longer retained.
    dropped_up_to: u64,
    /// Publications up to this offset are committed.
    committed: u64,
    /// When the stream last had a publication or interest.
    touched_at: Millis,
    /// Whether replicated data arrived since the last local append. The next publication then starts a new epoch.
    /// Otherwise, after an older replica has come back, it could get a position that was already assigned.
    needs_new_epoch: bool,
    forks: Forks,
    /// Positions before this offset can't resume: another branch had dropped publications there, and is no longer
    /// tracked as a fork.
    min_resume_offset: u64,
}

impl PartialEq for Stream {
    fn eq(&self, other: &Self) -> bool {
        (&self.options, &self.epoch_history, &self.entries)
            == (&other.options, &other.epoch_history, &other.entries)
            && (self.last_offset, self.dropped_up_to, self.committed)
                == (other.last_offset, other.dropped_up_to, other.committed)
            && (&self.forks, self.min_resume_offset) == (&other.forks, other.min_resume_offset)
    }
}

impl Stream {
    /// Creates an empty stream whose first epoch is `epoch`.
    pub fn new(options: ChannelOptions, epoch: StreamEpoch, now: Millis) -> Self {
        Self {
            options,
            epoch_history: vec![EpochStart { epoch: initial_epoch(epoch), first: 1 }],
            entries: VecDeque::new(),
            payload_bytes: 0,
            last_offset: 0,
            dropped_up_to: 0,
            committed: 0,
            touched_at: now,
            needs_new_epoch: false,
            forks: Forks::default(),
            min_resume_offset: 0,
        }
    }

    /// The last position, committed or not.
    pub fn position(&self) -> Position {
        Position { epoch: self.epoch(), offset: self.last_offset }
    }

    /// The last committed position. For clients and requesters, the stream ends here.
    pub fn committed(&self) -> Position {
        self.position_at(self.committed)
    }

    /// Whether a stream that a later owner creates under `epoch` replaces this one. It does if nothing was ever
    /// published here.
    pub fn is_superseded_by(&self, epoch: StreamEpoch) -> bool {
        self.last_offset == 0 && self.epoch() < epoch
    }

    /// Restarts the stream under a later owner's epoch; see [`Stream::is_superseded_by`]. A position on the old branch can
    /// still resume, because a client there has seen nothing.
    pub fn restart(&mut self, options: ChannelOptions, epoch: StreamEpoch, now: Millis) {
        let Self { epoch_history, forks, .. } =
            std::mem::replace(self, Self::new(options, epoch, now));
        self.forks = forks;
        self.record_fork(&epoch_history, &VecDeque::new(), 0, false);
    }

    /// Marks the publications up to `offset` as committed.
    pub fn commit(&mut self, offset: u64) {
        self.committed = self.committed.max(offset.min(self.last_offset));
        self.trim();
    }

    /// Publications that aren't known to be committed, oldest first.
    pub fn uncommitted(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries_after(self.committed)
    }

    /// All entries, oldest first.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    /// The epochs of the branch, oldest first.
    pub fn epoch_history(&self) -> &[EpochStart] {
        &self.epoch_history
    }

    /// Returns the entry at `offset`, along with the position before it.
    pub fn entry(&self, offset: u64) -> Option<(Position, &Entry)> {
        let first = self.last_offset + 1 - self.entries.len() as u64;
        let entry = self.entries.get(usize::try_from(offset.checked_sub(first)?).ok()?)?;
        Some((self.position_at(offset - 1), entry))
    }

    /// The position of an offset on this branch.
    fn position_at(&self, offset: u64) -> Position {
        if offset == self.last_offset {
            return self.position();
        }
        if let Some(epoch) = self.empty_epoch_at(offset) {
            return Position { epoch, offset };
        }
        position_in(&self.epoch_history, offset).unwrap_or_else(|| self.position())
    }

    /// Positions to include in fingerprints. Streams with different forks yield different lists, and so does a
    /// continuation.
    pub fn fork_positions(&self) -> impl Iterator<Item = Position> {
        self.forks.fingerprint_positions().chain(self.continued_position())
    }

    /// The offset just after each gap. Ignore a 0: clients needn't know about that gap. A client before a gap can
    /// resume only if it has seen the missing publications.
    pub fn gaps(&self) -> impl Iterator<Item = u64> {
        [self.min_resume_offset].into_iter().chain(self.forks.gaps())
    }

    /// The channel's configuration as of the last publication.
    pub fn options(&self) -> ChannelOptions {
        self.options
    }

    /// The index of an epoch in the epoch history.
    fn index_of(&self, epoch: StreamEpoch) -> Option<usize> {
        self.epoch_history.iter().position(|start| start.epoch == epoch)
    }

    fn epoch(&self) -> StreamEpoch {
        // An epoch history is never empty: `new` and `Stream::from_snapshot` ensure that.
        self.epoch_history[self.epoch_history.len() - 1].epoch
    }

    /// The position of the publication that an owner appends next, in the change with this stamp. It starts a new epoch
    /// if the stream's epoch isn't this owner's to continue.
    pub fn next_position(&self, Stamp { epoch, index }: Stamp) -> Position {
        let continues = self.epoch().epoch == epoch && !self.needs_new_epoch;
        let epoch = match continues || is_disabled(Rule::NewEpoch) {
            true => self.epoch(),
            false => StreamEpoch { epoch, index },
        };
        Position { epoch, offset: self.last_offset + 1 }
    }

    /// The position before the first publication of a stream that the change with this stamp creates.
    pub fn start(Stamp { epoch, index }: Stamp) -> Position {
        Position { epoch: initial_epoch(StreamEpoch { epoch, index }), offset: 0 }
    }

    /// Lets the next publication continue the current epoch, because this node has chosen the last position.
    pub fn continue_epoch(&mut self) {
        self.needs_new_epoch = false;
    }

    /// Makes the next publication start a new epoch, because it was sent before others that are already on the branch.
    pub fn force_new_epoch(&mut self) {
        self.needs_new_epoch = true;
    }

    /// Whether the stream has a publication that the same requester sent after this operation.
    pub fn has_later_operation(&self, operation: OperationId) -> bool {
        let mut others = self.entries.iter().rev().map(|entry| entry.operation);
        others
            .any(|other| other.requester == operation.requester && other.number > operation.number)
    }

    /// Where the latest epochs before the current one end, oldest first. A replica that ends within one of them has no
    /// publication to send. Returns none for a small stream, which is as cheap to send as to list.
    pub fn earlier_epoch_ends(&self) -> impl Iterator<Item = Position> {
        let is_small = self.payload_bytes < LISTED_STREAM_BYTES_MIN;
        let current = if is_small { 0 } else { self.epoch_history.len().saturating_sub(1) };
        (current.saturating_sub(LISTED_EPOCHS_MAX)..current).map(|index| Position {
            epoch: self.epoch_history[index].epoch,
            offset: self.epoch_end(index),
        })
    }

    fn add_epoch(&mut self, start: EpochStart) {
        if self.epoch_history.len() == EPOCH_HISTORY_LEN_MAX {
            self.epoch_history.remove(0);
        }
        self.epoch_history.push(start);
    }

    fn push(&mut self, entry: Entry, now: Millis) {
        self.touched_at = now;
        self.payload_bytes += entry.payload_bytes();
        self.entries.push_back(entry);
        self.trim();
    }

    /// Drops the oldest publications above the size limit. Uncommitted ones stay, because their senders are waiting.
    fn trim(&mut self) {
        let size = self.options.history_size.min(HISTORY_SIZE_MAX) as usize;
        while self.entries.len() > size
            && self.last_offset - (self.entries.len() as u64) < self.committed
        {
            self.drop_oldest();
        }
    }

    /// Appends an entry that already has a position, if the position before it is the last one of the branch. Otherwise
    /// returns the entry.
    pub fn append(&mut self, previous: Position, entry: Entry, now: Millis) -> Result<(), Entry> {
        if previous != self.position() {
            return Err(entry);
        }
        let Position { epoch, offset } = entry.publication.position();
        if epoch != previous.epoch {
            self.add_epoch(EpochStart { epoch, first: offset });
        }
        (self.last_offset, self.needs_new_epoch) = (offset, true);
        self.push(entry, now);
        Ok(())
    }

    /// Adopts the channel's configuration, unless that would disable history. A node without history may publish here
    /// only because of an idempotency key. The stream then keeps its old configuration, so the publications of other
    /// nodes stay.
    pub fn set_options(&mut self, options: ChannelOptions) {
        if options.is_stream() || !self.options.is_stream() {
            self.options = options;
        }
    }

    fn drop_oldest(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.payload_bytes -= entry.payload_bytes();
            self.dropped_up_to = self.dropped_up_to.max(entry.publication.offset);
            self.committed = self.committed.max(self.dropped_up_to);
        }
    }

    /// Returns the previous position to send to requesters. This is the given position, unless a gap ends after
    /// it. In that case it is a position that matches no requester's own, so each requester detects the gap and queries the
    /// owner.
    pub fn previous_for_clients(&self, previous: Position) -> Position {
        match self.gaps().any(|gap_end| gap_end > previous.offset) {
            true => Position { epoch: StreamEpoch::NONE, ..previous },
            false => previous,
        }
    }

    /// Drops expired publications. An uncommitted one stays longer: on the owner until it is committed, and on other
    /// nodes for as long as its sender may retry. Returns whether any forks were pruned, too.
    pub fn expire(&mut self, now: Millis, is_owner: bool) -> bool {
        let committed = self.committed;
        let is_expired = |entry: &Entry| match entry.publication.offset <= committed {
            true => entry.expires_at <= now,
            false => !is_owner && now.since(entry.expires_at) > PARKED_TIMEOUT_MS,
        };
        while self.entries.front().is_some_and(is_expired) {
            self.drop_oldest();
        }
        // Release capacity that a burst allocated and that is mostly unused.
        if self.entries.capacity() > CAPACITY_MIN.max(4 * self.entries.len()) {
            self.entries.shrink_to(2 * self.entries.len());
        }
        self.prune_forks()
    }

    /// Whether the tracked size of the messages is correct. Slow: it scans all entries.
    pub fn is_size_consistent(&self) -> bool {
        self.payload_bytes == self.entries.iter().map(Entry::payload_bytes).sum::<usize>()
    }

    /// Drops all entries.
    fn clear(&mut self) {
        self.entries.clear();
        self.payload_bytes = 0;
    }

    /// Whether the stream can be removed: it is empty, and had no publication and no interest for twice its TTL. No
    /// position in it can resume by then.
    pub fn is_idle(&self, now: Millis) -> bool {
        self.entries.is_empty() && now.since(self.touched_at) >= self.options.history_ttl_ms * 2
    }

    /// When the oldest publication expires, or the empty stream becomes idle.
    pub fn next_expiry(&self) -> Millis {
        let idle_at = self.touched_at + self.options.history_ttl_ms * 2;
        self.entries.front().map_or(idle_at, |entry| entry.expires_at)
    }

    /// Records that there is still interest in the stream.
    pub fn touch(&mut self, now: Millis) {
        self.touched_at = now;
    }

    /// The last offset of the epoch at this index of the epoch history.
    fn epoch_end(&self, index: usize) -> u64 {
        self.epoch_history.get(index + 1).map_or(self.last_offset, |next| next.first - 1)
    }

    /// The entries after `offset`. Entry offsets are contiguous.
    fn entries_after(&self, offset: u64) -> impl DoubleEndedIterator<Item = &Entry> {
        let first = self.last_offset + 1 - self.entries.len() as u64;
        let skip = (offset + 1).saturating_sub(first).min(self.entries.len() as u64);
        self.entries.range(skip as usize..)
    }

    /// Whether the stream has dropped publications because of its limits.
    pub fn has_dropped(&self) -> bool {
        self.dropped_up_to > 0
    }

    /// The position of an operation's publication, if it is still retained.
    pub fn find(&self, operation: OperationId) -> Option<Position> {
        let entry = self.entries.iter().rev().find(|entry| entry.operation == operation)?;
        Some(entry.publication.position())
    }

    /// The positions of all retained publications, by operation. Use this for many lookups.
    pub fn positions_by_operation(&self) -> HashMap<OperationId, Position> {
        let positions = self.entries.iter().map(|e| (e.operation, e.publication.position()));
        positions.collect()
    }

    /// Approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        let entries = self.entries.capacity() * size_of::<Entry>();
        let epoch_history = self.epoch_history.capacity() * size_of::<EpochStart>();
        size_of::<Self>()
            + ALLOC_OVERHEAD
            + self.payload_bytes
            + entries
            + epoch_history
            + self.forks.memory_size()
    }

    /// The number of retained publications.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether no publications are retained.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl MemorySize for Box<Stream> {
    fn memory_size(&self) -> usize {
        self.bytes()
    }
}

/// The position of an offset on a branch with this epoch history.
fn position_in(epoch_history: &[EpochStart], offset: u64) -> Option<Position> {
    let oldest = || epoch_history.iter().find(|start| !unknown_beginning::is_unknown(start.epoch));
    let start = epoch_history.iter().rev().find(|start| start.first <= offset).or_else(oldest);
    start.map(|start| Position { epoch: start.epoch, offset })
}

/// The first epoch of a new stream.
fn initial_epoch(epoch: StreamEpoch) -> StreamEpoch {
    match is_disabled(Rule::IndexInEpoch) {
        true => StreamEpoch { index: 0, ..epoch },
        false => epoch,
    }
}

#[cfg(test)]
mod tests;
