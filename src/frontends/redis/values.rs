//! Key-value commands. Each one turns its arguments into a [`ValuePlan`] without accessing a value. The plan then runs
//! on the owners of its keys, alone or in a batch, or on a [`ValueOverlay`] of values that were read earlier.
//!
//! A *step* is a conditional operation on one value. A *guard* is an optimistic lock: it requires that a key still has
//! the version that was read.
//!
//! - `strings.rs`, `expiry.rs` and `keyspace.rs` implement the commands. `decimal.rs` does the arithmetic for
//!   `INCRBYFLOAT`.
//! - `collections.rs` has the commands of hashes, sets, lists and sorted sets.
//! - `reply.rs` builds the reply from the outcomes of the steps, and `paged.rs` one that needs several pages.
//! - `many_keys.rs` bounds the memory and the time of a command with many keys.
//! - `batch.rs` runs plans together, on the route that `route.rs` decides: `one_step.rs`, the owner (`remote.rs`) or
//!   `across_slots.rs`. `commit.rs` runs steps under version guards, slot by slot.
//!   `parts.rs` has what a batch consists of, and `procedures.rs` runs a single plan.
//!   `moves.rs` moves a member to another slot.
mod across_slots;
mod batch;
pub(super) mod bitfield;
pub(super) mod collections;
mod commit;
mod decimal;
pub(super) mod expiry;
pub(super) mod keyspace;
mod many_keys;
mod moves;
mod one_step;
mod overlay;
mod paged;
mod parts;
mod procedures;
mod reply;
mod retry;
mod route;
pub(super) mod strings;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use super::errors::integer_arg;
use super::resp::Resp;
pub(super) use batch::{PlanReplies, build_reply, is_memory_exhausted, parts_of, run_plans};
use collections::OpResult;
use collections::pop::Pop;
use collections::streams::read::StreamRead;
pub(super) use commit::{read_keys, record_partial_write};
pub(super) use many_keys::{CHUNK_KEYS, plan_in_steps, reserve_for_keys};
pub(super) use moves::complete_interrupted_moves;
use orbweb_protocol::value::{
    KeySpace, Layout, VALUE_BYTES_MAX, ValueEdit, ValueKey, ValueLimitError, ValueStep,
};
pub use overlay::{ValueOverlay, WatchedKeys, watched_in_same_slots};
pub(super) use paged::read_large;
pub(super) use parts::{PartResult, PlanPart, SavedCall, run_parts};
use procedures::Procedure;
use procedures::run_op;
pub(super) use procedures::{is_one_slot, run_alone, take_members};
pub use reply::ReplyKind;
pub use retry::ConflictRetry;

/// The number of databases, as in Redis' default configuration.
pub const DATABASES: u8 = KeySpace::DATABASES;

type PlanResult = Result<ValuePlan, Resp>;

/// Builds the plan of a command, or returns the error reply for invalid arguments.
pub type Planner = fn(&ValueCall<'_>) -> Result<ValuePlan, Resp>;

/// A call of a key-value command, whose arity has been checked.
#[derive(Clone, Copy, Debug)]
pub struct ValueCall<'a> {
    /// The command name, followed by the arguments.
    pub args: &'a [&'a [u8]],
    /// The connection's selected database.
    pub database: u8,
    /// The current Unix time in milliseconds.
    pub now_ms: i64,
    /// It determines the slots of keys.
    pub layout: &'a Layout,
}

impl ValueCall<'_> {
    fn key(&self, index: usize) -> Result<ValueKey, Resp> {
        Ok(self.layout.key(self.database, self.args[index])?)
    }

    /// Copies the argument, so that a stored value doesn't keep the input buffer alive.
    fn value(&self, index: usize) -> Result<Bytes, Resp> {
        match self.args[index].len() {
            ..=VALUE_BYTES_MAX => Ok(Bytes::copy_from_slice(self.args[index])),
            bytes => Err(ValueLimitError::Value(bytes).into()),
        }
    }

    fn integer(&self, index: usize) -> Result<i64, Resp> {
        integer_arg(self.args[index])
    }

    /// Builds a step on the first key.
    fn step(&self, edit: ValueEdit) -> Result<ValueStep, Resp> {
        Ok(ValueStep::new(self.key(1)?, edit))
    }

    /// Builds a plan with one step per argument.
    fn plan_per_key(
        &self,
        step: impl Fn(ValueKey) -> ValueStep,
        reply_kind: ReplyKind,
    ) -> Result<ValuePlan, Resp> {
        let steps = (1..self.args.len()).map(|index| self.key(index).map(&step));
        Ok(ValuePlan::Steps(steps.collect::<Result<_, _>>()?, reply_kind))
    }
}

/// Parses a database index.
pub fn parse_database(arg: &[u8]) -> Result<u8, Resp> {
    let database = u8::try_from(integer_arg(arg)?).ok().filter(|number| *number < DATABASES);
    database.ok_or(Resp::static_error("ERR DB index is out of range"))
}

