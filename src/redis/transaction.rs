//! `MULTI`, `EXEC` and `WATCH`: keeps the commands and the watched keys of a transaction. `exec` runs it.
mod exec;

use super::commands::{CommandKind, RedisCommand};
use super::errors::NO_MEMORY;
use super::resp::{Resp, Words};
use super::session::RedisSession;
use super::surveys::RedisSurvey;
use super::values::{WatchedKeys, read_keys};
use crate::memory::{Memory, MemoryPart, Meter};
use crate::protocol::value::{KeySpace, ValueKey};

/// Bytes of the commands in one transaction, and of the keys that one connection watches.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// Bytes counted for each of their words, beside its length.
const WORD_BYTES: usize = 64;

pub(super) const NOT_INSIDE: Resp =
    Resp::fixed_error("ERR Command not allowed inside a transaction");

/// The commands that steer a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransactionVerb {
    /// Begins one.
    Multi,
    /// Runs it.
    Exec,
    /// Forgets it.
    Discard,
    /// Lets the next one run only if some keys stay as they are.
    Watch,
}

#[derive(Debug, Default)]
pub(super) struct RedisTransaction {
    /// `None` outside of `MULTI`.
    queued: Option<Vec<QueuedCommand>>,
    /// Whether a command was refused, so that the transaction must not run.
    is_spoiled: bool,
    watched: WatchedKeys,
    /// Counts the commands and the keys.
    meter: Option<Meter>,
}

#[derive(Debug)]
struct QueuedCommand {
    command: &'static RedisCommand,
    words: Vec<Box<[u8]>>,
}

impl QueuedCommand {
    fn words(&self) -> Words<'_> {
        self.words.iter().map(|word| &**word).collect()
    }

    /// Whether it reaches values without a plan.
    fn parts_transaction(&self) -> bool {
        matches!(self.command.kind, CommandKind::Survey(_) | CommandKind::Script)
    }

    /// Whether it may leave something behind that other clients notice.
    fn acts(&self) -> bool {
        match self.command.kind {
            CommandKind::Write(_) | CommandKind::Publish(_) => true,
            CommandKind::Survey(survey) => matches!(survey, RedisSurvey::Flush { .. }),
            CommandKind::Script => matches!(self.command.name, "eval" | "evalsha"),
            _ => false,
        }
    }
}

impl RedisTransaction {
    /// Whether a command waits for `EXEC`.
    pub(super) fn queues(&self, command: &RedisCommand) -> bool {
        self.queued.is_some()
            && !matches!(command.kind, CommandKind::Transaction(_))
            && !matches!(command.name, "quit" | "reset")
    }

    pub(super) fn queue(
        &mut self,
        command: &'static RedisCommand,
        words: &[&[u8]],
        memory: &Memory,
    ) -> Resp {
        let allowed = match command.kind {
            CommandKind::Subscribe(_) | CommandKind::Unsubscribe(_) => Err(NOT_INSIDE),
            _ if self.is_spoiled => return Resp::status("QUEUED"),
            _ => self.make_room(words, memory),
        };
        if let Err(error) = allowed {
            self.spoil();
            return error;
        }
        let words = words.iter().map(|word| (*word).into()).collect();
        self.queued.get_or_insert_default().push(QueuedCommand { command, words });
        Resp::status("QUEUED")
    }

    fn make_room(&mut self, words: &[&[u8]], memory: &Memory) -> Result<(), Resp> {
        let bytes: usize = words.iter().map(|word| word.len() + WORD_BYTES).sum();
        let meter = self.meter.get_or_insert_with(|| memory.meter(MemoryPart::Messages));
        if meter.bytes() as usize + bytes > KEPT_BYTES_MAX {
            return Err(Resp::error(format!(
                "ERR the commands and watched keys of a transaction may have at most {KEPT_BYTES_MAX} bytes"
            )));
        }
        meter.try_add(bytes).then_some(()).ok_or(NO_MEMORY)
    }

    /// Notes that a command was refused.
    pub(super) fn spoil(&mut self) {
        if self.queued.is_some() {
            *self = Self { queued: Some(Vec::new()), is_spoiled: true, ..Self::default() };
        }
    }

    /// The answer to `EXEC` with arguments.
    pub(super) fn abort_for_arity(&mut self) -> Resp {
        *self = Self::default();
        Resp::fixed_error(
            "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
        )
    }
}

pub(super) async fn obey(
    session: &mut RedisSession,
    verb: TransactionVerb,
    words: &[&[u8]],
) -> Resp {
    let transaction = &mut session.transaction;
    let refusal = match (verb, transaction.queued.is_some()) {
        (TransactionVerb::Multi, true) => "ERR MULTI calls can not be nested",
        (TransactionVerb::Watch, true) => "ERR WATCH inside MULTI is not allowed",
        (TransactionVerb::Exec, false) => "ERR EXEC without MULTI",
        (TransactionVerb::Discard, false) => "ERR DISCARD without MULTI",
        (TransactionVerb::Multi, false) => {
            transaction.queued = Some(Vec::new());
            return Resp::OK;
        }
        (TransactionVerb::Discard, true) => {
            *transaction = RedisTransaction::default();
            return Resp::OK;
        }
        (TransactionVerb::Watch, false) => {
            let watching = watch(session, &words[1..]).await;
            // A client that has pipelined its transaction must not have it run without the guard.
            session.transaction.is_spoiled |= watching.is_err();
            return watching.map_or_else(|error| error, |()| Resp::OK);
        }
        (TransactionVerb::Exec, true) => return exec(session).await.unwrap_or_else(|error| error),
    };
    Resp::fixed_error(refusal)
}

async fn watch(session: &mut RedisSession, names: &[&[u8]]) -> Result<(), Resp> {
    let RedisSession { transaction, door, database, .. } = session;
    let keys = names.iter().map(|name| ValueKey::new(KeySpace::Database(*database), name));
    let mut keys = keys.collect::<Result<Vec<_>, _>>()?;
    keys.retain(|key| !transaction.watched.contains_key(key));
    let new: Vec<_> = keys.iter().map(|key| &key.name()[..]).collect();
    transaction.make_room(&new, &door.parts.memory)?;
    read_keys(&door.parts.store, keys, |key, state| {
        transaction.watched.entry(key).or_insert(state.version);
        Ok(())
    })
    .await
}

pub(super) fn unwatch(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    session.transaction = RedisTransaction::default();
    Ok(Resp::OK)
}

async fn exec(session: &mut RedisSession) -> Result<Resp, Resp> {
    let RedisTransaction { queued, is_spoiled, watched, meter: _counted } =
        std::mem::take(&mut session.transaction);
    if is_spoiled {
        return Err(Resp::fixed_error(
            "EXECABORT Transaction discarded because of previous errors.",
        ));
    }
    Ok(exec::run_queued(session, &queued.unwrap_or_default(), watched).await)
}
