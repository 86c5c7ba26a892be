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

/// The maximum number of commands that write one collection. Each has the key, or a name that is slightly longer.
const COMMANDS_MAX: usize = 6;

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
        let batch = self.without_kept(batch)?;
        let Some(replies) = unless_too_large(self.source.run(&batch, read_all))? else {
            // The estimates of their sizes were far too low.
            return batch.into_iter().try_for_each(|it| self.large_collection(it));
        };
        let ttls = self.source.run(&batch, |it| command("PTTL", it.key))?;
        let (now, mut wholes, mut large) = (Instant::now(), Vec::new(), Vec::new());
        for ((source, reply), ttl) in batch.into_iter().zip(replies).zip(ttls) {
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

    /// With `--keep-existing`, drops the collections whose keys the target has.
    fn without_kept<'a>(
        &mut self,
        batch: &[SourceCollection<'a>],
    ) -> anyhow::Result<Vec<SourceCollection<'a>>> {
        if !self.flags.keep_existing {
            return Ok(batch.to_vec());
        }
        let counts = self.target.run(batch, |it| command("EXISTS", it.key))?;
        let absent = batch.iter().zip(counts).filter(|(_, count)| *count == Resp::Integer(0));
        let absent: Vec<_> = absent.map(|(collection, _)| *collection).collect();
        self.report.kept += batch.len() - absent.len();
        Ok(absent)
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
        if !self.flags.keep_existing {
            self.target
                .transaction(|| wholes.iter().flat_map(|it| it.replace(it.source.key)).collect())?;
            self.report.copied += wholes.len();
            return Ok(());
        }
        // An application may create a key at any moment. `COPY` checks that in the same step.
        let temporary: Vec<_> =
            wholes.iter().map(|it| members::temporary_key(it.source.key)).collect();
        let pairs = || wholes.iter().zip(&temporary);
        let replies = self.target.transaction(|| {
            let uploads = pairs().flat_map(|(whole, temporary)| whole.replace(temporary));
            let copies = pairs().map(|(whole, temporary)| {
                vec!["COPY".into(), temporary.clone(), whole.source.key.clone()]
            });
            uploads.chain(copies).chain(temporary.iter().map(|key| command("DEL", key))).collect()
        })?;
        let copies = replies.iter().rev().skip(wholes.len()).take(wholes.len());
        let copied = copies.filter(|reply| **reply == Resp::Integer(1)).count();
        self.report.copied += copied;
        self.report.kept += wholes.len() - copied;
        Ok(())
    }
}

impl WholeCollection<'_> {
    /// The commands that give a key this value.
    fn replace(&self, key: &Bytes) -> impl Iterator<Item = Command> + use<> {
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
