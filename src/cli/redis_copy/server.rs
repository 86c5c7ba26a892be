//! One side of a copy: a connection that reconnects, and repeats commands that fail for a temporary reason.
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;

use crate::cli::redis_connection::{RedisConnection, ServerInfo};
use orbweb_redis::resp::Resp;
use orbweb_runtime::log::print_stderr;
use orbweb_runtime::sanitize::single_line;

/// The pause before failed commands are sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How many keys a `SCAN` examines, and how many commands a pipeline has at most.
pub(super) const PAGE_KEYS: usize = 1000;
/// How errors begin that may go away. A full node gets memory back when keys expire or are evicted.
const TEMPORARY_ERRORS: [&str; 6] =
    ["TRYAGAIN", "ERR the outcome is unknown", "OOM", "LOADING", "BUSY", "MASTERDOWN"];

/// A command with its arguments.
pub(super) type Command = Vec<Bytes>;

pub(super) fn command(name: &'static str, argument: &Bytes) -> Command {
    vec![name.into(), argument.clone()]
}

pub(super) struct Server {
    /// "the source" or "the target", for messages.
    role: &'static str,
    url: String,
    /// The reply to `INFO` on the first connection.
    pub(super) info: ServerInfo,
    connection: Option<RedisConnection>,
    database: u32,
    retry_for: Duration,
}

impl Server {
    /// The first connection isn't retried: a failure is probably a wrong URL.
    pub(super) fn connect(
        role: &'static str,
        url: &str,
        retry_for: Duration,
    ) -> anyhow::Result<Self> {
        let info = RedisConnection::connect(url).and_then(|mut it| it.info()).context(role)?;
        Ok(Self { role, url: url.to_owned(), info, connection: None, database: 0, retry_for })
    }

    pub(super) fn select(&mut self, database: u32) {
        (self.database, self.connection) = (database, None);
    }

    /// Returns the next cursor and a page of keys. The first and the last cursor are `0`.
    pub(super) fn scan(
        &mut self,
        cursor: &Bytes,
        pattern: &str,
    ) -> anyhow::Result<(Bytes, Vec<Bytes>)> {
        let options = ["MATCH", pattern, "COUNT", &PAGE_KEYS.to_string()].map(str::to_owned);
        let scan = [command("SCAN", cursor), options.map(Bytes::from).into()].concat();
        if let [Resp::Array(page)] = &self.run(&[scan], Clone::clone)?[..]
            && let [Resp::Bulk(next), Resp::Array(keys)] = &page[..]
        {
            let name =
                |key: &Resp| if let Resp::Bulk(name) = key { Some(name.clone()) } else { None };
            return Ok((next.clone(), keys.iter().filter_map(name).collect()));
        }
        bail!("{} sent an invalid reply to SCAN", self.role)
    }

    /// Like [`Self::run`], for one command.
    pub(super) fn call(&mut self, command: Command) -> anyhow::Result<Resp> {
        Ok(self.run(&[command], Clone::clone)?.pop().unwrap_or(Resp::Nil))
    }

    /// Runs one command for each item, and returns the replies in order. The commands must be idempotent. Each is built
    /// when it is sent, so that a TTL excludes the time of earlier attempts. The only error among the replies is
    /// `WRONGTYPE`, for a key that was replaced meanwhile.
    pub(super) fn run<T>(
        &mut self,
        items: &[T],
        build: impl Fn(&T) -> Command,
    ) -> anyhow::Result<Vec<Resp>> {
        let (mut replies, role) = (vec![Resp::Nil; items.len()], self.role);
        let (mut pending, mut stalled_since) = (Vec::from_iter(0..items.len()), None);
        while !pending.is_empty() {
            let commands = pending.iter().map(|index| build(&items[*index]));
            let (pending_before, mut failure) = (pending.len(), String::new());
            match self.send(commands)? {
                Err(error) => failure = format!("{error:#}"),
                Ok(received) => {
                    for (index, reply) in std::mem::take(&mut pending).into_iter().zip(received) {
                        match reply {
                            Resp::Error(text) if !text.starts_with("WRONGTYPE") => {
                                failure = single_line(&text);
                                let is_temporary =
                                    TEMPORARY_ERRORS.iter().any(|it| text.starts_with(it));
                                ensure!(is_temporary, "{role} replied: {failure}");
                                pending.push(index);
                            }
                            reply => replies[index] = reply,
                        }
                    }
                }
            }
            if pending.len() < pending_before {
                stalled_since = None;
            } else {
                self.pause(&mut stalled_since, &failure)?;
            }
        }
        Ok(replies)
    }

    /// Waits before the next attempt, or fails if no command has succeeded for too long.
    fn pause(&self, stalled_since: &mut Option<Instant>, failure: &str) -> anyhow::Result<()> {
        let (role, limit) = (self.role, humantime::format_duration(self.retry_for));
        let since = stalled_since.get_or_insert_with(|| {
            print_stderr(&format!("retrying for {limit}: {role}: {failure}"));
            Instant::now()
        });
        if since.elapsed() < self.retry_for {
            sleep(RETRY_PAUSE);
            Ok(())
        } else if failure.starts_with("OOM") {
            bail!(
                "{role} is full: raise `memory_max` or `values.memory_max`, or copy less with --match"
            )
        } else {
            bail!("{role} has failed for {limit}: {failure}")
        }
    }

    /// The inner error is that of a connection, which can be opened again. The outer error ends the copy.
    fn send(
        &mut self,
        commands: impl Iterator<Item = Command>,
    ) -> anyhow::Result<anyhow::Result<Vec<Resp>>> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => match self.reconnect() {
                Ok((connection, info)) => {
                    // A restarted Redis orders its keys differently, so the rest of a scan would miss some.
                    let is_same =
                        info.is_orbweb() || info.text("run_id") == self.info.text("run_id");
                    ensure!(is_same, "{} has restarted", self.role);
                    connection
                }
                Err(error) => return Ok(Err(error)),
            },
        };
        let replies = connection.pipeline(commands);
        self.connection = replies.is_ok().then_some(connection);
        Ok(replies)
    }

    fn reconnect(&self) -> anyhow::Result<(RedisConnection, ServerInfo)> {
        let mut connection = RedisConnection::connect(&self.url)?;
        // Some hosted servers have one database, and refuse `SELECT`.
        if self.database != 0 {
            connection.query(&["SELECT", &self.database.to_string()])?;
        }
        let info = ServerInfo::parse(&connection.query(&["INFO", "server"])?);
        Ok((connection, info))
    }
}
