//! `orbweb redis-copy`: copies the keys of a running Redis, with their TTLs, to the Redis port of a node. It changes
//! nothing on the source.
mod collections;
mod members;
mod report;
mod server;
mod small_collections;
mod source;

use std::io::Write;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use clap::Args;

use crate::cli::CommandResult;
use collections::{CollectionCopy, Copied};
use members::SourceCollection;
use orbweb_config::ProcessEnv;
use orbweb_protocol::collection::CollectionKind;
use orbweb_protocol::value::{VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX};
use orbweb_redis::resp::Resp;
use orbweb_redis::values::DATABASES;
use orbweb_runtime::sanitize::single_line;
use report::Report;
use server::{Command, PAGE_KEYS, Server, command};
use source::{Features, check_source, selected_database};

/// The exit code if keys were left out.
const EXIT_LEFT_OUT: u8 = 3;
/// A batch of values is copied when it reaches this size. This bounds the memory of both servers and of this process.
const BATCH_BYTES: usize = 1 << 20;

#[derive(Args, Debug)]
pub(super) struct RedisCopyFlags {
    /// Your existing Redis: redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], rediss://… or unix:///PATH. Without a
    /// database, all are copied. Defaults to REDIS_URL, which keeps the password out of the process list
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// The Redis port of any node, in the same form. Without a database, keys stay in theirs. Defaults to
    /// TARGET_REDIS_URL
    #[arg(long, value_name = "URL")]
    to: Option<String>,
    /// Copy only the keys that match this pattern, such as 'session:*'
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pattern: String,
    /// Also delete the target's keys that match the pattern and that the source doesn't have
    #[arg(long)]
    delete: bool,
    /// How long to retry while a server is unreachable, busy or full
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    retry_for: Duration,
}

pub(super) fn redis_copy(
    flags: &RedisCopyFlags,
    env: &ProcessEnv,
    out: &mut dyn Write,
) -> CommandResult {
    let from = flags.from.as_ref().or_else(|| env.environment.get("REDIS_URL"));
    let from = from
        .context("specify your Redis, as in `--from redis://127.0.0.1:6379`, or set REDIS_URL")?;
    let to = flags.to.as_ref().or_else(|| env.environment.get("TARGET_REDIS_URL"));
    let to =
        to.context("specify a node, as in `--to redis://127.0.0.1:6380`, or set TARGET_REDIS_URL")?;
    let (from_database, to_database) = (selected_database(from)?, selected_database(to)?);
    let mut source = Server::connect("the source", from, flags.retry_for)?;
    let target = Server::connect("the target", to, flags.retry_for)?;
    // Swapped URLs would overwrite the live data.
    ensure!(
        target.info.is_orbweb(),
        "the target isn't an Orbweb node: --to takes a node's `redis.listen`"
    );
    ensure!(
        !source.info.is_orbweb(),
        "the source is an Orbweb node: --from takes your existing Redis"
    );
    check_source(&source.info, flags.delete)?;
    let databases = database_pairs(&source, from_database, to_database, flags.delete)?;
    let features = Features::probe(&mut source)?;
    let mut copy = RedisCopy { flags, source, features, target, report: Report::new(out) };
    let copied = databases.iter().try_for_each(|(from, to)| copy.database(*from, *to));
    let copied = copied.and_then(|()| check_source(&copy.source.current_info()?, false));
    let reported = copy.report.summary();
    copied.context("the copy is incomplete, and can be repeated")?;
    reported?;
    if flags.delete && from_database.is_none() {
        copy.name_skipped_databases(&databases)?;
    }
    copy.notes()?;
    Ok(if copy.report.has_left_out() { EXIT_LEFT_OUT.into() } else { ExitCode::SUCCESS })
}

