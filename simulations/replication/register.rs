//! A register that keeps all of its versions, so that a checker can compare the order that two nodes have seen. Only a
//! registered replica set commits a write.
//!
//! It merges as the values of a node do. A later owner's register replaces an earlier one, and with it the writes that
//! were never committed. If they may have been, both registers are kept.
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use orbweb_primitives::ids::{Epoch, Stamp};
use orbweb_replication::RegisteredData;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Content {
    /// An owner continues the register under its epoch.
    Takeover,
    /// It changes nothing.
    Empty,
    Value(u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Version {
    pub(crate) stamp: Stamp,
    pub(crate) content: Content,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Register {
    /// Each version, and whether this node knows that it is committed.
    versions: Vec<(Version, bool)>,
    /// The last epoch whose owner went on without a registered replica.
    unclean_in: Option<Epoch>,
}

impl Register {
    pub(crate) fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.versions.iter().map(|(version, _)| version.stamp.epoch).max()
    }

    pub(crate) fn state(&self, is_large: bool) -> RegisteredData {
        let committed = self.versions.iter().filter(|(_, is_committed)| *is_committed);
        RegisteredData {
            is_empty: self.is_empty(),
            is_large,
            taken_over_in: self.epoch(),
            committed: committed
                .map(|(it, _)| it.stamp)
                .max()
                .unwrap_or(RegisteredData::NONE.committed),
        }
    }

    pub(crate) fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.unclean_in.hash(&mut hasher);
        for (version, _) in &self.versions {
            version.stamp.hash(&mut hasher);
        }
        hasher.finish()
    }

    /// All values up to and including a version, or all that there are.
    pub(crate) fn values(&self, until: Option<Stamp>) -> Vec<u64> {
        let end =
            until.and_then(|stamp| self.position(stamp)).map_or(self.versions.len(), |it| it + 1);
        let value = |(version, _): &(Version, bool)| match version.content {
            Content::Value(value) => Some(value),
            Content::Takeover | Content::Empty => None,
        };
        self.versions[..end].iter().filter_map(value).collect()
    }

    pub(crate) fn contains(&self, stamp: Stamp) -> bool {
        self.position(stamp).is_some()
    }

    fn position(&self, stamp: Stamp) -> Option<usize> {
        self.versions.iter().rposition(|(version, _)| version.stamp == stamp)
    }

    pub(crate) fn push(&mut self, version: Version) {
        self.versions.push((version, false));
    }

    /// Commits a version, and all before it.
    pub(crate) fn commit(&mut self, stamp: Stamp) {
        let end = self.position(stamp).map_or(0, |it| it + 1);
        for (_, is_committed) in &mut self.versions[..end] {
            *is_committed = true;
        }
    }

    pub(crate) fn record_unclean_failover(&mut self, epoch: Epoch) {
        self.unclean_in = Some(epoch);
    }
}

// Merges.
impl Register {
    /// Merges another node's register, as an owner or a claimant does.
    pub(crate) fn merge(&mut self, mut other: Self) {
        if !self.supersedes(&other) && (other.supersedes(self) || other.epoch() > self.epoch()) {
            std::mem::swap(self, &mut other);
        }

        if !self.supersedes(&other) {
            // No later merge may discard these versions either, so they count as committed.
            let missing = self.missing_from(&other);
            self.versions.extend(missing.into_iter().map(|(version, _)| (version, true)));
        }
        self.adopt_knowledge(&other);
    }

    /// Installs the owner's register on a follower. Returns false if the owner must merge this one first.
    pub(crate) fn install(&mut self, mut owners: Self) -> bool {
        if owners.supersedes(self) {
            std::mem::swap(self, &mut owners);
        } else if !self.supersedes(&owners) {
            return false;
        }

        self.adopt_commits(&owners);
        true
    }

    /// Whether nothing that may be committed is lost if this register replaces the other.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        let missing = self.missing_from(other);
        let first = |register: &Self| register.versions.first().map(|(version, _)| version.stamp);

        // The owner of a later epoch has heard from a registered replica, so what it didn't find was never committed.
        let has_continued = self.epoch() > other.epoch()
            && first(self) == first(other)
            && self.unclean_in <= other.unclean_in;
        missing.is_empty() || has_continued && missing.iter().all(|(_, is_committed)| !is_committed)
    }

    fn missing_from(&self, other: &Self) -> Vec<(Version, bool)> {
        let own: BTreeSet<Stamp> = self.versions.iter().map(|(version, _)| version.stamp).collect();
        other
            .versions
            .iter()
            .copied()
            .filter(|(version, _)| !own.contains(&version.stamp))
            .collect()
    }

    fn adopt_knowledge(&mut self, other: &Self) {
        self.unclean_in = self.unclean_in.max(other.unclean_in);
        self.adopt_commits(other);
    }

    fn adopt_commits(&mut self, other: &Self) {
        let committed = other.versions.iter().filter(|(_, is_committed)| *is_committed);
        let committed: BTreeSet<Stamp> = committed.map(|(version, _)| version.stamp).collect();
        for (version, is_committed) in &mut self.versions {
            *is_committed |= committed.contains(&version.stamp);
        }
    }

    /// The digest under which a replica is reported that has refused the owner's. It includes what is committed.
    pub(crate) fn refused_digest(&self) -> u64 {
        self.digest()
            ^ self.versions.iter().filter(|(_, is_committed)| *is_committed).count() as u64
    }
}
