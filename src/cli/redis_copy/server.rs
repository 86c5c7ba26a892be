//! One side of a copy: a connection that reconnects, and repeats commands that fail for a temporary reason.
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use thiserror::Error;

use crate::cli::redis_connection::{RedisConnection, RepliesTooLarge, ServerInfo};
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

/// An error reply that won't go away. The connection still works.
#[derive(Debug, Error)]
#[error("{role} replied: {text}")]
pub(super) struct Refusal {
    role: &'static str,
    pub(super) text: String,
}

/// Turns [`RepliesTooLarge`] into `None`.
pub(super) fn unless_too_large<T>(result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Err(error) if error.is::<RepliesTooLarge>() => Ok(None),
        result => result.map(Some),
    }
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

    pub(super) fn current_info(&mut self) -> anyhow::Result<ServerInfo> {
        match self.call(vec!["INFO".into()])? {
            Resp::Bulk(text) => Ok(ServerInfo::parse(&String::from_utf8_lossy(&text))),
            _ => bail!("{} sent an invalid reply to INFO", self.role),
        }
    }

    /// Returns the next cursor and a page of keys. The first and the last cursor are `0`.
    pub(super) fn scan(
        &mut self,
        cursor: &Bytes,
        pattern: &str,
    ) -> anyhow::Result<(Bytes, Vec<Bytes>)> {
        let scan = |count: usize| {
            let options = ["MATCH", pattern, "COUNT", &count.to_string()].map(str::to_owned);
            [command("SCAN", cursor), options.map(Bytes::from).into()].concat()
        };
        let reply = match unless_too_large(self.call(scan(PAGE_KEYS)))? {
            Some(reply) => reply,
            None => self.call(scan(1))?,
        };
        if let Resp::Array(page) = &reply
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
        let mut replies = vec![Resp::Nil; items.len()];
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
                                failure = self.temporary_failure(&text)?;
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

    /// Runs commands between `MULTI` and `EXEC`, and repeats all of them until none fails. A node runs those of each slot
    /// atomically, and all slots concurrently.
    pub(super) fn transaction(
        &mut self,
        build: impl Fn() -> Vec<Command>,
    ) -> anyhow::Result<Vec<Resp>> {
        let mut stalled_since = None;
        loop {
            let [start, end] = ["MULTI", "EXEC"].map(|name| [vec![Bytes::from(name)]]);
            let failure = match self.send(start.into_iter().chain(build()).chain(end))? {
                Err(error) => format!("{error:#}"),
                Ok(mut queued) => {
                    let replies = match queued.pop() {
                        Some(Resp::Array(replies)) => replies,
                        other => vec![other.unwrap_or(Resp::Nil)],
                    };
                    let error = queued.iter().chain(&replies).find_map(|reply| match reply {
                        Resp::Error(text) => Some(text),
                        _ => None,
                    });
                    match error {
                        Some(text) => self.temporary_failure(text)?,
                        None => return Ok(replies),
                    }
                }
            };
            self.pause(&mut stalled_since, &failure)?;
        }
    }

    /// Returns the text of an error reply that may go away.
    fn temporary_failure(&self, reply: &str) -> Result<String, Refusal> {
        let text = single_line(reply);
        let is_temporary = TEMPORARY_ERRORS.iter().any(|start| text.starts_with(start));
        if is_temporary { Ok(text) } else { Err(Refusal { role: self.role, text }) }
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
        match replies {
            Err(error) if error.is::<RepliesTooLarge>() => Err(error.context(self.role)),
            replies => Ok(replies),
        }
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
