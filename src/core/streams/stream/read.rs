//! Reads from a stream: recovery from a position, and history queries, each limited to the size of one response. Only
//! committed publications are visible.
use std::collections::HashSet;
use std::ops::Range;

use super::forks::Seen;
use super::{Entry, Stream};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::{
    HistoryQuery, OperationId, Publication, READ_BYTES_MAX, READ_LEN_MAX,
};

/// Maximum number of publications in the response to a requester that is catching up. Its clients would have received
/// them one by one, and a busy channel must survive an owner change.
pub const CATCH_UP_LEN_MAX: usize = 10_000;
/// Maximum size of a response with more than [`READ_LEN_MAX`] publications. Above it, the requester makes its clients
/// resubscribe.
pub const CATCH_UP_BYTES_MAX: usize = 8 << 20;
const _: () = assert!(CATCH_UP_BYTES_MAX <= READ_BYTES_MAX);

/// The result for a client or requester that resumes from a position.
#[derive(Clone, PartialEq, Debug)]
pub enum Resume {
    /// All publications after the position that the client hasn't seen.
    Recovered(Vec<Publication>),
    /// Some publications after the position were dropped, or can't be distinguished from those that the client has seen.
    Unrecoverable,
    /// The client has seen this branch up to this offset. All later publications are retained, but they don't fit into
    /// one response.
    TooMany(u64),
    /// The client has seen this branch up to this position, which this node doesn't know to be committed yet.
    Ahead(Position),
    /// The client has seen publications on a fork that are on this branch up to this position, and some of them aren't
    /// committed yet. The response must wait for the commit. Otherwise they would arrive after the response, and the
    /// client would see them twice.
    AwaitingCommit(Position),
    /// The stream doesn't know the position's epoch.
    UnknownEpoch,
}

impl Stream {
    /// Returns the publications after a position, if all of them are retained and there are at most `max`.
    pub fn resume(&self, from: Position, max: usize) -> Resume {
        self.resume_with(from, max, |_| None)
    }

    /// Like [`Self::resume`]. `equivalents` returns the operations that have published the same message as one that the
    /// client has seen on a fork.
    pub fn resume_with<I: IntoIterator<Item = OperationId>>(
        &self,
        from: Position,
        max: usize,
        equivalents: impl Fn(OperationId) -> I,
    ) -> Resume {
        let Some(Seen { up_to: from, operations, has_gap: gap }) = self.seen(from) else {
            return Resume::UnknownEpoch;
        };
        let seen: HashSet<OperationId> =
            operations.into_iter().flat_map(|it| equivalents(it).into_iter().chain([it])).collect();

        // A client that gets a gap must wait, too: its new position would lie before publications that it has seen.
        let is_seen = |entry: &&Entry| seen.contains(&entry.operation);
        if !seen.is_empty()
            && let Some(last) = self.uncommitted().rev().find(is_seen)
        {
            return Resume::AwaitingCommit(last.publication.position());
        }
        if gap || from < self.dropped_up_to {
            return Resume::Unrecoverable;
        }
        if from > self.committed {
            return Resume::Ahead(self.position_at(from));
        }

        // Pages are read by offset, so they would repeat what the client has seen on a fork.
        let too_many = || match !seen.is_empty() && self.entries_after(from).any(|it| is_seen(&it))
        {
            true if !is_disabled(Rule::NoPagesWithRepeats) => Resume::Unrecoverable,
            _ => Resume::TooMany(from),
        };
        if self.committed - from > (max + seen.len()) as u64 {
            // Too many for one response, even without those that the client has seen.
            return too_many();
        }
        let after = self.entries_after(from).filter(|entry| !seen.contains(&entry.operation));
        let after = after.map(|entry| &entry.publication);
        let missed = after.take_while(|publication| publication.offset <= self.committed);
        let missed: Vec<Publication> = missed.cloned().collect();
        if missed.len() > max {
            return too_many();
        }
        let bytes: usize = missed.iter().map(Publication::size_bytes).sum();
        let is_catch_up = missed.len() > READ_LEN_MAX;
        if bytes > (if is_catch_up { CATCH_UP_BYTES_MAX } else { READ_BYTES_MAX }) {
            return too_many();
        }
        Resume::Recovered(missed)
    }

    /// The last committed position on this branch up to which a client at `position` has seen everything; `None` if
    /// the epoch is unknown.
    pub fn seen_up_to(&self, position: Position) -> Option<Position> {
        Some(self.position_at(self.seen(position)?.up_to.min(self.committed)))
    }

    /// The offset after which all publications are later than a position. If its epoch is unknown, only those of
    /// later epochs are, unless the position is that of an empty stream.
    pub fn offset_at(&self, position: Position) -> u64 {
        // Each side of a split brain may create its own stream, and their epochs don't say which came first. If an empty
        // stream expires before the merge, its epoch is unknown here. The result must be the same as after a merge.
        if position.offset == 0 {
            return 0;
        }

        let later_epoch = || {
            let later = self.epoch_history.iter().find(|start| start.epoch > position.epoch);
            later.map_or(self.committed, |start| start.first - 1)
        };
        self.seen_up_to(position).map_or_else(later_epoch, |seen| seen.offset)
    }

