//! The members of hashes, sets, lists and sorted sets: how many bytes they have, and the commands that read and write
//! them. Members travel as *items*, as in the reply to a scan: a field is followed by its value, a member of a sorted set
//! by its score.
use std::time::Duration;

use bytes::Bytes;

use super::BATCH_BYTES;
use super::server::{Command, Server, command};
use super::source::Features;
use orbweb_protocol::collection::CollectionKind::{self, Hash, List, Set, SortedSet, Stream};
use orbweb_protocol::collection::Score;
use orbweb_protocol::value::{KeySpace, Layout, STEP_OVERHEAD_BYTES, VALUE_BYTES_MAX, ValueKey};
use orbweb_redis::resp::Resp;

/// Why a key is left out.
pub(super) const TYPE_CHANGED: &str = "type changed during the copy";
pub(super) const MEMBER_TOO_LARGE: &str = "member too large";
pub(super) const FIELD_TTLS: &str = "hash with expiring fields";
/// The size of a member, if the source doesn't report its memory.
const ASSUMED_MEMBER_BYTES: usize = 1 << 10;
/// How many members the source examines to estimate the memory of a collection.
const MEMORY_SAMPLES: &str = "128";

/// A collection in the source.
#[derive(Clone, Copy)]
pub(super) struct SourceCollection<'a> {
    pub(super) key: &'a Bytes,
    pub(super) kind: CollectionKind,
    /// The number of members.
    pub(super) len: usize,
    /// An estimate of its size in a transaction.
    pub(super) bytes: usize,
}

/// Asks for the sizes of collections, so that the source never has to buffer much more than a batch.
pub(super) fn measure<'a>(
    source: &mut Server,
    features: Features,
    keys: &[(&'a Bytes, CollectionKind)],
) -> anyhow::Result<Vec<SourceCollection<'a>>> {
    let lengths = source.run(keys, |(key, kind)| match kind {
        Hash => command("HLEN", key),
        Set => command("SCARD", key),
        List => command("LLEN", key),
        SortedSet => command("ZCARD", key),
        Stream => command("XLEN", key),
    })?;
    let usages = source.run(if features.reports_memory { keys } else { &[] }, |(key, _)| {
        vec![
            "MEMORY".into(),
            "USAGE".into(),
            (*key).clone(),
            "SAMPLES".into(),
            MEMORY_SAMPLES.into(),
        ]
    })?;
    let number = |reply: Option<&Resp>| match reply {
        Some(Resp::Integer(number)) => usize::try_from(*number).ok(),
        _ => None,
    };
    let collections = keys.iter().enumerate().map(|(index, &(key, kind))| {
        let len = number(lengths.get(index)).unwrap_or(0);
        let usage = number(usages.get(index)).unwrap_or(len.saturating_mul(ASSUMED_MEMBER_BYTES));
        let bytes = usage.saturating_add(len.saturating_mul(STEP_OVERHEAD_BYTES));
        SourceCollection { key, kind, len, bytes }
    });
    Ok(collections.collect())
}

/// Splits a slice into runs of at most [`BATCH_BYTES`]. A larger item is a run of its own.
pub(super) fn batches<T>(
    mut items: &[T],
    size: impl Fn(&T) -> usize,
) -> impl Iterator<Item = &[T]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = items.iter().take_while(|item| {
            bytes += size(item);
            bytes <= BATCH_BYTES
        });
        let count = fitting.count().max(1);
        items.split_off(..count)
    })
}

/// The strings in an array; `None` for another reply.
pub(super) fn items(reply: Resp) -> Option<Vec<Bytes>> {
    let Resp::Array(items) = reply else { return None };
    items.into_iter().map(|item| if let Resp::Bulk(it) = item { Some(it) } else { None }).collect()
}

/// The items of each member.
pub(super) fn members(kind: CollectionKind, items: &[Bytes]) -> std::slice::ChunksExact<'_, Bytes> {
    items.chunks_exact(if matches!(kind, Hash | SortedSet) { 2 } else { 1 })
}

/// The size of a member as the store counts it.
fn member_bytes(kind: CollectionKind, member: &[Bytes]) -> usize {
    match kind {
        SortedSet => member[0].len() + size_of::<Score>(),
        Hash | Set | List | Stream => member.iter().map(Bytes::len).sum(),
    }
}

/// The size of members in a transaction.
pub(super) fn size_bytes(kind: CollectionKind, items: &[Bytes]) -> usize {
    members(kind, items).map(|member| member_bytes(kind, member) + STEP_OVERHEAD_BYTES).sum()
}

pub(super) fn has_too_large_member(kind: CollectionKind, items: &[Bytes]) -> bool {
    members(kind, items).any(|member| member_bytes(kind, member) > VALUE_BYTES_MAX)
}

/// Asks for the TTLs of the fields among the items of a hash.
pub(super) fn field_ttls_command(key: &Bytes, items: &[Bytes]) -> Command {
    let fields = members(Hash, items).map(|member| member[0].clone());
    let count = vec!["FIELDS".into(), fields.len().to_string().into()];
    [command("HPTTL", key), count, fields.collect()].concat()
}

/// Whether the reply to [`field_ttls_command`] has a field with a TTL.
pub(super) fn has_field_ttl(reply: &Resp) -> bool {
    matches!(reply, Resp::Array(ttls) if ttls.iter().any(|ttl| matches!(ttl, Resp::Integer(0..))))
}

pub(super) fn add_command(kind: CollectionKind, key: &Bytes, items: &[Bytes]) -> Command {
    let name = match kind {
        Hash => "HSET",
        Set => "SADD",
        List => "RPUSH",
        Stream => "XADD",
        SortedSet => {
            let score_first = members(kind, items).flat_map(|member| member.iter().rev().cloned());
            return command("ZADD", key).into_iter().chain(score_first).collect();
        }
    };
    [&command(name, key), items].concat()
}

pub(super) fn expire(key: &Bytes, ttl: Duration) -> Command {
    vec!["PEXPIRE".into(), key.clone(), ttl.as_millis().max(1).to_string().into()]
}

/// A new name in the slot of a key, if there is one. The target then copies the collection without moving it.
pub(super) fn temporary_key(key: &[u8]) -> Bytes {
    let (groups, marker) =
        (Layout::default().all_sharded(), format!("orbweb-copy-{:x}", rand::random::<u64>()));
    let tag_of = |name: &[u8]| {
        let key = groups.place(ValueKey::new(KeySpace::Database(0), name).ok()?);
        Some((key.group(), key.tag().1.to_vec()))
    };
    let names =
        [[key, b":", marker.as_bytes()].concat(), [b"{", key, b"}:", marker.as_bytes()].concat()];
    names.into_iter().find(|name| tag_of(name) == tag_of(key)).unwrap_or(marker.into_bytes()).into()
}
