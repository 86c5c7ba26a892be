//! Reading a stream: the publications after a position, or a part of the stream, as much as one answer
//! carries. Only committed publications are shown.
use std::ops::Range;

use super::forks::Seen;
use super::{Entry, Stream};
use crate::mutant::{Rule, without};
use crate::protocol::ids::Position;
use crate::protocol::message::{
    DATA_BYTES_MAX, HistoryQuery, PUBLICATION_OVERHEAD_BYTES, Publication, TAG_BYTES_MAX,
};
use crate::protocol::peer::FRAME_BYTES_MAX;

/// Most publications in one answer; Centrifuge servers have the same limit.
pub const READ_LEN_MAX: usize = 300;
/// Bytes assumed for a publisher's info. If no info is longer, `READ_LEN_MAX` publications always fit.
const INFO_BYTES: usize = 4096;
/// Most bytes of publications in one answer.
pub const READ_BYTES_MAX: usize = 22 << 20;
const _: () = assert!(
    READ_LEN_MAX * (DATA_BYTES_MAX + TAG_BYTES_MAX + INFO_BYTES + PUBLICATION_OVERHEAD_BYTES)
        <= READ_BYTES_MAX,
    "an answer has room for publications of the greatest length"
);
const _: () = assert!(READ_BYTES_MAX + (1 << 20) <= FRAME_BYTES_MAX, "a frame has room for it");
/// Most publications in the answer to a gateway that catches up. Its clients would have got them one by one,
/// and a busy channel must survive a change of owner.
pub const CATCH_UP_LEN_MAX: usize = 10_000;
/// Most bytes of an answer with more than [`READ_LEN_MAX`] publications. Above it, the gateway asks its
/// clients to subscribe again.
pub const CATCH_UP_BYTES_MAX: usize = 8 << 20;
const _: () = assert!(CATCH_UP_BYTES_MAX <= READ_BYTES_MAX);

/// The answer to a client or gateway that resumes from a position.
#[derive(Clone, PartialEq, Debug)]
pub enum Resume {
    /// All publications after the position that haven't been seen.
    Recovered(Vec<Publication>),
    /// Some publications after the position are gone, or there are more than an answer carries.
    Unrecoverable,
    /// The client has seen this stream's line up to this position, which isn't known here to be committed yet.
    Ahead(Position),
    /// The client has seen publications under other names that are on the line up to this position. Some of them
    /// aren't committed yet. The answer must wait for that. Otherwise they would come behind the answer, and the
    /// client would see them a second time.
    AwaitingCommit(Position),
    /// The stream doesn't know the position's epoch.
    UnknownEpoch,
}

impl Stream {
    /// The publications after a position, if all of them are kept and there are at most `max`.
    pub fn resume(&self, from: Position, max: usize) -> Resume {
        let Some(Seen { upto: from, operations: seen, has_gap: gap }) = self.seen(from) else {
            return Resume::UnknownEpoch;
        };
        if gap || from < self.dropped_upto {
            return Resume::Unrecoverable;
        }
        if from > self.committed {
            return Resume::Ahead(self.position_at(from));
        }
        let is_seen = |entry: &&Entry| seen.contains(&entry.operation);
        if !seen.is_empty()
            && let Some(last) = self.uncommitted().rev().find(is_seen)
        {
            return Resume::AwaitingCommit(last.publication.position());
        }
        if self.committed - from > (max + seen.len()) as u64 {
            // Too many for an answer, even without those that were seen.
            return Resume::Unrecoverable;
        }
        let after = self.entries_after(from).filter(|entry| !seen.contains(&entry.operation));
        let after = after.map(|entry| &entry.publication);
        let missed = after.take_while(|publication| publication.offset <= self.committed);
        let missed: Vec<Publication> = missed.cloned().collect();
        if missed.len() > max {
            return Resume::Unrecoverable;
        }
        let bytes: usize = missed.iter().map(Publication::size_bytes).sum();
        let is_catch_up = missed.len() > READ_LEN_MAX;
        if bytes > (if is_catch_up { CATCH_UP_BYTES_MAX } else { READ_BYTES_MAX }) {
            return Resume::Unrecoverable;
        }
        Resume::Recovered(missed)
    }

    /// Whether a client at this position has seen publications that aren't known here: the stream knows the
    /// epoch, but not as far as this offset.
    pub fn lags_behind(&self, position: Position) -> bool {
        let beyond = match self.index_of(position.epoch) {
            Some(index) => self.epoch_end(index) < position.offset,
            None => self.knows_epoch(position),
        };
        beyond && !self.forks.has_position(position)
    }

    /// Whether the publication of this position is neither on this line, nor came here from another one.
    pub fn is_missing(&self, position: Position) -> bool {
        position.offset > 0 && self.lags_behind(position) && !self.forks.has_merged(position)
    }

    /// Whether a position is on this stream's line. A client there lacks only the publications after the
    /// position.
    pub fn is_on_branch(&self, position: Position) -> bool {
        let index = self.index_of(position.epoch);
        index.is_some_and(|index| {
            (self.lineage[index].first - 1..=self.epoch_end(index)).contains(&position.offset)
        })
    }

    /// Whether the line had a publication of this name and has dropped it by its limits. A node that still
    /// holds it then has nothing new.
    pub fn has_evicted(&self, position: Position) -> bool {
        position.offset <= self.dropped_upto
            && self.is_on_branch(position)
            && !without(Rule::EvictedStaysEvicted)
    }

    /// Reads a part of the stream: what is asked for, but no more than one answer carries.
    pub fn read(&self, history: HistoryQuery) -> Vec<Publication> {
        let max = (history.bytes as usize).min(READ_BYTES_MAX);
        let publications = self.publications_in(self.read_range(history));
        match history.reverse {
            true => take_within_bytes(publications.rev(), max),
            false => take_within_bytes(publications, max),
        }
    }

    /// The offsets that a read looks at: those asked for, and no more than one answer carries. So a read
    /// costs the same in a long stream and in a short one.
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

    /// The last offset of a position's epoch here. Behind it, the position is on another line: nodes that are gone had
    /// given the same offsets to publications that aren't known here.
    fn divergence_offset(&self, position: Position) -> u64 {
        self.index_of(position.epoch).map_or(self.last_offset, |index| self.epoch_end(index))
    }

    /// The publications of these offsets that are kept, oldest first.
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

    /// Whether a position's epoch is known here, on the line or on a side.
    pub fn knows_epoch(&self, position: Position) -> bool {
        self.index_of(position.epoch).is_some() || self.forks.has_epoch(position.epoch)
    }

    /// Whether a read can start at this position. Its epoch must be on the line: offsets on a side say
    /// nothing about the order here.
    pub fn can_read_from(&self, since: Option<Position>) -> bool {
        since.is_none_or(|position| self.index_of(position.epoch).is_some())
    }
}

/// The first publications that together have no more than `max` bytes, but at least one.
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
