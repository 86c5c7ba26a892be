//! One member of a collection, and how it is encoded as an entry of a packed map.
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::packed_map::{Entry, read_varint, write_varint};
use super::{Pair, Score};
use crate::peer::VersionVector;
use crate::user::Stamp;

/// The [`Stamp`] of a member's last change, in about nine bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct MemberStamp {
    term: u64,
    /// A hash of the epoch's owner.
    pub(super) owner: u32,
    index: u64,
}

impl From<Stamp> for MemberStamp {
    fn from(Stamp { epoch, index }: Stamp) -> Self {
        let (term, owner) = epoch.compact();
        Self { term, owner: owner as u32, index }
    }
}

impl MemberStamp {
    /// Like [`VersionVector::contains`].
    pub fn is_in(self, history: &VersionVector, horizon: u64) -> bool {
        let mut epochs = history.of_term(self.term);
        self.term < horizon
            || epochs.any(|it| it.owner as u32 == self.owner && self.index <= it.last)
    }
}

/// A member that is borrowed from its collection.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    /// Unique in its collection: a field of a hash, a member of a set or a sorted set, or a position in a list.
    pub name: &'a [u8],
    /// The value of a field, an element of a list, or an encoded score. Empty in a set.
    pub value: &'a [u8],
    pub(super) stamp: MemberStamp,
    /// The position of a field among the insertions into a small hash.
    pub(super) order: u64,
    pub(super) entry: Entry<'a>,
}

impl<'a> Member<'a> {
    /// The bytes that precede the value in an entry.
    pub(super) fn encode_header(stamp: MemberStamp, order: u64) -> SmallVec<[u8; 32]> {
        let mut header = SmallVec::from_slice(&stamp.owner.to_le_bytes());
        for number in [stamp.term, stamp.index, order] {
            write_varint(number, &mut header);
        }
        header
    }

    /// Entries may come from other nodes, so a malformed one yields an empty value and no panic.
    pub(super) fn decode(entry: Entry<'a>, prefix_bytes: usize) -> Self {
        let parse = || {
            let (owner, mut rest) = entry.value.split_first_chunk()?;
            let (term, index) = (read_varint(&mut rest)?, read_varint(&mut rest)?);
            let stamp = MemberStamp { term, owner: u32::from_le_bytes(*owner), index };
            Some((stamp, read_varint(&mut rest)?, rest))
        };
        let (stamp, order, value) = parse().unwrap_or_default();
        Self { name: entry.key.get(prefix_bytes..).unwrap_or_default(), value, stamp, order, entry }
    }

    /// Decodes an entry of a sorted set's index, which has no stamp.
    pub(super) fn decode_by_score(entry: Entry<'a>) -> Self {
        let (value, name) = entry.key.split_at_checked(Score::BYTES).unwrap_or_default();
        Self { name, value, stamp: MemberStamp::default(), order: 0, entry }
    }

    /// The name, which shares the collection's memory.
    pub fn name_bytes(&self) -> Bytes {
        self.entry.share(self.name)
    }

    /// The value, which shares the collection's memory.
    pub fn value_bytes(&self) -> Bytes {
        self.entry.share(self.value)
    }

    /// The name and the value.
    pub fn pair(&self) -> Pair {
        (self.name_bytes(), self.value_bytes())
    }
}
