//! Identifiers: those of `orbweb-primitives`, and the positions in streams.
use std::fmt;
use std::str::FromStr;

pub use orbweb_primitives::ids::{
    ClientId, Epoch, IdError, Incarnation, NODE_NAME_BYTES_MAX, NodeId, NodeName, SLOTS_DEFAULT,
    Slot,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::Xxh3;

/// The text isn't one that a [`StreamEpoch`] is displayed as.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a stream epoch")]
pub struct StreamEpochError(String);

/// The epoch of a stream, as clients store it. The index of a change makes it unique: a stream that is deleted and
/// recreated never reuses an epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct StreamEpoch {
    /// The epoch of the owner that started this epoch of the stream.
    pub epoch: Epoch,
    /// The index of the slot's change that started this epoch in this stream.
    pub index: u64,
}

impl StreamEpoch {
    /// A placeholder for when there is no stream.
    pub const NONE: Self = Self { epoch: Epoch::NONE, index: 0 };
}

impl fmt::Display for StreamEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}.{}", self.epoch.term, self.index, self.epoch.owner)
    }
}

impl FromStr for StreamEpoch {
    type Err = StreamEpochError;
    fn from_str(text: &str) -> Result<Self, StreamEpochError> {
        let parse = || {
            let mut parts = text.split('.');
            let (term, index, owner) = (parts.next()?, parts.next()?, parts.next()?);
            let epoch = Self {
                epoch: Epoch {
                    term: u64::from_str_radix(term, 16).ok()?,
                    owner: owner.parse().ok()?,
                },
                index: u64::from_str_radix(index, 16).ok()?,
            };
            (parts.next().is_none() && epoch.to_string() == text).then_some(epoch)
        };
        parse().ok_or_else(|| StreamEpochError(text.chars().take(64).collect()))
    }
}

/// A point in a stream. It covers everything up to and including `offset` on the branch of `epoch`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Position {
    /// The epoch in which the offset was assigned.
    pub epoch: StreamEpoch,
    /// Offset of the last publication seen; 0 = none yet.
    pub offset: u64,
}

impl Position {
    /// Adds the position to a fingerprint.
    pub fn hash_into(self, hash: &mut Xxh3) {
        hash.update(&self.epoch.epoch.term.to_le_bytes());
        hash.update(&self.epoch.epoch.owner.0.to_le_bytes());
        hash.update(&self.epoch.index.to_le_bytes());
        hash.update(&self.offset.to_le_bytes());
    }
}

// Streams, snapshots and records contain many positions, so the size matters.
const _: () = assert!(size_of::<Position>() == 40);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_epoch_round_trips_through_a_string() {
        let epoch =
            StreamEpoch { epoch: Epoch { term: 300, owner: Incarnation(7 << 90) }, index: 17 };
        assert_eq!(epoch.to_string().parse(), Ok(epoch));
    }

    #[test]
    fn malformed_epochs_are_errors_not_panics() {
        for text in ["", "xyz", "1.2", "1.2.3.4", "+1.2.00000000000000000000000000000003"] {
            assert!(text.parse::<StreamEpoch>().is_err(), "{text:?} was accepted");
        }
    }
}
