//! The layout: in which slot each key of a Redis database lies. A database is *whole*, so that all its keys are in one
//! slot, unless the layout lists it as *sharded*. It may also list a prefix. The slot of a sharded key follows from
//! its hash tag, its key group or its name.
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{GroupId, KeyGroups, KeySpace, ValueKey, ValueLimitError};
use crate::msgpack;
use crate::mutant::{Rule, is_disabled};

/// The maximum number of prefixes, and of patterns. Each key of a request is compared with each of them.
const ENTRIES_MAX: usize = 64;
/// The maximum size of a prefix or a pattern.
const ENTRY_BYTES_MAX: usize = 256;
/// The entry that shards all databases.
const ALL: &str = "*";

/// Why a layout is refused.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum InvalidLayout {
    /// An entry of the sharded keys is malformed.
    #[error(
        "{0:?} is neither \"*\", a database from 0 to 15, nor DATABASE:PREFIX with up to {ENTRY_BYTES_MAX} bytes and no \
         `*` at the end"
    )]
    Sharded(String),
    /// A pattern is empty or too long.
    #[error("the pattern {0:?} must have 1 to {ENTRY_BYTES_MAX} bytes")]
    Pattern(String),
    /// There are too many entries.
    #[error("a layout may have at most {ENTRIES_MAX} prefixes and {ENTRIES_MAX} patterns")]
    TooMany,
}

/// Maps keys to slots.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "EncodedLayout", into = "EncodedLayout")]
pub struct Layout {
    /// One bit for each sharded database.
    databases: u16,
    /// The sharded prefixes of the other databases, sorted.
    prefixes: Vec<(u8, String)>,
    groups: KeyGroups,
}

/// The arguments of [`Layout::new`].
#[derive(Serialize, Deserialize)]
struct EncodedLayout(Vec<String>, Vec<String>);

impl Layout {
    /// Each key is in the slot of its name or its hash tag, as in release 0.3.
    pub const UNGROUPED: &'static Self =
        &Self { databases: u16::MAX, prefixes: Vec::new(), groups: KeyGroups::NONE };

    /// Each entry of `sharded` is `*`, `DATABASE` or `DATABASE:PREFIX`. `patterns` are the operator's key groups.
    pub fn new(sharded: &[String], patterns: &[String]) -> Result<Self, InvalidLayout> {
        if let Some(it) = patterns.iter().find(|it| !(1..=ENTRY_BYTES_MAX).contains(&it.len())) {
            return Err(InvalidLayout::Pattern(it.clone()));
        }
        let (mut databases, mut prefixes) = (0_u16, Vec::<(u8, String)>::new());
        for entry in sharded {
            let (database, prefix) = entry.split_once(':').unwrap_or((entry, ""));
            let is_valid = prefix.len() <= ENTRY_BYTES_MAX && !prefix.ends_with('*');
            match database.parse::<u8>().ok().filter(|it| *it < KeySpace::DATABASES && is_valid) {
                Some(database) if prefix.is_empty() => databases |= 1 << database,
                Some(database) => prefixes.push((database, prefix.to_owned())),
                None if entry == ALL => databases = u16::MAX,
                None => return Err(InvalidLayout::Sharded(entry.clone())),
            }
        }
        prefixes.retain(|(database, _)| databases >> database & 1 == 0);
        prefixes.sort_unstable();
        prefixes.dedup();
        if prefixes.len().max(patterns.len()) > ENTRIES_MAX {
            return Err(InvalidLayout::TooMany);
        }
        Ok(Self { databases, prefixes, groups: KeyGroups::new(patterns) })
    }

    /// The layout with the same key groups in which all databases are sharded, as in release 0.4.
    #[must_use]
    pub fn all_sharded(&self) -> Self {
        Self { groups: self.groups.clone(), ..Self::UNGROUPED.clone() }
    }

    /// The sharded databases and prefixes, in the form that [`Self::new`] takes.
    pub fn sharded(&self) -> Vec<String> {
        if self.databases == u16::MAX {
            return vec![ALL.to_owned()];
        }
        let databases = (0..KeySpace::DATABASES).filter(|it| self.is_sharded(*it));
        let prefixes = self.prefixes.iter().map(|(database, it)| format!("{database}:{it}"));
        databases.map(|it| it.to_string()).chain(prefixes).collect()
    }