/// The operations that a command performs on values.
pub enum ValuePlan {
    /// Steps that don't depend on each other's outcomes.
    Steps(SmallVec<[ValueStep; 1]>, ReplyKind),
    /// For logic that steps can't express: the keys are read, and the results are written unless a key has changed
    /// meanwhile.
    ReadModifyWrite(Vec<ValueKey>, Box<Computation>),
}

/// The logic of a read-modify-write plan.
pub struct Computation {
    compute: Box<dyn Fn(&mut ValueOverlay) -> Resp + Send + Sync>,
    /// The command, for the node or the thread that runs it.
    call: SavedCall,
    procedure: Option<Procedure>,
}

impl ValuePlan {
    fn step(step: ValueStep, reply_kind: ReplyKind) -> Self {
        Self::Steps(smallvec![step], reply_kind)
    }

    fn read_modify_write(
        keys: Vec<ValueKey>,
        compute: impl Fn(&mut ValueOverlay) -> Result<Resp, Resp> + Send + Sync + 'static,
    ) -> Self {
        let compute = Box::new(move |values: &mut _| compute(values).unwrap_or_else(|error| error));
        Self::ReadModifyWrite(
            keys,
            Computation { compute, call: SavedCall::default(), procedure: None }.into(),
        )
    }

    /// Builds the plan of a command that will run in a batch or alone, and not in a script.
    pub(super) fn new(planner: Planner, call: &ValueCall<'_>) -> PlanResult {
        let mut plan = planner(call)?;
        if let Self::ReadModifyWrite(_, computation) = &mut plan {
            computation.call = SavedCall::new(call);
        }
        Ok(plan)
    }

    /// The same plan with the keys that another layout gives it.
    pub(super) fn placed_by(&self, layout: &Layout) -> Option<Self> {
        match self {
            Self::Steps(steps, reply_kind) => {
                let place = |step: &ValueStep| ValueStep {
                    key: layout.place(step.key.clone()),
                    ..step.clone()
                };
                Some(Self::Steps(steps.iter().map(place).collect(), reply_kind.clone()))
            }
            Self::ReadModifyWrite(_, computation) => computation
                .call
                .with_call(layout, |command, call| Self::new(command.planner()?, call))
                .ok(),
        }
    }

    /// The approximate size of its arguments.
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Steps(steps, _) => steps.iter().map(ValueStep::size_bytes).sum(),
            Self::ReadModifyWrite(_, computation) => computation.call.size_bytes(),
        }
    }

    fn with_procedure(mut self, procedure: Procedure) -> Self {
        if let Self::ReadModifyWrite(_, computation) = &mut self {
            computation.procedure = Some(procedure);
        }
        self
    }

    fn procedure(&self) -> Option<&Procedure> {
        if let Self::ReadModifyWrite(_, it) = self { it.procedure.as_ref() } else { None }
    }

    /// The pop, if the plan is one that may use several keys, or block.
    pub(super) fn pop(&self) -> Option<Arc<Pop>> {
        if let Procedure::Pop(pop) = self.procedure()? { Some(pop.clone()) } else { None }
    }

    /// The read, if the plan is that of `XREAD`.
    pub(super) fn stream_read(&self) -> Option<&StreamRead> {
        if let Procedure::Read(read) = self.procedure()? { Some(read) } else { None }
    }

    /// The same, for running it.
    pub(super) fn stream_read_mut(&mut self) -> Option<&mut StreamRead> {
        let Self::ReadModifyWrite(_, computation) = self else { return None };
        if let Some(Procedure::Read(read)) = &mut computation.procedure { Some(read) } else { None }
    }

    /// How long it waits if it finds nothing; `None` if it doesn't, and zero if it waits without a limit.
    pub(super) fn timeout(&self) -> Option<Duration> {
        match self.procedure()? {
            Procedure::Pop(pop) => pop.timeout,
            Procedure::Read(read) => read.timeout,
            Procedure::Move(_) => None,
        }
    }

    pub(super) fn may_block(&self) -> bool {
        self.timeout().is_some()
    }

    /// The plan of a command with invalid arguments.
    pub(super) fn failed(error: Resp) -> Self {
        Self::read_modify_write(Vec::new(), move |_| Err(error.clone()))
    }

    /// The keys that the plan reads or writes.
    pub fn keys(&self) -> impl Iterator<Item = &ValueKey> {
        let (steps, keys): (&[ValueStep], &[ValueKey]) = match self {
            Self::Steps(steps, _) => (steps, &[]),
            Self::ReadModifyWrite(keys, _) => (&[], keys),
        };
        steps.iter().map(|step| &step.key).chain(keys)
    }

    /// Runs the plan on an overlay that contains all its keys.
    pub fn run_on(&self, values: &mut ValueOverlay) -> Resp {
        match self {
            Self::Steps(steps, reply_kind) => {
                reply_kind.build(steps.iter().map(|step| values.run(step)))
            }
            Self::ReadModifyWrite(_, computation) => (computation.compute)(values),
        }
    }
}
