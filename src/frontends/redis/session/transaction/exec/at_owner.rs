//! Runs a transaction with scripts, or with commands on all keys of a database, at the owner of its one slot.
use std::collections::HashSet;
use std::sync::Arc;

use super::{AbortReason, Exec};
use crate::cluster_wide::ClusterWideCommand;
use crate::commands::CommandKind;
use crate::errors::NOAUTH;
use crate::remote::{RemoteReply, Work, key_of_whole, run_at_owner};
use crate::resp::Resp;
use crate::script::ScriptCaller;
use crate::session::transaction::QueuedCommand;
use crate::values::{
    PartResult, PlanPart, SavedCall, ValueCall, ValuePlan, WatchedKeys, build_reply, is_one_slot,
    parse_database, parts_of, plan_in_steps,
};
use orbweb_ports::yield_if_due;
use orbweb_protocol::value::{ClusterLayout, ValueGuard, ValueKey};

/// Where the reply of a queued command comes from.
enum ReplySource {
    /// The results of its parts.
    Plan(ValuePlan),
    /// The result of its one part.
    Part,
    /// It has failed before it could run.
    Error(Resp),
    /// It uses no keys, and runs on this node afterwards.
    Session,
}

/// A transaction in the form in which an owner runs it.
#[derive(Default)]
struct Prepared {
    parts: Vec<PlanPart>,
    /// One for each command.
    sources: Vec<ReplySource>,
    /// The keys that are known in advance.
    keys: Vec<ValueKey>,
}

impl Exec<'_> {
    /// Returns false, and runs nothing, if the transaction needs several slots.
    pub(super) async fn run_at_owner(
        &mut self,
        queued: &[QueuedCommand],
        layout: Arc<ClusterLayout>,
    ) -> Result<bool, AbortReason> {
        let service = self.session.service.clone();
        let store = &service.context.store;
        let Some(Prepared { parts, sources, mut keys }) = self.prepare(queued, &layout).await
        else {
            return Ok(false);
        };
        keys.extend(self.watched.keys().cloned());
        if keys.is_empty() || !is_one_slot(store, &keys) {
            return Ok(false);
        }
        let watched = self
            .watched
            .iter()
            .map(|(key, &version)| ValueGuard { key: key.clone(), version })
            .collect();
        let mut results =
            match run_at_owner(store, &layout, &keys, Work::Parts(parts), watched).await {
                Ok(RemoteReply::Parts(results)) => results.into_iter(),
                Ok(RemoteReply::WatchedKeyChanged) => return Err(AbortReason::WatchedKeyChanged),
                Ok(RemoteReply::Failed(error)) | Err(error) => {
                    return Err(AbortReason::Failed(service.scripts.record_failure(None, error)));
                }
                Ok(_) => return Ok(false),
            };
        for (queued, source) in queued.iter().zip(sources) {
            let reply = match source {
                ReplySource::Plan(plan) => build_reply(&plan, &mut results),
                ReplySource::Part => self.reply_of_part(results.next()).await,
                ReplySource::Error(error) => error,
                ReplySource::Session => self.session.execute(queued.command, &queued.args()).await,
            };
            self.push(reply);
            yield_if_due().await;
        }
        Ok(true)
    }

    /// `None` if a command needs several slots.
    async fn prepare(
        &self,
        queued: &[QueuedCommand],
        layout: &Arc<ClusterLayout>,
    ) -> Option<Prepared> {
        let (mut call, mut prepared, mut sent) =
            (self.session.value_call(&[]), Prepared::default(), HashSet::new());
        let Prepared { parts, sources, keys } = &mut prepared;
        for queued in queued {
            let args = queued.args();
            let this_call = ValueCall { args: &args, ..call };
            sources.push(match queued.command.kind {
                CommandKind::Read(_) | CommandKind::Write(_) => {
                    let plan = plan_in_steps(queued.command, &this_call)
                        .await
                        .unwrap_or_else(ValuePlan::failed);
                    keys.extend(plan.keys().cloned());
                    parts.extend(parts_of(&plan));
                    ReplySource::Plan(plan)
                }
                CommandKind::Script if queued.command.name.starts_with("eval") => {
                    let caller = self
                        .session
                        .rights
                        .map(|rights| ScriptCaller { database: call.database, rights });
                    let script = match caller {
                        Some(caller) => {
                            self.session
                                .service
                                .scripts
                                .prepare(&args, caller, layout.clone())
                                .await
                        }
                        None => Err(NOAUTH),
                    };
                    script.map_or_else(ReplySource::Error, |script| {
                        keys.extend(
                            script
                                .keys()
                                .iter()
                                .cloned()
                                .chain(key_of_whole(layout, call.database)),
                        );
                        parts.push(PlanPart::Script(script.to_remote(&mut sent)));
                        ReplySource::Part
                    })
                }
                CommandKind::ClusterWide(command) if command.is_on_database() => {
                    keys.push(key_of_whole(layout, call.database)?);
                    parts.push(PlanPart::Database(SavedCall::new(&this_call)));
                    ReplySource::Part
                }
                // A later script may need what `SCRIPT` does.
                CommandKind::Script
                | CommandKind::ClusterWide(ClusterWideCommand::Flush { .. }) => return None,
                _ => {
                    if queued.command.name == "select" {
                        call.database = parse_database(args[1]).unwrap_or(call.database);
                    }
                    ReplySource::Session
                }
            });
            yield_if_due().await;
        }
        Some(prepared)
    }

    async fn reply_of_part(&mut self, result: Option<PartResult>) -> Resp {
        match result {
            Some(PartResult::Script(effects)) => {
                let outcome = self
                    .session
                    .service
                    .scripts
                    .finish(Some(effects), &mut WatchedKeys::new())
                    .await;
                let outcome = outcome.unwrap_or_else(Into::into);
                if let Some(name) = outcome.unknown_command {
                    self.session.record_unknown_command(&name);
                }
                outcome.reply.unwrap_or(Resp::Nil)
            }
            Some(PartResult::Command(reply, _) | PartResult::Failed(reply)) => reply,
            Some(PartResult::Step(_)) | None => Resp::Nil,
        }
    }
}