/// Returns each database of the source that is copied, with its database in the target.
fn database_pairs(
    source: &Server,
    from: Option<u32>,
    to: Option<u32>,
    includes_empty: bool,
) -> anyhow::Result<Vec<(u32, u32)>> {
    match (from, to) {
        (_, Some(to)) if to >= DATABASES.into() => {
            bail!("the target has no database {to}, only 0 to {}", DATABASES - 1)
        }
        (Some(from), to) => Ok(vec![(from, to.unwrap_or(from))]),
        (None, Some(_)) => bail!("--to names a database, so --from must name one, too"),
        (None, None) => {
            let mut numbers =
                Vec::from_iter(source.info.databases().iter().map(|(number, _)| *number));
            // A source with fewer databases would refuse `SELECT`, so `--delete` covers only those with keys, and 0.
            if includes_empty && numbers.first() != Some(&0) {
                numbers.insert(0, 0);
            }
            Ok(numbers.into_iter().map(|number| (number, number)).collect())
        }
    }
}

/// A string that was read from the source.
struct Entry<'a> {
    key: &'a Bytes,
    value: Bytes,
    /// Relative to this machine's monotonic clock, so the clocks of the servers needn't agree.
    expires_at: Option<Instant>,
}

impl Entry<'_> {
    fn set_command(&self) -> Command {
        let mut set = vec!["SET".into(), self.key.clone(), self.value.clone()];
        if let Some(expires_at) = self.expires_at {
            let ttl_ms = expires_at.saturating_duration_since(Instant::now()).as_millis().max(1);
            set.extend(["PX".into(), ttl_ms.to_string().into()]);
        }
        set
    }
}

struct RedisCopy<'a> {
    flags: &'a RedisCopyFlags,
    source: Server,
    features: Features,
    target: Server,
    report: Report<'a>,
}