    /// The offset before the first retained publication after `offset`; `None` if there is no such publication.
    pub fn retained_after(&self, offset: u64) -> Option<u64> {
        Some(offset.max(self.first_offset() - 1)).filter(|after| *after < self.committed)
    }

    /// Whether a client at this position has seen publications that are unknown here: the stream knows the epoch, but
    /// not up to this offset.
    pub fn lags_behind(&self, position: Position) -> bool {
        let beyond = match self.index_of(position.epoch) {
            Some(index) => self.epoch_end(index) < position.offset,
            None => self.knows_epoch(position),
        };
        beyond && !self.forks.has_position(position)
    }

    /// Whether the publication at this position is neither on this branch nor merged from another one.
    pub fn is_missing(&self, position: Position) -> bool {
        position.offset > 0 && self.lags_behind(position) && !self.forks.has_merged(position)
    }

    /// Whether a position is on this stream's branch. A client there is missing only the publications after it.
    pub fn is_on_branch(&self, position: Position) -> bool {
        let index = self.index_of(position.epoch);
        index.is_some_and(|index| {
            (self.epoch_history[index].first - 1..=self.epoch_end(index)).contains(&position.offset)
        })
    }

    /// Whether the branch had a publication at this position and dropped it because of its limits. A node that still
    /// stores it has nothing new.
    pub fn has_evicted(&self, position: Position) -> bool {
        position.offset <= self.dropped_up_to
            && self.is_on_branch(position)
            && !self.is_in_beginning(position)
            && !is_disabled(Rule::EvictedStaysEvicted)
    }

    /// Reads the requested part of the stream, limited to the size of one response.
    pub fn read(&self, history: HistoryQuery) -> Vec<Publication> {
        let max = (history.bytes as usize).min(READ_BYTES_MAX);
        let publications = self.publications_in(self.read_range(history));
        match history.reverse {
            true => take_within_bytes(publications.rev(), max),
            false => take_within_bytes(publications, max),
        }
    }

    /// The offsets that a read scans: the requested ones, limited to the size of one response. So the cost of a read
    /// doesn't depend on the length of the stream.
    pub(super) fn read_range(&self, history: HistoryQuery) -> Range<u64> {
        let limit = u64::from(history.limit).min(READ_LEN_MAX as u64);
        let (first, end) = (self.first_offset(), self.committed + 1);
        if history.reverse {
            let before =
                |position: Position| position.offset.min(self.divergence_offset(position) + 1);
            let end = history.since.map_or(end, |position| before(position).min(end));
            end.saturating_sub(limit).max(first)..end
        } else {
            let after =
                |position: Position| position.offset.min(self.divergence_offset(position)) + 1;
            let first = history.since.map_or(first, |position| after(position).max(first));
            first..end.min(first.saturating_add(limit))
        }
    }

    /// The last offset of a position's epoch on this branch. Beyond it, the position is on another branch: nodes that
    /// have since failed assigned the same offsets to publications that are unknown here.
    fn divergence_offset(&self, position: Position) -> u64 {
        self.index_of(position.epoch).map_or(self.last_offset, |index| self.epoch_end(index))
    }

    /// The retained publications at these offsets, oldest first.
    fn publications_in(
        &self,
        offsets: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = &Publication> {
        let len = self.entries.len() as u64;
        let index_of = |offset: u64| offset.saturating_sub(self.first_offset()).min(len) as usize;
        let (from, to) = (index_of(offsets.start), index_of(offsets.end));
        self.entries.range(from..to.max(from)).map(|entry| &entry.publication)
    }

    /// The offset of the oldest entry.
    fn first_offset(&self) -> u64 {
        self.last_offset + 1 - self.entries.len() as u64
    }

    /// Whether a position's epoch is known, on this branch or on a fork.
    pub fn knows_epoch(&self, position: Position) -> bool {
        self.index_of(position.epoch).is_some() || self.forks.has_epoch(position.epoch)
    }

    /// Whether a read can start at this position. Its epoch must be on this branch, because offsets on a fork say
    /// nothing about the order here.
    pub fn can_read_from(&self, since: Option<Position>) -> bool {
        since.is_none_or(|position| self.index_of(position.epoch).is_some())
    }
}

/// Takes publications from the front while their total size is within the limit, but always at least one.
fn take_within_bytes<'a>(
    publications: impl Iterator<Item = &'a Publication>,
    max: usize,
) -> Vec<Publication> {
    let mut bytes = 0;
    let taken = publications.take_while(|publication| {
        let first = bytes == 0;
        bytes += publication.size_bytes();
        first || bytes <= max
    });
    taken.cloned().collect()
}