    /// The key groups of the sharded keys.
    pub fn groups(&self) -> &KeyGroups {
        &self.groups
    }

    /// Whether all keys of a database are sharded.
    pub fn is_sharded(&self, database: u8) -> bool {
        self.databases.checked_shr(database.into()).is_none_or(|bits| bits & 1 == 1)
    }

    /// Whether no key of a database is sharded.
    pub fn is_whole(&self, database: u8) -> bool {
        !self.is_sharded(database) && self.prefixes_of(database).next().is_none()
    }

    fn prefixes_of(&self, database: u8) -> impl Iterator<Item = &str> {
        self.prefixes.iter().filter(move |(it, _)| *it == database).map(|(_, prefix)| &**prefix)
    }

    /// Whether another layout places all keys of a database as this one does.
    pub fn agrees_with(&self, other: &Self, database: u8) -> bool {
        self.is_sharded(database) == other.is_sharded(database)
            && self.prefixes_of(database).eq(other.prefixes_of(database))
            && (self.is_whole(database) || self.groups == other.groups)
    }

    /// The key of a name in a database.
    pub fn key(&self, database: u8, name: &[u8]) -> Result<ValueKey, ValueLimitError> {
        ValueKey::new(KeySpace::Database(database), name).map(|key| self.place(key))
    }

    /// Puts a key into the group in which it belongs, or into none.
    pub fn place(&self, key: ValueKey) -> ValueKey {
        let group = self.group_of(&key);
        key.in_group(group)
    }

    /// Whether a key is in the group in which it belongs.
    pub fn has_placed(&self, key: &ValueKey) -> bool {
        self.group_of(key) == key.group()
    }

    fn group_of(&self, key: &ValueKey) -> Option<GroupId> {
        let KeySpace::Database(database @ ..KeySpace::DATABASES) = key.space() else {
            return key.group();
        };
        let is_sharded = self.is_sharded(database)
            || self.prefixes_of(database).any(|it| key.name().starts_with(it.as_bytes()))
            || is_disabled(Rule::WholeDatabases);
        if is_sharded {
            self.groups.group_of(key.name())
        } else {
            Some(GroupId::of_database(database))
        }
    }
}

/// All databases are whole.
impl Default for Layout {
    fn default() -> Self {
        Self { databases: 0, prefixes: Vec::new(), groups: KeyGroups::new(&[]) }
    }
}

impl TryFrom<EncodedLayout> for Layout {
    type Error = InvalidLayout;

    fn try_from(EncodedLayout(sharded, patterns): EncodedLayout) -> Result<Self, InvalidLayout> {
        Self::new(&sharded, &patterns)
    }
}

impl From<Layout> for EncodedLayout {
    fn from(layout: Layout) -> Self {
        Self(layout.sharded(), layout.groups.configured().map(str::to_owned).collect())
    }
}

/// The layout as state of the cluster. Nodes gossip it, and slots store it: see `client/store/layout.rs`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterLayout {
    /// It grows with each change.
    pub version: u64,
    /// Where keys belong.
    pub current: Layout,
    /// During a conversion, where the keys are that haven't moved yet.
    pub previous: Option<Layout>,
}

impl ClusterLayout {
    /// The version of a layout that a new cluster has taken from its settings.
    const NEW: u64 = 1;
    /// The version of a layout that describes the data of an earlier release. It is higher, so that it prevails over
    /// that of a new node which has served alone.
    const INHERITED: u64 = 2;

    /// The first layout of a cluster without keys.
    pub fn new(current: Layout) -> Self {
        Self { version: Self::NEW, current, previous: None }
    }

    /// The layout of a cluster that has run an earlier release, with the key groups of this one.
    pub fn inherited(configured: &Layout) -> Self {
        Self { version: Self::INHERITED, current: configured.all_sharded(), previous: None }
    }

    /// Whether it is still the layout of release 0.4, whose nodes can therefore serve the same keys.
    pub fn is_inherited(&self) -> bool {
        self.version == Self::INHERITED
    }

    /// Whether a conversion has ever started.
    pub fn has_been_changed(&self) -> bool {
        self.version > Self::INHERITED
    }

