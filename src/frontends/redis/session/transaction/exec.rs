//! Runs the commands of a transaction. Key-value commands run together, and messages are published after them. If all
//! keys are in one slot, that includes scripts and commands on all keys of a database: `exec/at_owner.rs`.
//!
//! Otherwise each of those splits the transaction into segments. All watched keys are checked with the first segment. A
//! later segment rechecks those that it uses or whose slot it writes to, unless an earlier segment has written them.
//! It doesn't run after a read whose reply was refused, because it might delete what the client hasn't got.
mod at_owner;

use std::collections::BTreeMap;

use super::QueuedCommand;
use crate::cluster_wide::ClusterWideCommand;
use crate::commands::CommandKind;
use crate::errors::{
    NO_MEMORY_FOR_REPLY, REPLY_BYTES_MAX, is_layout_changed, is_reply_refused, reply_too_large,
};
use crate::resp::Resp;
use crate::session::RedisSession;
use crate::values::{
    PlanReplies, ValueCall, ValuePlan, WatchedKeys, is_memory_exhausted, parse_database,
    plan_in_steps, record_partial_write, reserve_for_keys, run_plans, watched_in_same_slots,
};
use orbweb_ports::yield_if_due;
use orbweb_protocol::value::{KeySpace, ValueGuard};
use orbweb_runtime::memory::MemoryTracker;

/// A reply up to this size is always returned, because it may report the result of a write.
const SMALL_REPLY_BYTES: usize = 256;
const NOT_PUBLISHED: Resp =
    Resp::static_error("ERR not published, because a command of the transaction has failed");
const CHANGED_BETWEEN_SEGMENTS: Resp = Resp::static_error(
    "ERR not run, because a watched key has changed after the first commands of the transaction",
);

/// Runs the queued commands and returns the reply to `EXEC`.
pub(super) async fn run_queued(
    session: &mut RedisSession,
    queued: &[QueuedCommand],
    watched: WatchedKeys,
) -> Resp {
    let selected_database = session.database;
    let keys = queued.iter().map(|it| it.command.key_count(it.args.len())).sum::<usize>();
    let memory = match reserve_for_keys(&session.service.context.memory, keys + watched.len()) {
        Ok(memory) => memory,
        Err(error) => return error,
    };
    let mut exec = Exec { session, memory, watched, replies: Vec::new(), session_bytes: 0 };
    let Err(reason) = exec.run(queued).await else { return Resp::Array(exec.replies) };
    let has_side_effects = queued[..exec.replies.len()].iter().any(QueuedCommand::has_side_effects);
    if !has_side_effects {
        exec.session.database = selected_database;
    }
    let remaining_reply = match reason {
        AbortReason::WatchedKeyChanged if !has_side_effects => return Resp::NilArray,
        AbortReason::Failed(error) if !has_side_effects => return error,
        AbortReason::WatchedKeyChanged => CHANGED_BETWEEN_SEGMENTS,
        AbortReason::Failed(error) => error,
    };
    record_partial_write(&exec.session.service.context.store, &remaining_reply);
    exec.replies.resize(queued.len(), remaining_reply);
    Resp::Array(exec.replies)
}

/// Why a transaction stops early.
enum AbortReason {
    WatchedKeyChanged,
    /// The cluster couldn't run the commands that a watched key guards, or the replies have reached a limit.
    Failed(Resp),
}

/// A running transaction.
struct Exec<'a> {
    session: &'a mut RedisSession,
    /// The memory of the keys and of the values that were read.
    memory: MemoryTracker,
    /// The watched keys that the transaction hasn't written yet.
    watched: WatchedKeys,
    replies: Vec<Resp>,
    /// The total size of the replies of [`Self::execute_in_session`].
    session_bytes: usize,
}

