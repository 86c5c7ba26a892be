//! `MULTI`, `EXEC` and `WATCH`: holds the queued commands and watched keys of a transaction. `exec.rs` runs it.
mod exec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{RedisSession, RequestOutcome};
use crate::cluster_wide::ClusterWideCommand;
use crate::commands::{self, CommandKind, RedisCommand};
use crate::errors::OOM;
use crate::pipeline::Command;
use crate::remote::BATCH_BYTES;
use crate::resp::{Args, Resp};
use crate::values::{CHUNK_KEYS, ValuePlan, WatchedKeys, read_keys, reserve_for_keys};
use orbweb_protocol::value::{ValueKey, ValueVersion};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};

/// Maximum total size of a connection's queued commands and watched keys.
const STATE_BYTES_MAX: usize = 64 << 20;
/// Memory overhead per argument or key.
const ARG_OVERHEAD_BYTES: usize = 64;

pub(super) const NOT_ALLOWED_IN_MULTI: Resp =
    Resp::static_error("ERR Command not allowed inside a transaction");

/// The commands that control a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransactionCommand {
    /// Starts a transaction.
    Multi,
    /// Runs the queued commands.
    Exec,
    /// Discards the queued commands.
    Discard,
    /// Makes the next transaction conditional on some keys staying unchanged.
    Watch,
}

#[derive(Debug, Default)]
pub(crate) struct RedisTransaction {
    /// `None` outside `MULTI`.
    queued: Option<Vec<QueuedCommand>>,
    /// Whether a command was rejected, so that `EXEC` must fail.
    is_aborted: bool,
    watched: WatchedKeys,
    /// Tracks the memory of the commands and keys.
    memory_tracker: Option<MemoryTracker>,
}

/// A transaction that continues in the node's next process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedTransaction {
    /// The arguments of each command.
    queued: Option<Vec<Vec<Bytes>>>,
    is_aborted: bool,
    watched: Vec<(ValueKey, ValueVersion)>,
}

/// The size of an open transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueuedSize {
    pub(super) commands: usize,
    pub(super) bytes: u64,
}

#[derive(Debug)]
struct QueuedCommand {
    command: &'static RedisCommand,
    args: Vec<Box<[u8]>>,
}

impl QueuedCommand {
    fn args(&self) -> Args<'_> {
        self.args.iter().map(|arg| &**arg).collect()
    }

    /// Whether the command accesses values without a `ValuePlan`. It then ends a segment: a group of commands that run
    /// together.
    fn splits_transaction(&self) -> bool {
        matches!(self.command.kind, CommandKind::ClusterWide(_) | CommandKind::Script)
    }

    /// Whether the command may have effects that other clients can observe.
    fn has_side_effects(&self) -> bool {
        match self.command.kind {
            CommandKind::Write(_) | CommandKind::Publish(_) => true,
            CommandKind::ClusterWide(cluster_command) => {
                matches!(cluster_command, ClusterWideCommand::Flush { .. })
            }
            CommandKind::Script => matches!(self.command.name, "eval" | "evalsha"),
            _ => false,
        }
    }
}

impl RedisTransaction {
    /// Whether a command must be queued until `EXEC`.
    pub(super) fn should_queue(&self, command: &RedisCommand) -> bool {
        self.queued.is_some()
            && !matches!(command.kind, CommandKind::Transaction(_))
            && !matches!(command.name, "quit" | "reset")
    }

    /// `None` outside `MULTI`.
    pub(super) fn queued_size(&self) -> Option<QueuedSize> {
        let bytes = self.memory_tracker.as_ref().map_or(0, MemoryTracker::bytes);
        Some(QueuedSize { commands: self.queued.as_ref()?.len(), bytes })
    }