impl RedisCopy<'_> {
    fn database(&mut self, from: u32, to: u32) -> anyhow::Result<()> {
        let total_keys = self.source.info.databases().iter().map(|(_, keys)| keys).sum();
        let is_in_target = to < DATABASES.into();
        self.source.select(from);
        self.target.select(to);
        self.report.database = from;
        if self.flags.delete && is_in_target {
            self.delete_absent()?;
        }
        let mut cursor = Bytes::from("0");
        loop {
            let (next, keys) = self.source.scan(&cursor, &self.flags.pattern)?;
            match is_in_target {
                true => keys.chunks(PAGE_KEYS).try_for_each(|keys| self.page(keys))?,
                false => keys
                    .iter()
                    .try_for_each(|key| self.report.leave_out(key, "no such database"))?,
            }
            self.report.progress(total_keys);
            cursor = next;
            if cursor == "0" {
                return Ok(());
            }
        }
    }

    /// Asks for types and sizes first, so that no value is read that can't be copied.
    fn page(&mut self, keys: &[Bytes]) -> anyhow::Result<()> {
        let (keys, too_long): (Vec<_>, Vec<_>) =
            keys.iter().partition(|key| key.len() <= VALUE_KEY_BYTES_MAX);
        too_long.into_iter().try_for_each(|key| self.report.leave_out(key, "key too long"))?;
        let (mut strings, mut collections) = (Vec::new(), Vec::new());
        for (key, reply) in keys.iter().zip(self.source.run(&keys, |key| command("TYPE", key))?) {
            let Resp::Status(name) = reply else {
                bail!("the source sent an invalid reply to TYPE")
            };
            match CollectionKind::ALL.into_iter().find(|kind| kind.name() == name) {
                Some(kind) => collections.push((*key, kind)),
                None if name == "string" => strings.push(*key),
                None if name == "none" => {}
                None => self.report.leave_out(key, &single_line(&name))?,
            }
        }
        let collections = members::measure(&mut self.source, self.features, &collections)?;
        self.collections(&collections)?;
        let sizes = self.source.run(&strings, |key| command("STRLEN", key))?;
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for (key, size) in strings.into_iter().zip(sizes) {
            let size = if let Resp::Integer(size) = size { size as usize } else { 0 };
            if size > VALUE_BYTES_MAX {
                self.report.leave_out(key, "value too large")?;
                continue;
            }
            batch.push(key);
            batch_bytes += key.len() + size;
            if batch_bytes >= BATCH_BYTES {
                self.batch(&std::mem::take(&mut batch))?;
                batch_bytes = 0;
            }
        }
        self.batch(&batch)
    }

    /// Copies small collections in batches, and large ones page by page.
    fn collections(&mut self, collections: &[SourceCollection<'_>]) -> anyhow::Result<()> {
        let (small, large): (Vec<_>, Vec<_>) = collections
            .iter()
            .copied()
            .partition(|it| it.bytes <= BATCH_BYTES / 2 && it.kind != CollectionKind::Stream);
        for batch in members::batches(&small, |it| it.bytes) {
            self.small_collections(batch)?;
        }
        large.into_iter().try_for_each(|collection| self.large_collection(collection))
    }

    fn large_collection(&mut self, collection: SourceCollection<'_>) -> anyhow::Result<()> {
        let copy = CollectionCopy {
            source: &mut self.source,
            features: self.features,
            target: &mut self.target,
            collection,
        };
        let key = collection.key;
        match copy.run().with_context(|| format!("the key {}", report::quote(key)))? {
            Copied::Yes => self.report.copied += 1,
            Copied::Gone => {}
            Copied::LeftOut(reason) => self.report.leave_out(key, reason)?,
        }
        Ok(())
    }

    fn batch(&mut self, keys: &[&Bytes]) -> anyhow::Result<()> {
        let values = self.source.run(keys, |key| command("GET", key))?;
        let ttls = self.source.run(keys, |key| command("PTTL", key))?;
        let (now, mut entries) = (Instant::now(), Vec::new());
        for ((key, value), ttl) in keys.iter().zip(values).zip(ttls) {
            match (value, ttl) {
                (Resp::Bulk(value), _) if value.len() > VALUE_BYTES_MAX => {
                    self.report.leave_out(key, "value too large")?;
                }
                (Resp::Bulk(value), Resp::Integer(ttl_ms @ -1..)) => {
                    let ttl = u64::try_from(ttl_ms).ok().map(Duration::from_millis);
                    entries.push(Entry {
                        key,
                        value,
                        expires_at: ttl.and_then(|it| now.checked_add(it)),
                    });
                }
                (Resp::Error(_), _) => {
                    self.report.leave_out(key, "type changed during the copy")?
                }
                // It has expired or was deleted.
                _ => {}
            }
        }
        self.report.copied += self.target.run(&entries, Entry::set_command)?.len();
        Ok(())
    }

    /// Deletes the keys that the source doesn't have, such as the sessions of users who have logged out.
    fn delete_absent(&mut self) -> anyhow::Result<()> {
        let mut cursor = Bytes::from("0");
        loop {
            let (next, keys) = self.target.scan(&cursor, &self.flags.pattern)?;
            for keys in keys.chunks(PAGE_KEYS) {
                let found = keys.iter().zip(self.source.run(keys, |key| command("EXISTS", key))?);
                let absent: Vec<_> =
                    found.filter(|(_, count)| *count == Resp::Integer(0)).collect();
                if !absent.is_empty() {
                    check_source(&self.source.current_info()?, true)?;
                }
                self.report.deleted +=
                    self.target.run(&absent, |(key, _)| command("DEL", key))?.len();
            }
            cursor = next;
            if cursor == "0" {
                return Ok(());
            }
        }
    }

    /// `--delete` doesn't cover a database in which only the target has keys: another application may use it.
    fn name_skipped_databases(&mut self, copied: &[(u32, u32)]) -> anyhow::Result<()> {
        for (number, keys) in self.target.info.databases() {
            if copied.iter().all(|(_, to)| *to != number) {
                self.report.line(&format!(
                    "db{number} has {keys} keys in the target and none in the source. To delete them, add /{number} to --from."
                ))?;
            }
        }
        Ok(())
    }

    /// Names what the source has besides the keys that were scanned.
    fn notes(&mut self) -> anyhow::Result<()> {
        if let scripts @ 1.. = self.source.info.number("number_of_cached_scripts") {
            self.report.line(&format!(
                "Redis doesn't reveal its {scripts} scripts. If an application stores only their hashes, load them again."
            ))?;
        }
        if self.source.info.number("cluster_enabled") == 1 {
            self.report.line("The source is one node of a Redis Cluster: copy each primary.")?;
        }
        Ok(())
    }
}