impl Exec<'_> {
    async fn run(&mut self, queued: &[QueuedCommand]) -> Result<(), AbortReason> {
        loop {
            match self.run_in_layout(queued).await {
                Err(AbortReason::Failed(error))
                    if self.replies.is_empty() && self.must_place_again(&error) => {}
                result => return result,
            }
        }
    }

    fn must_place_again(&self, error: &Resp) -> bool {
        is_layout_changed(error) && !self.session.has_current_layout()
    }

    async fn run_in_layout(&mut self, queued: &[QueuedCommand]) -> Result<(), AbortReason> {
        let uses_keys = |it: &QueuedCommand| {
            it.splits_transaction()
                || matches!(it.command.kind, CommandKind::Read(_) | CommandKind::Write(_))
        };
        if !self.watched.is_empty() || queued.iter().any(uses_keys) {
            let layout = self.session.update_layout().await.map_err(AbortReason::Failed)?;
            if !self.watched.keys().all(|key| layout.current.has_placed(key)) {
                return Err(AbortReason::WatchedKeyChanged);
            } else if queued.iter().any(QueuedCommand::splits_transaction) {
                if self.run_at_owner(queued, layout.clone()).await? {
                    return Ok(());
                } else if layout.current.is_whole(self.session.database) {
                    self.log_split(queued);
                }
            }
        }
        if queued.is_empty() {
            return self.run_segment(&[]).await;
        }
        for segment in queued.split_inclusive(QueuedCommand::splits_transaction) {
            self.run_segment(segment).await?;
        }
        Ok(())
    }

    /// Warns that other clients may see a transaction half done, although its database is whole.
    fn log_split(&self, queued: &[QueuedCommand]) {
        let uses_data = |it: &&QueuedCommand| {
            it.has_side_effects() || matches!(it.command.kind, CommandKind::Read(_))
        };
        if queued.iter().filter(uses_data).count() > 1
            && let Some(count) = self.session.service.context.store.throttle_log("split")
        {
            tracing::warn!(database = self.session.database, count, "redis.transaction_split");
        }
    }

    /// Runs the key-value commands of a segment, and then its other commands.
    async fn run_segment(&mut self, segment: &[QueuedCommand]) -> Result<(), AbortReason> {
        let plans = self.plans(segment).await;
        let guards = self.guards(segment, &plans);
        let store = &self.session.service.context.store;
        let result = run_plans(store, &plans, &guards, &mut self.memory).await;
        let PlanReplies { replies, failure, written } =
            result.map_err(AbortReason::Failed)?.ok_or(AbortReason::WatchedKeyChanged)?;
        if let Some(error) =
            failure.as_ref().filter(|it| written.is_empty() && self.must_place_again(it))
        {
            return Err(AbortReason::Failed(error.clone()));
        }
        for key in &written {
            self.watched.remove(key);
        }

        let refusal = replies.iter().find(|reply| is_reply_refused(reply)).cloned();
        let mut plan_replies = replies.into_iter();
        for queued in segment {
            yield_if_due().await;
            if queued.splits_transaction() {
                self.check_replies(refusal.as_ref())?;
            }

            let reply = match queued.command.kind {
                CommandKind::Read(_) | CommandKind::Write(_) => {
                    let Some(reply) = plan_replies.next() else { continue };
                    reply
                }
                // The message might announce a write that has failed.
                CommandKind::Publish(_) if failure.is_some() => NOT_PUBLISHED,
                CommandKind::Script => {
                    let script_reply =
                        self.session.run_script(&queued.args(), &mut self.watched).await;
                    let reply = script_reply.ok_or(AbortReason::WatchedKeyChanged)?;
                    self.memory.add(reply.encoded_size());
                    reply
                }
                _ => self.execute_in_session(queued).await,
            };
            if matches!(queued.command.kind, CommandKind::ClusterWide(_))
                && is_reply_refused(&reply)
            {
                return Err(AbortReason::Failed(reply));
            }

            if let CommandKind::ClusterWide(ClusterWideCommand::Flush { all }) = queued.command.kind
                && !matches!(reply, Resp::Error(_))
            {
                let flushed = KeySpace::Database(self.session.database);
                self.watched.retain(|key, _| !all && key.space() != flushed);
            }
            self.replies.push(reply);
        }
        Ok(())
    }

    /// Ends the transaction if a reply was refused, or if the node has no memory for more.
    fn check_replies(&mut self, refusal: Option<&Resp>) -> Result<(), AbortReason> {
        match refusal {
            Some(error) => Err(AbortReason::Failed(error.clone())),
            None if is_memory_exhausted(&mut self.memory) => {
                Err(AbortReason::Failed(NO_MEMORY_FOR_REPLY))
            }
            None => Ok(()),
        }
    }

    /// Builds a plan for each key-value command.
    async fn plans(&self, segment: &[QueuedCommand]) -> Vec<ValuePlan> {
        let (mut call, mut plans) = (self.session.value_call(&[]), Vec::new());
        for queued in segment {
            let args = queued.args();
            yield_if_due().await;
            if let CommandKind::Read(_) | CommandKind::Write(_) = queued.command.kind {
                let plan = plan_in_steps(queued.command, &ValueCall { args: &args, ..call }).await;
                plans.push(plan.unwrap_or_else(ValuePlan::failed));
            } else if queued.command.name == "select" {
                call.database = parse_database(args[1]).unwrap_or(call.database);
            }
        }
        plans
    }

    /// Returns the guards of the next segment, which has these plans.
    fn guards(&self, segment: &[QueuedCommand], plans: &[ValuePlan]) -> Vec<ValueGuard> {
        let watched: BTreeMap<_, _> = match self.replies.is_empty() {
            true => self.watched.iter().collect(),
            false => {
                let writes = segment.iter().filter_map(|queued| match queued.command.kind {
                    CommandKind::Read(_) => Some(false),
                    CommandKind::Write(_) => Some(true),
                    _ => None,
                });
                let writing = plans.iter().zip(writes).filter(|(_, writes)| *writes);
                let written = writing.flat_map(|(plan, _)| plan.keys());
                let in_same_slots = watched_in_same_slots(
                    &self.watched,
                    written,
                    &self.session.service.context.store,
                );
                let used = plans.iter().flat_map(ValuePlan::keys);
                used.filter_map(|key| self.watched.get_key_value(key))
                    .chain(in_same_slots)
                    .collect()
            }
        };
        watched
            .into_iter()
            .map(|(key, &version)| ValueGuard { key: key.clone(), version })
            .collect()
    }

    /// Runs a command that is neither a key-value command nor a script. Once the replies of such commands exceed the
    /// limit, errors replace the large ones.
    async fn execute_in_session(&mut self, queued: &QueuedCommand) -> Resp {
        let reply = self.session.execute(queued.command, &queued.args()).await;
        let bytes = reply.encoded_size();
        self.session_bytes += bytes;

        let fits = self.session_bytes <= REPLY_BYTES_MAX || bytes <= SMALL_REPLY_BYTES;
        if fits { reply } else { reply_too_large(REPLY_BYTES_MAX) }
    }
}
