//! The smallest parts of plans that can run on their own, in a form that another thread or another node can run.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ValueCall, ValueOverlay};
use crate::commands::{self, CommandKind, RedisCommand};
use crate::errors::{SYNTAX, is_reply_refused, reply_too_large};
use crate::remote::RemoteReply;
use crate::resp::Resp;
use crate::script::{RemoteCall, ScriptEffects};
use orbweb_protocol::value::{Layout, StepOutcome, StepStatus, ValueEdit, ValueKey, ValueStep};

/// A command with a read-modify-write plan. The node that runs it builds the plan again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedCall {
    args: Vec<Bytes>,
    database: u8,
    now_ms: i64,
}

impl SavedCall {
    pub(crate) fn new(ValueCall { args, database, now_ms, .. }: &ValueCall<'_>) -> Self {
        let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        Self { args, database: *database, now_ms: *now_ms }
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum()
    }

    fn is_read_only(&self) -> bool {
        let args: Vec<_> = self.args.iter().map(|arg| &arg[..]).collect();
        let command = args.first().and_then(|_| commands::lookup(&args).ok());
        command.is_some_and(|command| matches!(command.kind, CommandKind::Read(_)))
    }

    /// Passes the command and its call to a function.
    pub(super) fn with_call<T>(
        &self,
        layout: &Layout,
        run: impl FnOnce(&RedisCommand, &ValueCall<'_>) -> Result<T, Resp>,
    ) -> Result<T, Resp> {
        let args: Vec<_> = self.args.iter().map(|arg| &arg[..]).collect();
        let command = args.first().and_then(|_| commands::lookup(&args).ok()).ok_or(SYNTAX)?;
        run(
            command,
            &ValueCall { args: &args, database: self.database, now_ms: self.now_ms, layout },
        )
    }
}

/// A step, or a read-modify-write command with its keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum PlanPart {
    Step(ValueStep),
    Command(SavedCall, Vec<ValueKey>),
    /// Only an owner runs this and the next kind.
    Script(RemoteCall),
    /// A command on all keys of a whole database.
    Database(SavedCall),
}

/// The result of a [`PlanPart`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum PartResult {
    Step(StepOutcome),
    /// The reply, and those of the command's keys that have been written so far.
    Command(Resp, Vec<ValueKey>),
    Failed(Resp),
    Script(ScriptEffects),
}

impl PartResult {
    /// The approximate size of what it returns.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Step(outcome) => outcome.returned_bytes(),
            Self::Command(reply, _) | Self::Failed(reply) => reply.encoded_size(),
            Self::Script(effects) => effects.size_bytes(),
        }
    }
}

impl PlanPart {
    /// The approximate size of its arguments.
    pub(crate) fn size_bytes(&self) -> usize {
        match self {
            Self::Step(step) => step.size_bytes(),
            Self::Command(call, _) | Self::Database(call) => call.size_bytes(),
            Self::Script(call) => call.size_bytes(),
        }
    }

    /// Whether it may change a key.
    pub(super) fn may_write(&self) -> bool {
        !matches!(self, Self::Step(step) if !step.writes())
    }

    /// Whether it can't change a key, whatever it reads.
    pub(crate) fn is_read_only(&self) -> bool {
        match self {
            Self::Step(step) => !step.writes(),
            Self::Command(call, _) => call.is_read_only(),
            Self::Script(call) => !call.may_write,
            Self::Database(_) => false,
        }
    }

    /// Whether its result may have values or members.
    pub(super) fn may_return_data(&self) -> bool {
        match self {
            Self::Step(ValueStep { edit: ValueEdit::Collection(op), .. }) => !op.may_grow(),
            Self::Step(step) => step.return_previous,
            Self::Command(..) | Self::Script(_) | Self::Database(_) => true,
        }
    }

    /// Like [`Self::keys`], with those that a script declares, and may not use.
    pub(crate) fn declared_keys(&self) -> &[ValueKey] {
        if let Self::Script(call) = self { &call.keys } else { self.keys() }
    }

    pub(crate) fn keys(&self) -> &[ValueKey] {
        match self {
            Self::Step(step) => std::slice::from_ref(&step.key),
            Self::Command(_, keys) => keys,
            Self::Script(_) | Self::Database(_) => &[],
        }
    }
}

/// The steps, if all parts are steps.
pub(super) fn as_steps(parts: &[PlanPart]) -> Option<Vec<ValueStep>> {
    parts
        .iter()
        .map(|part| if let PlanPart::Step(step) = part { Some(step.clone()) } else { None })
        .collect()
}

/// Runs parts on an overlay that has all their keys, or can load them. It may take long. It fails if their results are too
/// large: once the overlay is committed, they may be the only copy of the data.
pub(crate) fn run_parts(
    parts: Vec<PlanPart>,
    layout: &Layout,
    values: &mut ValueOverlay,
    mut run_script: impl FnMut(RemoteCall, &mut ValueOverlay) -> Result<ScriptEffects, RemoteReply>,
) -> Result<Vec<PartResult>, RemoteReply> {
    // The limits of a request are the only ones for a single command.
    let is_limited = !matches!(parts[..], [PlanPart::Step(_)]);
    let mut returned_bytes = 0;

    let run = |part: PlanPart| {
        if !part.keys().iter().all(|key| values.try_load(key)) {
            return Err(RemoteReply::Declined);
        }

        let is_read = !part.may_write();
        let result = match part {
            PlanPart::Step(step) => PartResult::Step(values.run(&step)),
            PlanPart::Script(call) => PartResult::Script(run_script(call, values)?),
            PlanPart::Command(call, keys) => {
                let plan = call.with_call(layout, |command, call| command.planner()?(call));
                // A sender of another release may plan the command with other keys.
                let plan =
                    plan.ok().filter(|plan| plan.keys().eq(&keys)).ok_or(RemoteReply::Declined)?;
                let reply = plan.run_on(values);
                PartResult::Command(
                    reply,
                    keys.into_iter().filter(|key| values.has_written(key)).collect(),
                )
            }
            PlanPart::Database(call) => {
                let reply = call.with_call(layout, |command, call| match command.kind {
                    CommandKind::ClusterWide(command) => {
                        Ok(command.run_on(values, call.database, call.args))
                    }
                    _ => Err(SYNTAX),
                });
                PartResult::Command(reply.ok().flatten().ok_or(RemoteReply::Declined)?, Vec::new())
            }
        };
        if is_limited {
            values.check_size().map_err(RemoteReply::Failed)?;
        }

        returned_bytes += result.size_bytes();
        let is_cut_off =
            is_read && matches!(&result, PartResult::Step(it) if it.status == StepStatus::TooLong);
        match result {
            PartResult::Command(error, _) if is_reply_refused(&error) => {
                Err(RemoteReply::Failed(error))
            }
            _ if is_cut_off || returned_bytes > values.bytes_max() => {
                Err(RemoteReply::Failed(reply_too_large(values.bytes_max())))
            }
            result => Ok(result),
        }
    };
    parts.into_iter().map(run).collect()
}
