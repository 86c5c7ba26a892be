//! Runs a transaction with scripts, or with commands on all keys of a database, at the owner of its one slot.
use std::collections::HashSet;
use std::sync::Arc;

use super::{AbortReason, Exec};
use crate::cluster_wide::ClusterWideCommand;
use crate::commands::CommandKind;
use crate::remote::{RemoteReply, Work, key_of_whole, run_at_owner};
use crate::resp::Resp;
use crate::script::{ScriptCaller, Scripts};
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
    /// It has failed before it could run, or has only queried the cache of scripts.
    Ready(Resp),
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
                ReplySource::Ready(reply) => reply,
                ReplySource::Session => self.execute_in_session(queued).await,
            };
            self.replies.push(reply);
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
        let (scripts, mut loads) = (&self.session.service.scripts, Vec::new());
        let mut has_flushed_scripts = false;
        for queued in queued {
            let args = queued.args();
            let this_call = ValueCall { args: &args, ..call };
            let caller = ScriptCaller { database: call.database, rights: self.session.rights? };
            sources.push(match queued.command.kind {
                CommandKind::Read(_) | CommandKind::Write(_) => {
                    let plan = plan_in_steps(queued.command, &this_call)
                        .await
                        .unwrap_or_else(ValuePlan::failed);
                    keys.extend(plan.keys().cloned());
                    parts.extend(parts_of(&plan));
                    ReplySource::Plan(plan)
                }
                // Scripts after a flush must miss the cache, but only if the transaction runs.
                CommandKind::Script if has_flushed_scripts => return None,
                CommandKind::Script if queued.command.name == "script|flush" => {
                    has_flushed_scripts = true;
                    ReplySource::Session
                }
                CommandKind::Script if queued.command.name == "script|load" => {
                    loads.push(queued);
                    ReplySource::Session
                }
                CommandKind::Script if queued.command.name.starts_with("script") => {
                    load_early(scripts, &mut loads, caller).await;
                    let outcome = scripts.run(&args, caller, &mut WatchedKeys::new()).await;
                    ReplySource::Ready(outcome.reply.unwrap_or(Resp::Nil))
                }
                CommandKind::Script => {
                    load_early(scripts, &mut loads, caller).await;
                    let script = scripts.prepare(&args, caller, layout.clone()).await;
                    script.map_or_else(ReplySource::Ready, |script| {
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
                CommandKind::ClusterWide(ClusterWideCommand::Flush { .. }) => return None,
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

/// Runs the `SCRIPT LOAD`s that a later command may need. They stay in the cache even if the transaction is aborted.
async fn load_early(scripts: &Scripts, loads: &mut Vec<&QueuedCommand>, caller: ScriptCaller) {
    for load in loads.drain(..) {
        scripts.run(&load.args(), caller, &mut WatchedKeys::new()).await;
    }
}
