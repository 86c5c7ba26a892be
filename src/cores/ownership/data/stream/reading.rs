//! Reading a stream: the publications after a position, or a part of the stream, as much as one answer
//! carries. Only committed publications are shown.
use std::ops::Range;

use super::sides::Seen;
use super::{Entry, Stream};
use crate::mutant::{Rule, without};
use crate::protocol::ids::Position;
use crate::protocol::message::{
    DATA_BYTES_MAX, History, PUBLICATION_BYTES, Publication, TAG_BYTES_MAX,
};
use crate::protocol::peer::FRAME_BYTES_MAX;

/// Most publications in one answer; Centrifuge servers have the same limit.
pub const READ_LEN_MAX: usize = 300;
/// Bytes assumed for a publisher's info. If no info is longer, `READ_LEN_MAX` publications always fit.
const INFO_BYTES: usize = 4096;
/// Most bytes of publications in one answer.
pub const READ_BYTES_MAX: usize = 22 << 20;
const _: () = assert!(
    READ_LEN_MAX * (DATA_BYTES_MAX + TAG_BYTES_MAX + INFO_BYTES + PUBLICATION_BYTES)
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
    Continued(Vec<Publication>),
    /// Some publications after the position are gone, or there are more than an answer carries.
    Gone,
    /// The client has seen this stream's line up to this position, which isn't known here to be committed yet.
    Ahead(Position),
    /// The client has seen publications under other names that are on the line up to this position. Some of them
    /// aren't committed yet. The answer must wait for that. Otherwise they would come behind the answer, and the
    /// client would see them a second time.
    Unsettled(Position),
    /// The stream doesn't know the position's epoch.
    Unknown,
}

impl Stream {
    /// The publications after a position, if all of them are kept and there are at most `most`.
    pub fn resume(&self, from: Position, most: usize) -> Resume {
        let Some(Seen { upto: from, operations: seen, gap }) = self.seen(from) else {
            return Resume::Unknown;
        };
        if gap || from < self.low {
            return Resume::Gone;
        }
        if from > self.committed {
            return Resume::Ahead(self.name(from));
        }
        let renamed = |entry: &&Entry| seen.contains(&entry.operation);
        if !seen.is_empty()
            && let Some(last) = self.uncommitted().rev().find(renamed)
        {
            return Resume::Unsettled(last.publication.position());
        }
        if self.committed - from > (most + seen.len()) as u64 {
            // Too many for an answer, even without those that were seen.
            return Resume::Gone;
        }
        let behind = self.behind(from).filter(|entry| !seen.contains(&entry.operation));
        let behind = behind.map(|entry| &entry.publication);
        let shown = behind.take_while(|publication| publication.offset <= self.committed);
        let shown: Vec<Publication> = shown.cloned().collect();
        if shown.len() > most {
            return Resume::Gone;
        }
        let bytes: usize = shown.iter().map(Publication::bytes).sum();
        let long = shown.len() > READ_LEN_MAX;
        if bytes > (if long { CATCH_UP_BYTES_MAX } else { READ_BYTES_MAX }) {
            return Resume::Gone;
        }
        Resume::Continued(shown)
    }

    /// Whether a client at this position has seen publications that aren't known here: the stream knows the
    /// epoch, but not as far as this offset.
    pub fn falls_short_of(&self, position: Position) -> bool {
        let beyond = match self.index_of(position.epoch) {
            Some(at) => self.end(at) < position.offset,
            None => self.knows(position),
        };
        beyond && !self.sides.has(position)
    }

    /// Whether the publication of this position is neither on this line, nor came here from another one.
    pub fn lacks(&self, position: Position) -> bool {
        position.offset > 0 && self.falls_short_of(position) && !self.sides.has_taken(position)
    }

    /// Whether a position is on this stream's line. A client there lacks only the publications after the
    /// position.
    pub fn passes(&self, position: Position) -> bool {
        let at = self.index_of(position.epoch);
        at.is_some_and(|at| (self.lineage[at].first - 1..=self.end(at)).contains(&position.offset))
    }

    /// Whether the line had a publication of this name and has dropped it by its limits. A node that still
    /// holds it then has nothing new.
    pub fn outlived(&self, position: Position) -> bool {
        position.offset <= self.low && self.passes(position) && !without(Rule::Outlived)
    }

    /// Reads a part of the stream: what is asked for, but no more than one answer carries.
    pub fn read(&self, history: History) -> Vec<Publication> {
        let most = (history.bytes as usize).min(READ_BYTES_MAX);
        let publications = self.part(self.wanted(history));
        match history.reverse {
            true => fitting(publications.rev(), most),
            false => fitting(publications, most),
        }
    }

    /// The offsets that a read looks at: those asked for, and no more than one answer carries. So a read
    /// costs the same in a long stream and in a short one.
    pub(super) fn wanted(&self, history: History) -> Range<u64> {
        let limit = u64::from(history.limit).min(READ_LEN_MAX as u64);
        let (first, end) = (self.first(), self.committed + 1);
        if history.reverse {
            let before = |position: Position| position.offset.min(self.parts_from(position) + 1);
            let end = history.since.map_or(end, |position| before(position).min(end));
            end.saturating_sub(limit).max(first)..end
        } else {
            let behind = |position: Position| position.offset.min(self.parts_from(position)) + 1;
            let first = history.since.map_or(first, |position| behind(position).max(first));
            first..end.min(first.saturating_add(limit))
        }
    }

    /// The last offset of a position's epoch here. Behind it, the position is on another line: nodes that are gone had
    /// given the same offsets to publications that aren't known here.
    fn parts_from(&self, position: Position) -> u64 {
        self.index_of(position.epoch).map_or(self.top, |at| self.end(at))
    }

    /// The publications of these offsets that are kept, oldest first.
    fn part(&self, offsets: Range<u64>) -> impl DoubleEndedIterator<Item = &Publication> {
        let kept = self.entries.len() as u64;
        let at = |offset: u64| offset.saturating_sub(self.first()).min(kept) as usize;
        let (from, to) = (at(offsets.start), at(offsets.end));
        self.entries.range(from..to.max(from)).map(|entry| &entry.publication)
    }

    /// The offset of the oldest entry.
    fn first(&self) -> u64 {
        self.top + 1 - self.entries.len() as u64
    }

    /// Whether a position's epoch is known here, on the line or on a side.
    pub fn knows(&self, position: Position) -> bool {
        self.index_of(position.epoch).is_some() || self.sides.knows(position.epoch)
    }

    /// Whether a read can start at this position. Its epoch must be on the line: offsets on a side say
    /// nothing about the order here.
    pub fn reads_from(&self, since: Option<Position>) -> bool {
        since.is_none_or(|position| self.index_of(position.epoch).is_some())
    }
}

/// The first publications that together have no more than `most` bytes, but at least one.
fn fitting<'a>(
    publications: impl Iterator<Item = &'a Publication>,
    most: usize,
) -> Vec<Publication> {
    let mut bytes = 0;
    let fitting = publications.take_while(|publication| {
        let first = bytes == 0;
        bytes += publication.bytes();
        first || bytes <= most
    });
    fitting.cloned().collect()
}
