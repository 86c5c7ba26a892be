//! Identifiers: nodes, slots, epochs, changes, clients.
use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

/// The default number of slots. Fewer would be distributed too unevenly over a ring of 100 nodes.
pub const SLOTS_DEFAULT: u16 = 16384;
/// Maximum length of a node name in bytes. The name appears in gossip, certificates and the diagnostic log.
pub const NODE_NAME_BYTES_MAX: usize = 64;

/// Why a string isn't a valid identifier.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum IdError {
    /// A node name that isn't 1 to 64 bytes of letters, digits, `.`, `_` and `-`.
    #[error(
        "node name {0:?} is not allowed: use 1 to 64 letters, digits, dots, dashes and underscores"
    )]
    NodeName(String),
    /// Not 32 hexadecimal digits.
    #[error("{0:?} is not 32 hexadecimal digits")]
    Hex(String),
}

/// The name that the operator gave a node. The ring hashes it, so a restarted node gets its old slots.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName(Arc<str>);

impl NodeName {
    /// The name as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        if text.is_empty() || text.len() > NODE_NAME_BYTES_MAX || !text.bytes().all(allowed) {
            return Err(IdError::NodeName(text.to_owned()));
        }
        Ok(Self(text.into()))
    }
}

/// Implements string conversions and formatting for a newtype around a validated string.
#[macro_export]
macro_rules! impl_validated_string {
    ($name:ident, $read:path, $error:ty) => {
        impl TryFrom<String> for $name {
            type Error = $error;
            fn try_from(text: String) -> Result<Self, $error> {
                $read(&text)
            }
        }

        impl Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, output: S) -> Result<S::Ok, S::Error> {
                output.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                $crate::deserialize::parse_str(input, $read)
            }
        }

        impl From<$name> for String {
            fn from(text: $name) -> Self {
                text.0.as_ref().to_owned()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }
    };
}

impl_validated_string!(NodeName, NodeName::from_str, IdError);

macro_rules! hex_u128 {
    ($name:ident, $doc:literal) => {
        #[doc = $doc]
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(from = "(u64, u64)", into = "(u64, u64)")]
        // An aligned u128 would add eight unused bytes to nearly every type that contains one.
        #[repr(C, packed(8))]
        pub struct $name(pub u128);

        impl From<(u64, u64)> for $name {
            fn from((high, low): (u64, u64)) -> Self {
                Self(u128::from(high) << 64 | u128::from(low))
            }
        }

        impl From<$name> for (u64, u64) {
            fn from(id: $name) -> Self {
                ((id.0 >> 64) as u64, id.0 as u64)
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                let plain = without_dashes(text);
                let digits = plain.len() == 32 && plain.bytes().all(|b| b.is_ascii_hexdigit());
                match u128::from_str_radix(&plain, 16) {
                    Ok(id) if digits => Ok(Self(id)),
                    _ => Err(IdError::Hex(text.to_owned())),
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let Self(id) = *self;
                write!(f, "{id:032x}")
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:08x}", (self.0 >> 96) as u32)
            }
        }
    };
}

hex_u128!(
    Incarnation,
    "The random half of a node's identity, generated at each start: a restarted process is a different replica."
);
hex_u128!(
    ClientId,
    "One connection of a client, unique in the cluster; clients see its 32 hexadecimal digits."
);

impl ClientId {
    /// An id that matches no connection, because real ids are random.
    pub const INVALID: Self = Self(u128::MAX);
}

/// Removes the dashes from an id in UUID format. Databases return the id in this format if it is stored in a UUID
/// column.
fn without_dashes(text: &str) -> Cow<'_, str> {
    let parts = text.split('-').map(str::len);
    if parts.eq([8, 4, 4, 4, 12]) { text.replace('-', "").into() } else { text.into() }
}

/// Identifies one process by its node name and its incarnation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId {
    /// The name that the operator configured.
    pub name: NodeName,
    /// Distinguishes the starts of the node.
    pub incarnation: Incarnation,
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:?}", self.name, self.incarnation)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A slot, `0..slots`: the unit of ownership.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize, Default,
)]
pub struct Slot(pub u16);

impl Slot {
    /// The slot of a key in a cluster of `slots` slots: `xxh3(key) mod slots`.
    pub fn for_key(key: &str, slots: u16) -> Self {
        Self::for_bytes(key.as_bytes(), slots)
    }

    /// Like [`Slot::for_key`], for a key that may not be UTF-8.
    pub fn for_bytes(key: &[u8], slots: u16) -> Self {
        Self((xxh3_64(key) % u64::from(slots.max(1))) as u16)
    }

    /// The slot as an index into a table of all slots.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// One period of ownership of a slot. A node that has promised an epoch refuses all lower ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Epoch {
    /// Increases with each claim; 0 = never claimed.
    pub term: u64,
    /// The incarnation that claimed the slot.
    pub owner: Incarnation,
}

impl Epoch {
    /// The term and a hash of the owner. This form saves space, because each slot's history lists many epochs.
    pub fn compact(self) -> (u64, u64) {
        (self.term, (self.owner.0 >> 64) as u64 ^ self.owner.0 as u64)
    }

    /// Lower than every epoch that a node can claim.
    pub const NONE: Self = Self { term: 0, owner: Incarnation(0) };
}

/// The logical timestamp of a change: the owner's epoch and the index of the change in it. No two changes of a slot
/// have the same stamp, so every node can order them without a clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Stamp {
    /// Stamps are ordered by epoch first, and then by index.
    pub epoch: Epoch,
    /// The owner's index of the change.
    pub index: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_ids_may_be_written_as_uuids() {
        let id = ClientId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
        for text in ["0123456789abcdef0123456789abcdef", "01234567-89AB-CDEF-0123-456789ABCDEF"] {
            assert_eq!(text.parse(), Ok(id));
        }
        for text in
            ["", "c1", "0123456789abcdef-0123456789abcde", "é1234567-89ab-cdef-0123-456789abcde"]
        {
            assert!(text.parse::<ClientId>().is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn invalid_node_names_are_refused() {
        assert!("eu-1.a_b".parse::<NodeName>().is_ok());
        for text in ["", "a b", "a/b", &"x".repeat(65)] {
            assert!(text.parse::<NodeName>().is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn slots_of_keys_never_change() {
        assert_eq!(Slot::for_key("alice", SLOTS_DEFAULT), Slot(5808));
    }
}
