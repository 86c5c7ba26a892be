//! Runs the commands of a transaction. Those on values run together, and its messages go out after them. A command that
//! looks at all keys, or a script, parts a transaction in two. All watched keys are checked with the first part, and each
//! again by the later parts that use it or write to its slot, until one of them has written it.
use std::collections::BTreeMap;

use tokio::task::coop::consume_budget;

use super::QueuedCommand;
use crate::protocol::value::{KeySpace, ValueGuard};
use crate::redis::commands::CommandKind;
use crate::redis::errors::{ANSWER_BYTES_MAX, long_answer};
use crate::redis::resp::Resp;
use crate::redis::session::RedisSession;
use crate::redis::surveys::RedisSurvey;
use crate::redis::values::{
    PlanAnswers, ValueCall, ValuePlan, WatchedKeys, database, run_plans, watched_beside,
};

/// An answer of so many bytes is always given: it may tell what a write has done.
const SHORT_ANSWER_BYTES: usize = 256;
const NOT_PUBLISHED: Resp =
    Resp::fixed_error("ERR not published, because a command of the transaction has failed");
const CHANGED_BETWEEN_PARTS: Resp = Resp::fixed_error(
    "ERR not run, because a watched key has changed after the first commands of the transaction",
);

/// The answer to `EXEC`.
pub(super) async fn run_queued(
    session: &mut RedisSession,
    queued: &[QueuedCommand],
    watched: WatchedKeys,
) -> Resp {
    let selected = session.database;
    let mut exec = Exec { session, watched, answers: Vec::new(), bytes: 0 };
    let Err(halt) = exec.run(queued).await else { return Resp::Array(exec.answers) };
    let has_acted = queued[..exec.answers.len()].iter().any(QueuedCommand::acts);
    if !has_acted {
        exec.session.database = selected;
    }
    let for_the_rest = match halt {
        Halt::Changed if !has_acted => return Resp::NilArray,
        Halt::Failed(error) if !has_acted => return error,
        Halt::Changed => CHANGED_BETWEEN_PARTS,
        Halt::Failed(error) => error,
    };
    exec.answers.resize(queued.len(), for_the_rest);
    Resp::Array(exec.answers)
}

/// Why a transaction doesn't go on.
enum Halt {
    /// A watched key has changed.
    Changed,
    /// The cluster couldn't run the commands that a watched key guards.
    Failed(Resp),
}

/// A transaction that runs.
struct Exec<'a> {
    session: &'a mut RedisSession,
    /// The watched keys that it hasn't written yet.
    watched: WatchedKeys,
    answers: Vec<Resp>,
    /// The bytes of the answers.
    bytes: usize,
}

impl Exec<'_> {
    async fn run(&mut self, queued: &[QueuedCommand]) -> Result<(), Halt> {
        if queued.is_empty() {
            return self.run_part(&[]).await;
        }
        for part in queued.split_inclusive(QueuedCommand::parts_transaction) {
            self.run_part(part).await?;
        }
        Ok(())
    }

    /// Runs the commands on values, and then the others.
    async fn run_part(&mut self, part: &[QueuedCommand]) -> Result<(), Halt> {
        let plans = self.plans(part);
        let guards = self.guards(part, &plans);
        let ran = run_plans(&self.session.door.parts.store, &plans, &guards).await;
        let PlanAnswers { answers, failure, written } =
            ran.map_err(Halt::Failed)?.ok_or(Halt::Changed)?;
        written.iter().for_each(|key| _ = self.watched.remove(key));
        let mut planned = answers.into_iter();
        for queued in part {
            consume_budget().await;
            let answer = match queued.command.kind {
                CommandKind::Read(_) | CommandKind::Write(_) => {
                    let Some(answer) = planned.next() else { continue };
                    answer
                }
                // The message may announce a write that has failed.
                CommandKind::Publish(_) if failure.is_some() => NOT_PUBLISHED,
                CommandKind::Script => {
                    let reply = self.session.run_script(&queued.words(), &mut self.watched).await;
                    reply.ok_or(Halt::Changed)?
                }
                _ => self.session.answer(queued.command, &queued.words()).await,
            };
            if let CommandKind::Survey(RedisSurvey::Flush { all }) = queued.command.kind
                && !matches!(answer, Resp::Error(_))
            {
                let flushed = KeySpace::Database(self.session.database);
                self.watched.retain(|key, _| !all && key.space() != flushed);
            }
            self.push(answer);
        }
        Ok(())
    }

    /// A plan for each command on values.
    fn plans(&self, part: &[QueuedCommand]) -> Vec<ValuePlan> {
        let (mut call, mut plans) = (self.session.call(&[]), Vec::new());
        for queued in part {
            let words = queued.words();
            if let CommandKind::Read(plan) | CommandKind::Write(plan) = queued.command.kind {
                plans.push(
                    plan(&ValueCall { words: &words, ..call }).unwrap_or_else(ValuePlan::failed),
                );
            } else if queued.command.name == "select" {
                call.database = database(words[1]).unwrap_or(call.database);
            }
        }
        plans
    }

    /// The guards of the next part, which has these plans.
    fn guards(&self, part: &[QueuedCommand], plans: &[ValuePlan]) -> Vec<ValueGuard> {
        let watched: BTreeMap<_, _> = match self.answers.is_empty() {
            true => self.watched.iter().collect(),
            false => {
                let writes = part.iter().filter_map(|queued| match queued.command.kind {
                    CommandKind::Read(_) => Some(false),
                    CommandKind::Write(_) => Some(true),
                    _ => None,
                });
                let writing = plans.iter().zip(writes).filter(|(_, writes)| *writes);
                let written = writing.flat_map(|(plan, _)| plan.keys());
                let beside = watched_beside(&self.watched, written, &self.session.door.parts.store);
                let used = plans.iter().flat_map(ValuePlan::keys);
                used.filter_map(|key| self.watched.get_key_value(key)).chain(beside).collect()
            }
        };
        watched
            .into_iter()
            .map(|(key, &version)| ValueGuard { key: key.clone(), version })
            .collect()
    }

    /// Notes the next answer. Once all are too large, errors take the place of the long ones.
    fn push(&mut self, answer: Resp) {
        let bytes = answer.bytes();
        self.bytes += bytes;
        let fits = self.bytes <= ANSWER_BYTES_MAX || bytes <= SHORT_ANSWER_BYTES;
        self.answers.push(if fits { answer } else { long_answer() });
    }
}
