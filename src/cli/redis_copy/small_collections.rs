//! Copies many small collections with a few round trips. Each is read with one command, and replaces the target's value
//! in one transaction.
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::members::{self, FIELD_TTLS, SourceCollection, TYPE_CHANGED};
use super::server::{Command, command, unless_too_large};
use super::{BATCH_BYTES, RedisCopy};
use orbweb_protocol::collection::CollectionKind::{Hash, List, Set, SortedSet};
use orbweb_protocol::value::STEP_OVERHEAD_BYTES;
use orbweb_redis::resp::Resp;

/// The maximum number of commands that write one collection. Each has the key.
const COMMANDS_MAX: usize = 3;

/// A collection with all its members.
struct WholeCollection<'a> {
    source: SourceCollection<'a>,
    items: Vec<Bytes>,
    /// Relative to this machine's monotonic clock.
    expires_at: Option<Instant>,
}

impl RedisCopy<'_> {
    pub(super) fn small_collections(
        &mut self,
        batch: &[SourceCollection<'_>],
    ) -> anyhow::Result<()> {
        let Some(replies) = unless_too_large(self.source.run(batch, read_all))? else {
            // The estimates of their sizes were far too low.
            return batch.iter().copied().try_for_each(|it| self.large_collection(it));
        };
        let ttls = self.source.run(batch, |it| command("PTTL", it.key))?;
        let (now, mut wholes, mut large) = (Instant::now(), Vec::new(), Vec::new());
        for ((source, reply), ttl) in batch.iter().copied().zip(replies).zip(ttls) {
            match (members::items(reply), ttl) {
                (None, _) => self.report.leave_out(source.key, TYPE_CHANGED)?,
                (Some(items), Resp::Integer(ttl_ms @ -1..)) if !items.is_empty() => {
                    let source = SourceCollection {
                        bytes: members::size_bytes(source.kind, &items),
                        ..source
                    };
                    let ttl = u64::try_from(ttl_ms).ok().map(Duration::from_millis);
                    let expires_at = ttl.and_then(|ttl| now.checked_add(ttl));
                    match source.bytes <= BATCH_BYTES {
                        true => wholes.push(WholeCollection { source, items, expires_at }),
                        false => large.push(source),
                    }
                }
                // It has expired or was deleted.
                _ => {}
            }
        }
        let wholes = self.without_field_ttls(wholes)?;
        let size = |it: &WholeCollection<'_>| {
            it.source.bytes + COMMANDS_MAX * (it.source.key.len() + STEP_OVERHEAD_BYTES)
        };
        members::batches(&wholes, size).try_for_each(|wholes| self.write_whole(wholes))?;
        large.into_iter().try_for_each(|it| self.large_collection(it))
    }

    fn without_field_ttls<'a>(
        &mut self,
        wholes: Vec<WholeCollection<'a>>,
    ) -> anyhow::Result<Vec<WholeCollection<'a>>> {
        let may_expire =
            |it: &WholeCollection<'_>| self.features.has_field_ttls && it.source.kind == Hash;
        let (hashes, mut wholes): (Vec<_>, Vec<_>) = wholes.into_iter().partition(may_expire);
        let replies =
            self.source.run(&hashes, |it| members::field_ttls_command(it.source.key, &it.items))?;
        for (hash, reply) in hashes.into_iter().zip(replies) {
            match members::has_field_ttl(&reply) {
                true => self.report.leave_out(hash.source.key, FIELD_TTLS)?,
                false => wholes.push(hash),
            }
        }
        Ok(wholes)
    }

    fn write_whole(&mut self, wholes: &[WholeCollection<'_>]) -> anyhow::Result<()> {
        self.target.transaction(|| wholes.iter().flat_map(WholeCollection::replace).collect())?;
        self.report.copied += wholes.len();
        Ok(())
    }
}

impl WholeCollection<'_> {
    /// The commands that give its key this value.
    fn replace(&self) -> impl Iterator<Item = Command> + use<> {
        let key = self.source.key;
        let ttl = self.expires_at.map(|at| at.saturating_duration_since(Instant::now()));
        [command("DEL", key), members::add_command(self.source.kind, key, &self.items)]
            .into_iter()
            .chain(ttl.map(|ttl| members::expire(key, ttl)))
    }
}

fn read_all(collection: &SourceCollection<'_>) -> Command {
    let (name, arguments): (_, &[&'static str]) = match collection.kind {
        Hash => ("HGETALL", &[]),
        orbweb_protocol::collection::CollectionKind::Stream => {
            unreachable!("streams are copied in pages")
        }
        Set => ("SMEMBERS", &[]),
        List => ("LRANGE", &["0", "-1"]),
        SortedSet => ("ZRANGE", &["0", "-1", "WITHSCORES"]),
    };
    command(name, collection.key)
        .into_iter()
        .chain(arguments.iter().copied().map(Bytes::from))
        .collect()
}
