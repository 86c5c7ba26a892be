//! Sends the commands of one slot to its owner in one request, of the cheapest kind that can run them all: a read needs
//! no commit, and steps need no thread. The owner may run only the first commands.
use std::sync::Arc;

use smallvec::SmallVec;

use super::command::{Access, Command, Profile};
use crate::errors::is_layout_changed;
use crate::remote::RemoteReply;
use crate::resp::Resp;
use crate::script::ScriptOutcome;
use crate::service::RedisService;
use crate::values::{PartResult, WatchedKeys};
use orbweb_client::store::{StoreError, Withdrawal};
use orbweb_protocol::value::{ClusterLayout, StepOutcome, WriteBatch};

/// Consecutive commands of a connection on one slot.
pub(super) struct Batch<'a> {
    pub(super) service: &'a RedisService,
    pub(super) layout: &'a Arc<ClusterLayout>,
    pub(super) withdrawal: &'a Withdrawal,
    pub(super) commands: SmallVec<[(&'a Command, &'a Profile); 1]>,
}

pub(super) enum Outcome {
    Reply(Resp),
    /// The command hasn't run, and no batch can run it.
    Alone,
}

#[derive(Default)]
pub(super) struct BatchResult {
    /// Those of the first commands; the others haven't run. It is empty only if several were refused together.
    pub(super) outcomes: SmallVec<[Outcome; 1]>,
    /// Whether the request has failed as a whole.
    pub(super) has_failed: bool,
    /// Whether it has only read.
    pub(super) is_repeatable: bool,
    /// The unsupported commands that scripts have called.
    pub(super) unknown_commands: Vec<String>,
}

impl Batch<'_> {
    pub(super) async fn run(self) -> BatchResult {
        let access =
            self.commands.iter().map(|(_, profile)| profile.access).fold(Access::Read, Access::max);
        if access == Access::Job {
            return Box::pin(self.run_as_job()).await;
        }

        let mut steps = SmallVec::<[_; 4]>::new();
        for (command, _) in &self.commands {
            command.add_steps(&mut steps);
        }
        let store = &self.service.context.store;
        let result = if access == Access::Read {
            store.read_batch(&steps).await
        } else {
            let mut batch = WriteBatch::default();
            batch.transaction.steps.extend(steps.into_iter().cloned());
            batch
                .command_lens
                .extend(self.commands.iter().map(|(_, profile)| profile.parts as u32));
            store.run_batch(batch, self.withdrawal).await
        };

        BatchResult {
            has_failed: result.is_err(),
            outcomes: result.map_or_else(|error| self.failures(error), |steps| self.replies(steps)),
            is_repeatable: access == Access::Read,
            unknown_commands: Vec::new(),
        }
    }

    fn replies(&self, mut steps: SmallVec<[StepOutcome; 1]>) -> SmallVec<[Outcome; 1]> {
        if steps.last().is_some_and(|last| last.rest().is_some()) {
            steps.pop();
        }

        let mut results = steps.into_iter().map(PartResult::Step);
        let mut outcomes = SmallVec::with_capacity(self.commands.len());
        for (command, profile) in &self.commands {
            if results.len() < profile.parts {
                break;
            }
            outcomes.push(Outcome::Reply(command.reply(&mut results)));
        }

        if outcomes.is_empty() {
            // The first command reads more than a page.
            outcomes.push(Outcome::Alone);
        }
        outcomes
    }

    fn failures(&self, error: StoreError) -> SmallVec<[Outcome; 1]> {
        use StoreError::{
            LayoutChanged, Limit, NoDisk, NoMemory, NoReplica, OutcomeUnknown, ReadTimeout,
            TooLarge,
        };

        // A command that reads, or frees memory, must not fail because of its neighbours.
        if self.commands.len() > 1
            && matches!(error, Limit(_) | TooLarge | NoMemory | NoDisk | NoReplica)
        {
            return SmallVec::new();
        }

        let outcomes = self.commands.iter().map(|(command, profile)| {
            let error = match (error, profile.access) {
                // A read needs memory only to move its keys to their slot.
                (LayoutChanged | TooLarge, _) | (NoMemory, Access::Read) => return Outcome::Alone,
                (OutcomeUnknown, Access::Read) => ReadTimeout,
                _ => error,
            };
            Outcome::Reply(command.failure(error.into(), &self.service.scripts))
        });
        outcomes.collect()
    }

    async fn run_as_job(&self) -> BatchResult {
        let RedisService { context, scripts, .. } = self.service;
        let mut result = BatchResult::default();
        if matches!(self.commands[..], [(command, _)] if command.is_stream_read()) {
            // It then needs no commit.
            result.outcomes.push(Outcome::Alone);
            return result;
        }

        let commands: Vec<_> =
            self.commands.iter().map(|(command, _)| command.to_parts()).collect();
        let key = commands[0][0].declared_keys()[0].clone();
        let replies = scripts
            .batcher
            .run(&context.store, self.layout, key, commands, self.withdrawal.token())
            .await;

        for ((command, _), reply) in self.commands.iter().zip(replies) {
            result.outcomes.push(match reply {
                RemoteReply::Parts(parts) => {
                    let parts = self.finish_scripts(parts, &mut result.unknown_commands).await;
                    Outcome::Reply(command.reply(&mut parts.into_iter()))
                }
                RemoteReply::Failed(error) if !is_layout_changed(&error) => {
                    Outcome::Reply(command.failure(error, scripts))
                }
                _ => Outcome::Alone,
            });
        }
        result
    }

    /// Publishes the messages of committed scripts, and replaces their results with their replies.
    async fn finish_scripts(
        &self,
        mut results: Vec<PartResult>,
        unknown_commands: &mut Vec<String>,
    ) -> Vec<PartResult> {
        for result in &mut results {
            *result = match std::mem::replace(result, PartResult::Failed(Resp::Nil)) {
                PartResult::Script(effects) => {
                    let outcome =
                        self.service.scripts.finish(Some(effects), &mut WatchedKeys::new()).await;
                    let outcome = outcome.unwrap_or_else(ScriptOutcome::from);
                    unknown_commands.extend(outcome.unknown_command);
                    PartResult::Command(outcome.reply.unwrap_or(Resp::Nil), Vec::new())
                }
                other => other,
            };
        }
        results
    }
}
