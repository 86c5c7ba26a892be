//! The entries of a backup. They are stored data: every later version must read them.
//!
//! Variants are encoded by name and fields by position. So add a variant, or a last field with a default, and never
//! rename or reorder anything.
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use thiserror::Error;

use crate::channel::Channel;
use crate::collection::{CollectionKind, Insertion, Pair};
use crate::message::Message;
use crate::user::{TOKEN_ID_BYTES_MAX, TokenRevocation, UserChange};
use crate::value::{KeySpace, QueueName, VALUE_BYTES_MAX, VALUE_TTL_MS_MAX, ValueKey};

/// The longest TTL of a publication that nodes accept from each other: ten years.
const HISTORY_TTL_MS_MAX: u64 = 10 * 366 * 24 * 3_600_000;
/// The size that is counted for each entry in addition to its names and its payload.
const OVERHEAD_BYTES: usize = 64;
/// An error quotes at most this many bytes of a name.
const QUOTED_BYTES_MAX: usize = 200;

/// One piece of a cluster's data. A TTL is the time that remained when the entry was read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Entry {
    /// A string, or a part of a collection.
    Value {
        /// The key, with its key space.
        key: ValueKey,
        /// The whole string, or some members of the collection.
        content: Content,
        /// The TTL; `None` = the value never expires.
        ttl_ms: Option<u64>,
    },
    /// A job, leased or not. The jobs of a queue are in queue order.
    Job {
        /// The queue that the job waits in.
        queue: QueueName,
        /// The payload, as it was enqueued.
        bytes: Bytes,
    },
    /// A publication. Those of one channel are adjacent, oldest first.
    Publication {
        /// The channel or inbox.
        channel: Channel,
        /// The stream's `history_size`.
        history_size: u32,
        /// The stream's `history_ttl`.
        history_ttl_ms: u64,
        /// The message without its position, which a restore assigns again.
        message: Arc<Message>,
        /// The remaining time until this publication expires.
        ttl_ms: u64,
    },
    /// One attribute in a user's record.
    Attribute {
        /// The inbox name identifies the user.
        user: Channel,
        /// Unique among the user's attributes.
        key: Arc<str>,
        /// The attribute's value in JSON.
        value: Bytes,
    },
    /// A subscription that the server API made for a user.
    Subscription {
        /// The inbox name identifies the user.
        user: Channel,
        /// The channel to which all of the user's connections are subscribed.
        channel: Channel,
    },
    /// A revocation of a user's tokens.
    Revocation {
        /// The inbox name identifies the user.
        user: Channel,
        /// Which of the user's tokens are refused.
        revoked: TokenRevocation,
        /// The remaining time until the revocation expires.
        ttl_ms: u64,
    },
}

/// The content of a value, by its type.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Content {
    /// The whole value of a key that isn't a collection.
    String(Bytes),
    /// Members of a collection, as [`crate::collection`] defines them. A large collection has several adjacent entries.
    Members(CollectionKind, Vec<Pair>),
}

impl Content {
    fn size_bytes(&self) -> usize {
        match self {
            Self::String(bytes) => bytes.len(),
            Self::Members(_, members) => {
                members.iter().map(|(name, value)| name.len() + value.len() + OVERHEAD_BYTES).sum()
            }
        }
    }
}

/// An entry that no cluster can have produced.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{name}: {problem}")]
pub struct InvalidEntry {
    name: String,
    problem: &'static str,
}

