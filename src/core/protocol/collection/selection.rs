//! Selects consecutive members of a collection.
use std::ops::{Bound, Range};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Collection, Score};

/// A range of members, in the order of their type.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Selection {
    /// From one rank to another, inclusive. A negative rank counts from the end.
    Ranks(i64, i64),
    /// The members of a sorted set between a minimum and a maximum score.
    Scores(Bound<Score>, Bound<Score>),
    /// The members of a sorted set between two names. All members must have the same score.
    Names(Bound<Bytes>, Bound<Bytes>),
    /// From one sort key to another, inclusive. An operation continues with this, because ranks shift.
    Keys(Bytes, Bytes),
}

impl Selection {
    /// From the first rank to the last one.
    pub const ALL: Self = Self::Ranks(0, -1);
    /// An empty range: it ends before it starts.
    pub const NONE: Self = Self::Ranks(1, 0);

    /// The ranks of the selected members. With `reverse`, [`Self::Ranks`] count from the last member.
    pub(super) fn ranks(&self, collection: &Collection, reverse: bool) -> Range<usize> {
        let len = collection.ordered().len();
        match self {
            Self::Ranks(first, last) => {
                let clamp = |rank: i64| rank.clamp(0, len as i64) as usize;
                let absolute = |rank: i64| if rank < 0 { rank + len as i64 } else { rank };
                let start = clamp(absolute(*first));
                let end = clamp(absolute(*last).saturating_add(1)).max(start);
                if reverse { len - end..len - start } else { start..end }
            }
            Self::Scores(min, max) => {
                between(collection, min.as_ref(), max.as_ref(), |key, score| {
                    Score::from_bytes(key).cmp(score)
                })
            }
            Self::Names(min, max) => {
                between(collection, min.as_ref(), max.as_ref(), |key, name| {
                    key.get(Score::BYTES..).unwrap_or_default().cmp(name)
                })
            }
            Self::Keys(first, last) => collection.ordered().ranks_between(first, last),
        }
    }

    /// Selects the members that have these ranks now; `None` if there are none.
    pub(super) fn of_ranks(collection: &Collection, mut ranks: Range<usize>) -> Option<Self> {
        let key = |rank| collection.at(rank).map(|member| member.entry.share(member.entry.key));
        Some(Self::Keys(key(ranks.start)?, key(ranks.next_back()?)?))
    }
}

fn between<T>(
    collection: &Collection,
    min: Bound<&T>,
    max: Bound<&T>,
    compare: impl Fn(&[u8], &T) -> std::cmp::Ordering,
) -> Range<usize> {
    let map = collection.ordered();
    let start = match min {
        Bound::Included(min) => map.rank(|key| compare(key, min).is_lt()),
        Bound::Excluded(min) => map.rank(|key| compare(key, min).is_le()),
        Bound::Unbounded => 0,
    };
    let end = match max {
        Bound::Included(max) => map.rank(|key| compare(key, max).is_le()),
        Bound::Excluded(max) => map.rank(|key| compare(key, max).is_lt()),
        Bound::Unbounded => map.len(),
    };
    start..end.max(start)
}
