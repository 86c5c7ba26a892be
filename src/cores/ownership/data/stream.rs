//! A stream: the ordered publications of one channel or inbox, bounded by size and time. It belongs to the
//! holding of a slot, and knows nothing of nodes or requests.
//! A *line* is one sequence of a channel's publications. Each publication has a position on it, also called
//! its *name*. If several owners append to the channel during a split, their lines part.
mod entry;
mod forks;
mod merge;
mod read;
mod removal;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use crate::mutant::{Rule, without};
use crate::ownership::data::slot_data::{ALLOC_OVERHEAD, MemorySize};
use crate::protocol::channel::ChannelOptions;
use crate::protocol::ids::{Epoch, Position, StreamEpoch};
use crate::protocol::message::{Message, OperationId, Publication};
use crate::protocol::peer::EpochStart;
use crate::protocol::time::{Millis, PARKED_TIMEOUT_MS};
pub use entry::Entry;
use forks::Forks;
pub use forks::{FORK_POSITIONS_MAX, FORKS_MAX};
pub use merge::MergeOutcome;
pub use read::{CATCH_UP_BYTES_MAX, CATCH_UP_LEN_MAX, READ_BYTES_MAX, READ_LEN_MAX, Resume};

/// Epochs in a lineage. Each change of owner adds one, so a position can resume after this many changes.
pub const LINEAGE_LEN_MAX: usize = 256;
/// Most publications in a stream, whatever is configured: some 100 MB of small ones.
pub const HISTORY_SIZE_MAX: u32 = 1_000_000;
/// Entries for which an empty stream may keep room.
const CAPACITY_MIN: usize = 4;

/// See the module. Streams with the same content are equal.
#[derive(Clone, Debug)]
pub struct Stream {
    options: ChannelOptions,
    lineage: Vec<EpochStart>,
    entries: VecDeque<Entry>,
    /// Bytes of the messages in the entries.
    payload_bytes: usize,
    last_offset: u64,
    dropped_upto: u64,
    /// Publications up to this offset are committed.
    committed: u64,
    touched_at: Millis,
    /// Whether something came from a copy since the last publication here. The next publication then begins a
    /// new epoch. Otherwise, once an older copy has come back, it could get a name that was given before.
    needs_new_epoch: bool,
    forks: Forks,
    /// A position before this offset doesn't resume: another line had dropped publications there, and is no
    /// longer among the sides.
    min_resume_offset: u64,
}

impl PartialEq for Stream {
    fn eq(&self, other: &Self) -> bool {
        (&self.options, &self.lineage, &self.entries)
            == (&other.options, &other.lineage, &other.entries)
            && (self.last_offset, self.dropped_upto, self.committed)
                == (other.last_offset, other.dropped_upto, other.committed)
            && (&self.forks, self.min_resume_offset) == (&other.forks, other.min_resume_offset)
    }
}