    pub(super) fn queue(
        &mut self,
        command: &'static RedisCommand,
        args: &[&[u8]],
        memory: &MemoryBudget,
    ) -> Resp {
        let allowed = match command.kind {
            CommandKind::Subscribe(_) | CommandKind::Unsubscribe(_) => Err(NOT_ALLOWED_IN_MULTI),
            _ if self.is_aborted => return Resp::status("QUEUED"),
            _ => self.reserve_memory(args, memory),
        };
        if let Err(error) = allowed {
            self.abort();
            return error;
        }
        let args = args.iter().map(|arg| (*arg).into()).collect();
        self.queued.get_or_insert_default().push(QueuedCommand { command, args });
        Resp::status("QUEUED")
    }

    fn reserve_memory(&mut self, args: &[&[u8]], memory: &MemoryBudget) -> Result<(), Resp> {
        let bytes: usize = args.iter().map(|arg| arg.len() + ARG_OVERHEAD_BYTES).sum();
        let memory_tracker =
            self.memory_tracker.get_or_insert_with(|| memory.tracker(MemoryCategory::Messages));
        if memory_tracker.bytes() as usize + bytes > STATE_BYTES_MAX {
            return Err(Resp::error(format!(
                "ERR the commands and watched keys of a transaction may have at most {STATE_BYTES_MAX} bytes"
            )));
        }
        memory_tracker.try_add(bytes).then_some(()).ok_or(OOM)
    }

    pub(super) fn save(&self) -> SavedTransaction {
        let args = |it: &QueuedCommand| it.args.iter().map(|arg| arg.clone().into()).collect();
        SavedTransaction {
            queued: self.queued.as_ref().map(|queued| queued.iter().map(args).collect()),
            is_aborted: self.is_aborted,
            watched: self.watched.clone().into_iter().collect(),
        }
    }

    /// If this process lacks a queued command or the memory, the transaction fails at `EXEC`.
    pub(super) fn restore(saved: SavedTransaction, memory: &MemoryBudget) -> Self {
        let mut transaction =
            Self { queued: saved.queued.as_ref().map(|_| Vec::new()), ..Self::default() };
        let names: Vec<_> = saved.watched.iter().map(|(key, _)| key.name()).collect();
        let has_memory = names.is_empty() || transaction.reserve_memory(&names, memory).is_ok();
        transaction.is_aborted = saved.is_aborted || !has_memory;
        transaction.watched = saved.watched.into_iter().collect();
        for args in saved.queued.unwrap_or_default() {
            let args: Args<'_> = args.iter().map(|arg| &**arg).collect();
            match commands::lookup(&args) {
                Ok(command) => drop(transaction.queue(command, &args, memory)),
                Err(_) => transaction.abort(),
            }
        }
        transaction
    }

    /// Makes the open transaction fail at `EXEC`, because a command was rejected.
    pub(super) fn abort(&mut self) {
        if self.queued.is_some() {
            *self = Self { queued: Some(Vec::new()), is_aborted: true, ..Self::default() };
        }
    }

    /// Discards the transaction, and returns the reply to an `EXEC` with arguments.
    pub(super) fn abort_for_arity(&mut self) -> Resp {
        *self = Self::default();
        Resp::static_error(
            "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
        )
    }
}

/// Handles a command that controls a transaction. It sets the reply, unless the pipeline will have it.
pub(super) async fn dispatch(
    session: &mut RedisSession,
    command: TransactionCommand,
    args: &[&[u8]],
    reply: &mut Option<Resp>,
) -> RequestOutcome {
    match command {
        _ if !session.pipeline.has_room() => return RequestOutcome::WaitForBatch,
        TransactionCommand::Exec if let Some(commands) = prepare(session).await => {
            let queued = std::mem::take(&mut session.transaction);
            session.push(Command::Transaction(commands, queued.into()));
        }
        TransactionCommand::Exec | TransactionCommand::Watch if !session.pipeline.is_idle() => {
            return RequestOutcome::WaitForBatch;
        }
        _ => *reply = Some(Box::pin(execute(session, command, args)).await),
    }
    RequestOutcome::Accepted
}

