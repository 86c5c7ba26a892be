//! The smallest parts of plans that can run on their own, in a form that another thread or another node can run.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ValueCall, ValueOverlay, ValuePlan};
use crate::commands;
use crate::errors::SYNTAX;
use crate::resp::Resp;
use orbweb_protocol::value::{KeyGroups, StepOutcome, ValueKey, ValueStep};

/// A command with a read-modify-write plan. The node that runs it builds the plan again.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedCall {
    args: Vec<Bytes>,
    database: u8,
    now_ms: i64,
}

impl SavedCall {
    pub(super) fn new(ValueCall { args, database, now_ms, .. }: &ValueCall<'_>) -> Self {
        let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        Self { args, database: *database, now_ms: *now_ms }
    }

    fn plan(&self, groups: &KeyGroups) -> Result<ValuePlan, Resp> {
        let args: Vec<_> = self.args.iter().map(|arg| &arg[..]).collect();
        let command = args.first().and_then(|_| commands::lookup(&args).ok()).ok_or(SYNTAX)?;
        command.planner()?(&ValueCall {
            args: &args,
            database: self.database,
            now_ms: self.now_ms,
            groups,
        })
    }
}

/// A step, or a read-modify-write command with its keys.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum PlanPart {
    Step(ValueStep),
    Command(SavedCall, Vec<ValueKey>),
}

/// The result of a [`PlanPart`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum PartResult {
    Step(StepOutcome),
    /// The reply, and those of the command's keys that have been written so far.
    Command(Resp, Vec<ValueKey>),
    Failed(Resp),
}

impl PlanPart {
    pub(crate) fn keys(&self) -> &[ValueKey] {
        match self {
            Self::Step(step) => std::slice::from_ref(&step.key),
            Self::Command(_, keys) => keys,
        }
    }
}

/// Runs parts on an overlay that has all their keys. It may take long.
pub(crate) fn run_parts(
    parts: &[PlanPart],
    groups: &KeyGroups,
    values: &mut ValueOverlay,
) -> Result<Vec<PartResult>, Resp> {
    let run = |part: &PlanPart| {
        values.check_size()?;
        let (call, keys) = match part {
            PlanPart::Step(step) => return Ok(PartResult::Step(values.run(step))),
            PlanPart::Command(call, keys) => (call, keys),
        };
        // Nodes may disagree on groups at the end of an upgrade.
        let plans = [groups, KeyGroups::NONE].into_iter().flat_map(|groups| call.plan(groups));
        let plan = { plans }.find(|plan| plan.keys().eq(keys));
        let plan =
            plan.ok_or(Resp::static_error("ERR the nodes have different `values.groups`"))?;
        let reply = plan.run_on(values);
        Ok(PartResult::Command(
            reply,
            keys.iter().filter(|key| values.has_written(key)).cloned().collect(),
        ))
    };
    parts.iter().map(run).collect()
}