impl Stream {
    /// An empty stream whose first epoch is `epoch`.
    pub fn new(options: ChannelOptions, epoch: StreamEpoch, now: Millis) -> Self {
        Self {
            options,
            lineage: vec![EpochStart { epoch: initial_epoch(epoch), first: 1 }],
            entries: VecDeque::new(),
            payload_bytes: 0,
            last_offset: 0,
            dropped_upto: 0,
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

    /// The last committed position: where the stream ends for clients and gateways.
    pub fn committed(&self) -> Position {
        self.position_at(self.committed)
    }

    /// Whether this stream gives way to one that a later owner begins under `epoch`: nothing was ever
    /// published here.
    pub fn is_superseded_by(&self, epoch: StreamEpoch) -> bool {
        self.last_offset == 0 && self.epoch() < epoch
    }

    /// Begins anew under a later owner's epoch; see [`Stream::is_superseded_by`]. A position on the old line can
    /// still resume, because a client there has seen nothing.
    pub fn restart(&mut self, options: ChannelOptions, epoch: StreamEpoch, now: Millis) {
        let Self { lineage, forks, .. } = std::mem::replace(self, Self::new(options, epoch, now));
        self.forks = forks;
        self.record_fork(&lineage, &VecDeque::new(), (0, false));
    }

    /// Notes that publications up to `offset` are committed.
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

    /// The epochs of the line, oldest first.
    pub fn lineage(&self) -> &[EpochStart] {
        &self.lineage
    }

    /// The entry of an offset, and the position that it follows.
    pub fn entry(&self, offset: u64) -> Option<(Position, &Entry)> {
        let first = self.last_offset + 1 - self.entries.len() as u64;
        let entry = self.entries.get(usize::try_from(offset.checked_sub(first)?).ok()?)?;
        Some((self.position_at(offset - 1), entry))
    }

    /// The position of an offset on this line.
    fn position_at(&self, offset: u64) -> Position {
        if offset == self.last_offset {
            return self.position();
        }
        position_in(&self.lineage, offset).unwrap_or_else(|| self.position())
    }

    /// A list of positions for fingerprints. Two streams with different sides have different lists.
    pub fn fork_positions(&self) -> impl Iterator<Item = Position> {
        self.forks.fingerprint_positions()
    }

    /// The offset just after each gap. Ignore a 0: it isn't a gap that clients must know about. A client before
    /// a gap can resume only if it has seen the missing publications.
    pub fn gaps(&self) -> impl Iterator<Item = u64> {
        [self.min_resume_offset].into_iter().chain(self.forks.gaps())
    }

    /// The channel's configuration as of the last publication.
    pub fn options(&self) -> ChannelOptions {
        self.options
    }

    /// The index of an epoch in the lineage.
    fn index_of(&self, epoch: StreamEpoch) -> Option<usize> {
        self.lineage.iter().position(|start| start.epoch == epoch)
    }

    fn epoch(&self) -> StreamEpoch {
        // A lineage is never empty: `new` and `from_snapshot` see to it.
        self.lineage[self.lineage.len() - 1].epoch
    }

    /// Appends a publication under the owner's `epoch`. `index` is the index of this change in the slot. It
    /// is used if a new epoch of the stream begins here. Returns the position that the publication follows,
    /// and the publication.
    pub fn append(
        &mut self,
        epoch: Epoch,
        index: u64,
        options: ChannelOptions,
        operation: OperationId,
        message: Arc<Message>,
        now: Millis,
    ) -> (Position, Publication) {
        let previous = self.position();
        let starts_epoch = previous.epoch.epoch != epoch || self.needs_new_epoch;
        if starts_epoch && !without(Rule::NewEpoch) {
            self.add_epoch(EpochStart {
                epoch: StreamEpoch { epoch, index },
                first: self.last_offset + 1,
            });
        }
        self.set_options(options);
        self.needs_new_epoch = false;
        self.last_offset += 1;
        let publication = Publication { epoch: self.epoch(), offset: self.last_offset, message };
        let expires_at = now + options.history_ttl_ms;
        self.push(Entry { publication: publication.clone(), operation, expires_at }, now);
        (previous, publication)
    }

    /// Makes the next publication begin a new epoch: it was sent before others that the line already has.
    pub fn force_new_epoch(&mut self) {
        self.needs_new_epoch = true;
    }

    /// Makes the next publication begin a new epoch if the present one has a later operation of the same
    /// gateway. So publications of one sender keep their order within each epoch.
    pub fn preserve_sender_order(&mut self, next: OperationId) {
        let epoch = self.epoch();
        let current = self.entries.iter().rev().take_while(|it| it.publication.epoch == epoch);
        let mut others = current.map(|entry| entry.operation);
        if others.any(|other| other.gateway == next.gateway && other.number > next.number) {
            self.force_new_epoch();
        }
    }

    fn add_epoch(&mut self, start: EpochStart) {
        if self.lineage.len() == LINEAGE_LEN_MAX {
            self.lineage.remove(0);
        }
        self.lineage.push(start);
    }

    fn push(&mut self, entry: Entry, now: Millis) {
        self.touched_at = now;
        self.payload_bytes += entry.payload_bytes();
        self.entries.push_back(entry);
        self.trim();
    }

    /// Drops the oldest publications above the size limit. One that isn't committed stays: somebody waits.
    fn trim(&mut self) {
        let size = self.options.history_size.min(HISTORY_SIZE_MAX) as usize;
        while self.entries.len() > size
            && self.last_offset - (self.entries.len() as u64) < self.committed
        {
            self.drop_oldest();
        }
    }

    /// Appends an entry that already has a name, if it `previous` the end of the line. Else gives it back.
    pub fn append_replicated(
        &mut self,
        previous: Position,
        entry: Entry,
        now: Millis,
    ) -> Result<(), Entry> {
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

    /// Takes over the channel's configuration, unless that would turn the history off. A node without a history may
    /// publish here only because of an idempotency key. The stream then keeps its old configuration, and the
    /// publications of other nodes stay.
    pub fn set_options(&mut self, options: ChannelOptions) {
        if options.is_stream() || !self.options.is_stream() {
            self.options = options;
        }
    }

    fn drop_oldest(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.payload_bytes -= entry.payload_bytes();
            self.dropped_upto = self.dropped_upto.max(entry.publication.offset);
            self.committed = self.committed.max(self.dropped_upto);
        }
    }

    /// Returns the position to send to gateways in place of `previous`. It is `previous` itself, unless a gap comes
    /// right after it. Then it is a position that matches no gateway's own, so each gateway notices the gap and asks
    /// the owner.
    pub fn previous_for_clients(&self, previous: Position) -> Position {
        match self.gaps().any(|gap_end| gap_end == previous.offset + 1) {
            true => Position { epoch: StreamEpoch::NONE, ..previous },
            false => previous,
        }
    }

    /// Drops expired publications. One that isn't committed stays longer: with the owner (`is_owner`) until it
    /// is committed, elsewhere for as long as its sender may send it again. Returns whether sides were
    /// forgotten, too.
    pub fn expire(&mut self, now: Millis, is_owner: bool) -> bool {
        let committed = self.committed;
        let is_expired = |entry: &Entry| match entry.publication.offset <= committed {
            true => entry.expires_at <= now,
            false => !is_owner && now.since(entry.expires_at) > PARKED_TIMEOUT_MS,
        };
        while self.entries.front().is_some_and(is_expired) {
            self.drop_oldest();
        }
        // Give back room that a burst has taken and that is mostly empty now.
        if self.entries.capacity() > CAPACITY_MIN.max(4 * self.entries.len()) {
            self.entries.shrink_to(2 * self.entries.len());
        }
        self.prune_forks()
    }

    /// Whether the counted bytes of the messages are right. Slow, since it looks at all entries.
    pub fn is_size_consistent(&self) -> bool {
        self.payload_bytes == self.entries.iter().map(Entry::payload_bytes).sum::<usize>()
    }

    /// Drops all entries.
    fn clear(&mut self) {
        self.entries.clear();
        self.payload_bytes = 0;
    }

    /// Whether the stream may be forgotten: it is empty, and for twice its time to live nobody published to
    /// it or wanted it. No position in it can resume then.
    pub fn is_idle(&self, now: Millis) -> bool {
        self.entries.is_empty() && now.since(self.touched_at) >= self.options.history_ttl_ms * 2
    }

    /// Notes that somebody still wants the stream.
    pub fn touch(&mut self, now: Millis) {
        self.touched_at = now;
    }

    /// The last offset of the epoch at this index of the lineage.
    fn epoch_end(&self, index: usize) -> u64 {
        self.lineage.get(index + 1).map_or(self.last_offset, |next| next.first - 1)
    }

    /// The entries after an offset. The offsets of entries have no holes.
    fn entries_after(&self, offset: u64) -> impl DoubleEndedIterator<Item = &Entry> {
        let first = self.last_offset + 1 - self.entries.len() as u64;
        let skip = (offset + 1).saturating_sub(first).min(self.entries.len() as u64);
        self.entries.range(skip as usize..)
    }

    /// Whether the stream has dropped publications by its limits.
    pub fn has_dropped(&self) -> bool {
        self.dropped_upto > 0
    }

    /// The position of the publication that an operation made, if it is still kept.
    pub fn find(&self, operation: OperationId) -> Option<Position> {
        let entry = self.entries.iter().rev().find(|entry| entry.operation == operation)?;
        Some(entry.publication.position())
    }

    /// The positions of all publications that are kept, by operation: for callers that look for many.
    pub fn positions_by_operation(&self) -> HashMap<OperationId, Position> {
        let positions = self.entries.iter().map(|e| (e.operation, e.publication.position()));
        positions.collect()
    }

    /// Roughly the bytes that it takes in memory.
    pub fn bytes(&self) -> usize {
        let entries = self.entries.capacity() * size_of::<Entry>();
        let lineage = self.lineage.capacity() * size_of::<EpochStart>();
        size_of::<Self>()
            + ALLOC_OVERHEAD
            + self.payload_bytes
            + entries
            + lineage
            + self.forks.memory_size()
    }

    /// How many publications are kept.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether none is kept.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

impl MemorySize for Box<Stream> {
    fn memory_size(&self) -> usize {
        self.bytes()
    }
}

/// The position of an offset on a line with this lineage.
fn position_in(lineage: &[EpochStart], offset: u64) -> Option<Position> {
    let start = lineage.iter().rev().find(|start| start.first <= offset).or(lineage.first());
    start.map(|start| Position { epoch: start.epoch, offset })
}

/// The first epoch of a new stream.
fn initial_epoch(epoch: StreamEpoch) -> StreamEpoch {
    match without(Rule::IndexInEpoch) {
        true => StreamEpoch { index: 0, ..epoch },
        false => epoch,
    }
}

#[cfg(test)]
mod tests;