/// The commands of the open transaction, if it may join the pipeline: it is small, uses only values, and watches no key.
async fn prepare(session: &mut RedisSession) -> Option<Vec<Command>> {
    let transaction = &session.transaction;
    let queued = transaction.queued.as_ref()?;
    let keys = queued.iter().map(|queued| queued.command.key_count(queued.args.len()).max(1));
    let may_join = !transaction.is_aborted
        && transaction.watched.is_empty()
        && transaction.queued_size()?.bytes <= BATCH_BYTES as u64
        && (1..=CHUNK_KEYS).contains(&keys.sum())
        && queued.iter().all(|queued| queued.command.is_pipelined());
    if !may_join {
        return None;
    }

    if !session.has_current_layout() {
        let store = &session.service.context.store;
        if !session.pipeline.is_idle() || store.known_layout().is_none() {
            return None;
        }
        Box::pin(session.update_layout()).await.ok()?;
    }

    let mut commands = Vec::new();
    for queued in session.transaction.queued.as_ref()? {
        let command = session.prepare(queued.command, &queued.args()).await;
        commands.push(command.unwrap_or_else(|error| Command::Plan(ValuePlan::failed(error))));
    }
    Some(commands)
}

async fn execute(session: &mut RedisSession, command: TransactionCommand, args: &[&[u8]]) -> Resp {
    let transaction = &mut session.transaction;
    let message = match (command, transaction.queued.is_some()) {
        (TransactionCommand::Multi, true) => "ERR MULTI calls can not be nested",
        (TransactionCommand::Watch, true) => "ERR WATCH inside MULTI is not allowed",
        (TransactionCommand::Exec, false) => "ERR EXEC without MULTI",
        (TransactionCommand::Discard, false) => "ERR DISCARD without MULTI",
        (TransactionCommand::Multi, false) => {
            transaction.queued = Some(Vec::new());
            return Resp::OK;
        }
        (TransactionCommand::Discard, true) => {
            *transaction = RedisTransaction::default();
            return Resp::OK;
        }
        (TransactionCommand::Watch, false) => {
            let result = watch(session, &args[1..]).await;
            // If the client has pipelined its transaction, it must not run without the watch.
            session.transaction.is_aborted |= result.is_err();
            return result.map_or_else(|error| error, |()| Resp::OK);
        }
        (TransactionCommand::Exec, true) => {
            let transaction = std::mem::take(transaction);
            return exec(session, transaction).await;
        }
    };
    Resp::static_error(message)
}

async fn watch(session: &mut RedisSession, names: &[&[u8]]) -> Result<(), Resp> {
    let layout = session.update_layout().await?;
    let RedisSession { transaction, service, database, .. } = session;
    let _memory = reserve_for_keys(&service.context.memory, names.len())?;
    let keys = names.iter().map(|name| layout.current.key(*database, name));
    let mut keys = keys.collect::<Result<Vec<_>, _>>()?;
    keys.retain(|key| !transaction.watched.contains_key(key));
    let new_names: Vec<_> = keys.iter().map(ValueKey::name).collect();
    transaction.reserve_memory(&new_names, &service.context.memory)?;
    read_keys(&service.context.store, keys, false, |key, state| {
        transaction.watched.entry(key).or_insert(state.version);
        Ok(())
    })
    .await
}

pub(crate) fn unwatch(session: &mut RedisSession, _: &[&[u8]]) -> Result<Resp, Resp> {
    session.transaction = RedisTransaction::default();
    Ok(Resp::OK)
}

/// Runs a transaction alone, and returns the reply to `EXEC`.
pub(super) async fn exec(session: &mut RedisSession, transaction: RedisTransaction) -> Resp {
    let RedisTransaction { queued, is_aborted, watched, memory_tracker: _memory } = transaction;
    if is_aborted {
        return Resp::static_error("EXECABORT Transaction discarded because of previous errors.");
    }
    exec::run_queued(session, &queued.unwrap_or_default(), watched).await
}