    /// Whether no key has moved since the cluster had an `earlier` layout, or none.
    pub fn is_still_since(&self, earlier: Option<&Self>) -> bool {
        let is_unchanged = earlier.map_or(!self.has_been_changed(), |earlier| earlier == self);
        is_unchanged && self.previous.is_none() || is_disabled(Rule::BackupNoticesConversion)
    }

    /// The state while the keys move to another layout.
    #[must_use]
    pub fn converting_to(&self, current: Layout) -> Self {
        let version = self.version.max(Self::INHERITED).saturating_add(1);
        Self { version, current, previous: Some(self.current.clone()) }
    }

    /// The state once all keys have moved.
    #[must_use]
    pub fn converted(&self) -> Self {
        Self { previous: None, ..self.converting_to(self.current.clone()) }
    }

    /// Whether keys of a database may have yet to move.
    pub fn is_converting(&self, database: u8) -> bool {
        self.previous.as_ref().is_some_and(|it| !it.agrees_with(&self.current, database))
    }

    /// The place from which a key may have yet to move.
    pub fn source_of(&self, key: &ValueKey) -> Option<ValueKey> {
        let previous = self.previous.as_ref().filter(|it| !it.has_placed(key))?;
        Some(previous.place(key.clone()))
    }

    /// Whether it replaces another one. Both sides of a partition may have used one version.
    pub fn supersedes(&self, other: &Self) -> bool {
        self.version > other.version
            || self.version == other.version && self != other && self.encode() > other.encode()
    }

    /// The bytes that slots store and nodes gossip.
    pub fn encode(&self) -> Bytes {
        rmp_serde::to_vec(self).unwrap_or_default().into()
    }

    /// `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        msgpack::decode(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn layout(sharded: &[&str], patterns: &[&str]) -> Result<Layout, InvalidLayout> {
        let owned = |all: &[&str]| all.iter().map(|it| (*it).to_owned()).collect::<Vec<_>>();
        Layout::new(&owned(sharded), &owned(patterns))
    }

    #[test]
    fn a_whole_database_has_one_slot_of_its_own_whatever_its_keys_are_called() {
        let slots_of = |database| {
            let names = ["a", "{tag}b", "queues:c", ""].map(str::as_bytes);
            let keys = names.map(|name| Layout::default().key(database, name).expect("a key"));
            keys.iter().map(|key| key.slot(16_384)).collect::<BTreeSet<_>>()
        };
        assert!((0..16).all(|database| slots_of(database).len() == 1));
        assert_eq!((0..16).flat_map(slots_of).collect::<BTreeSet<_>>().len(), 16);
    }

    #[test]
    fn sharded_keys_are_placed_as_in_the_last_release() {
        let layout = layout(&["1", "0:session:", "1:x"], &["*cart*"]).expect("valid");
        let released = layout.all_sharded();
        for (database, name) in [(1, "a"), (1, "bull:a"), (0, "session:a"), (0, "session:cart")] {
            assert_eq!(
                layout.key(database, name.as_bytes()),
                released.key(database, name.as_bytes())
            );
        }
        assert_eq!(layout.key(0, b"cart"), Layout::default().key(0, b"cart"));
        assert_eq!(layout.sharded(), ["1", "0:session:"]);
        assert_eq!([0, 1, 2].map(|it| layout.is_whole(it)), [false, false, true]);
        assert_eq!([0, 1, 2].map(|it| layout.agrees_with(&released, it)), [false, true, false]);
    }

    #[test]
    fn malformed_entries_are_named() {
        for entry in ["16", "", "x:a", "0:page:*", "*:a"] {
            assert_eq!(layout(&[entry], &[]), Err(InvalidLayout::Sharded(entry.to_owned())));
        }
        assert_eq!(layout(&[], &[""]), Err(InvalidLayout::Pattern(String::new())));
        assert_eq!(layout(&[], &["a"; 65]), Err(InvalidLayout::TooMany));
    }

    /// Disks store these bytes.
    #[test]
    fn the_encoding_is_stable() {
        let converting = ClusterLayout::inherited(&Layout::default())
            .converting_to(layout(&["0:s"], &["g*"]).expect("valid"));
        let bytes = b"\x93\x03\x92\x91\xa30:s\x91\xa2g*\x92\x91\xa1*\x90";
        assert_eq!(converting.encode(), bytes[..]);
        assert_eq!(ClusterLayout::decode(bytes), Some(converting));
    }
}