impl Entry {
    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        let content = match self {
            Self::Value { key, content, .. } => key.name().len() + content.size_bytes(),
            Self::Job { queue, bytes } => queue.name().len() + bytes.len(),
            Self::Publication { channel, message, .. } => {
                channel.as_str().len() + message.size_bytes()
            }
            Self::Attribute { user, key, value } => user.as_str().len() + key.len() + value.len(),
            Self::Subscription { user, channel } => user.as_str().len() + channel.as_str().len(),
            Self::Revocation { user, revoked: TokenRevocation::Token(id), .. } => {
                user.as_str().len() + id.len()
            }
            Self::Revocation { user, .. } => user.as_str().len(),
        };
        content + OVERHEAD_BYTES
    }

    /// The TTL, if the entry has one.
    pub fn ttl_ms_mut(&mut self) -> Option<&mut u64> {
        match self {
            Self::Value { ttl_ms, .. } => ttl_ms.as_mut(),
            Self::Publication { ttl_ms, .. } | Self::Revocation { ttl_ms, .. } => Some(ttl_ms),
            Self::Job { .. } | Self::Attribute { .. } | Self::Subscription { .. } => None,
        }
    }

    /// The key, queue, channel or user of the entry, for error messages.
    pub fn name(&self) -> String {
        let quote = |kind: &str, name: &[u8]| {
            let ellipsis = if name.len() > QUOTED_BYTES_MAX { "…" } else { "" };
            let start = name[..name.len().min(QUOTED_BYTES_MAX)].escape_ascii();
            format!("the {kind} \"{start}\"{ellipsis}")
        };
        match self {
            Self::Value { key, .. } => match key.space() {
                KeySpace::Database(number) => quote("key", key.name()) + &format!(" in db{number}"),
                KeySpace::Variables | KeySpace::Jobs => quote("variable", key.name()),
            },
            Self::Job { queue, .. } => quote("queue", queue.name()),
            Self::Publication { channel, .. } => quote("channel", channel.as_str().as_bytes()),
            Self::Attribute { user, .. }
            | Self::Subscription { user, .. }
            | Self::Revocation { user, .. } => quote("inbox", user.as_str().as_bytes()),
        }
    }

    /// Checks an untrusted entry against the limits that all data in a cluster meets. An entry that passes can be
    /// restored.
    pub fn check(&self) -> Result<(), InvalidEntry> {
        self.check_limits().map_err(|problem| InvalidEntry { name: self.name(), problem })
    }

    fn check_limits(&self) -> Result<(), &'static str> {
        match self {
            Self::Value { key, content, ttl_ms } => {
                ensure(key.space() != KeySpace::Jobs, "a value has the key of a job")?;
                let is_valid = match content {
                    Content::String(bytes) => bytes.len() <= VALUE_BYTES_MAX,
                    Content::Members(kind, members) => {
                        members.iter().all(|(name, value)| kind.accepts(name, value))
                            && Insertion::of(*kind, members).is_some()
                    }
                };
                ensure(is_valid, "a value is too large, or has a malformed member")?;
                ensure(*ttl_ms <= Some(VALUE_TTL_MS_MAX), "the TTL of a value is too long")
            }
            Self::Job { bytes, .. } => ensure(bytes.len() <= VALUE_BYTES_MAX, "a job is too large"),
            Self::Publication { history_size, history_ttl_ms, message, ttl_ms, .. } => {
                ensure(*history_size > 0 && *history_ttl_ms > 0, "a stream has no history")?;
                let longest_ms = *ttl_ms.max(history_ttl_ms);
                ensure(longest_ms <= HISTORY_TTL_MS_MAX, "the TTL of a publication is too long")?;
                ensure(message.size_bytes() <= VALUE_BYTES_MAX, "a publication is too large")?;
                let infos = message.info.iter().flat_map(|it| [&it.conn_info, &it.chan_info]);
                let mut parts = infos.chain([&message.data]).filter(|part| !part.is_empty());
                ensure(parts.all(|part| is_json(part)), "a publication isn't JSON")
            }
            Self::Attribute { user, key, value } => {
                let change = UserChange::Set { key: key.clone(), value: value.clone() };
                ensure(change.check().is_ok(), "an attribute exceeds a limit")?;
                ensure(is_json(value), "an attribute isn't JSON")?;
                check_user(user)
            }
            Self::Subscription { user, .. } => check_user(user),
            Self::Revocation { user, revoked, .. } => {
                let is_too_long =
                    matches!(revoked, TokenRevocation::Token(id) if id.len() > TOKEN_ID_BYTES_MAX);
                ensure(!is_too_long, "the id of a revoked token is too long")?;
                check_user(user)
            }
        }
    }
}

fn check_user(user: &Channel) -> Result<(), &'static str> {
    ensure(user.inbox_user().is_some(), "a user's record belongs to no inbox")
}

fn is_json(bytes: &[u8]) -> bool {
    serde_json::from_slice::<&RawValue>(bytes).is_ok()
}

fn ensure(condition: bool, problem: &'static str) -> Result<(), &'static str> {
    if condition { Ok(()) } else { Err(problem) }
}
