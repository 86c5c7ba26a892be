//! A command of a pipeline: the parts that the owner runs for it, and the reply for their results.
use crate::remote::BATCH_BYTES;
use crate::resp::Resp;
use crate::script::{PreparedScript, Scripts};
use crate::session::transaction::RedisTransaction;
use crate::values::{PartResult, PlanPart, ValuePlan, build_reply, parts_of};
use orbweb_client::store::Store;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{Condition, ValueEdit, ValueKey, ValueStep};

/// A script with larger arguments runs alone, and is accounted for.
const SCRIPT_BYTES_MAX: usize = 64 << 10;

/// What takes effect atomically, and has one reply.
pub(crate) enum Command {
    Plan(ValuePlan),
    /// A pop from one key, with the step that takes its members.
    Pop(ValuePlan, Box<ValueStep>),
    Script(PreparedScript),
    /// The commands of a transaction, and the form in which it runs alone.
    Transaction(Vec<Command>, Box<RedisTransaction>),
}

/// What a command needs from its batch.
#[derive(Clone, Copy)]
pub(super) struct Profile {
    pub(super) slot: Slot,
    pub(super) access: Access,
    pub(super) parts: usize,
    pub(super) bytes: usize,
}

/// A batch needs the highest access of its commands.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    /// Steps that only read.
    Read,
    /// One unconditional `SET`.
    PlainSet,
    /// Any steps.
    Write,
    /// Code that the state machine can't run.
    Job,
}

/// A borrowed [`PlanPart`].
#[derive(Clone, Copy)]
enum Part<'a> {
    Step(&'a ValueStep),
    Computation(&'a ValuePlan, &'a [ValueKey]),
    Script(&'a PreparedScript),
}

impl From<ValuePlan> for Command {
    fn from(plan: ValuePlan) -> Self {
        match plan.pop().and_then(|pop| pop.single_step()) {
            Some(step) => Self::Pop(plan, step.into()),
            None => Self::Plan(plan),
        }
    }
}

impl Command {
    /// `None` if it must run alone.
    pub(super) fn profile(&self, store: &Store) -> Option<Profile> {
        let mut profile = None;
        let mut fits = !(self.is_stream_read() && self.may_block());
        self.visit(&mut |part| {
            let Some(key) = part.keys().first() else {
                fits = false;
                return;
            };
            let slot = store.slot(key);
            let sum =
                profile.get_or_insert(Profile { slot, access: Access::Read, parts: 0, bytes: 0 });
            sum.access = sum.access.max(part.access());
            sum.parts += 1;
            sum.bytes += part.size_bytes();
            fits &= !part.is_large()
                && slot == sum.slot
                && part.keys()[1..].iter().all(|key| store.slot(key) == slot);
        });

        let mut profile = profile?;
        let is_one_step =
            matches!(self, Self::Plan(ValuePlan::Steps(steps, _)) if steps.len() == 1);
        if profile.access == Access::PlainSet && !is_one_step {
            profile.access = Access::Write;
        }
        (fits && (is_one_step || profile.bytes <= BATCH_BYTES)).then_some(profile)
    }

    /// Whether it waits if it finds nothing. No later command may overtake it.
    pub(super) fn may_block(&self) -> bool {
        matches!(self, Self::Plan(plan) | Self::Pop(plan, _) if plan.may_block())
    }

    pub(super) fn may_write(&self) -> bool {
        let mut may_write = false;
        self.visit(&mut |part| may_write |= part.access() != Access::Read);
        may_write
    }

    pub(super) fn is_stream_read(&self) -> bool {
        matches!(self, Self::Plan(plan) if plan.stream_read().is_some())
    }

    /// Appends its steps. They are all its parts, unless it needs a job.
    pub(super) fn add_steps<'a>(&'a self, steps: &mut impl Extend<&'a ValueStep>) {
        self.visit(&mut |part| {
            if let Part::Step(step) = part {
                steps.extend([step]);
            }
        });
    }

    /// Its parts, for a job.
    pub(super) fn to_parts(&self) -> Vec<PlanPart> {
        let mut parts = Vec::with_capacity(1);
        self.visit(&mut |part| match part {
            Part::Step(step) => parts.push(PlanPart::Step(step.clone())),
            Part::Computation(plan, _) => parts.extend(parts_of(plan)),
            Part::Script(script) => parts.push(PlanPart::Script(script.to_call(true))),
        });
        parts
    }

    /// Builds the reply from the next results of the iterator. Those of scripts must be plain replies by now.
    pub(super) fn reply(&self, results: &mut impl Iterator<Item = PartResult>) -> Resp {
        match self {
            Self::Plan(plan) => build_reply(plan, results),
            Self::Transaction(commands, _) => {
                Resp::Array(commands.iter().map(|command| command.reply(results)).collect())
            }
            Self::Pop(..) | Self::Script(_) => match (results.next(), self) {
                (Some(PartResult::Step(outcome)), Self::Pop(plan, _))
                    if let Some(pop) = plan.pop() =>
                {
                    pop.step_reply(outcome)
                }
                (Some(PartResult::Command(reply, _) | PartResult::Failed(reply)), _) => reply,
                _ => Resp::Nil,
            },
        }
    }

    /// The reply if the cluster couldn't run it.
    pub(super) fn failure(&self, error: Resp, scripts: &Scripts) -> Resp {
        let is_script = |command: &Self| matches!(command, Self::Script(_));
        match self {
            Self::Script(script) => scripts.record_failure(Some(script.hash()), error),
            Self::Transaction(commands, _) if commands.iter().any(is_script) => {
                scripts.record_failure(None, error)
            }
            _ => self.reply(&mut std::iter::repeat(PartResult::Failed(error))),
        }
    }

    fn visit<'a>(&'a self, visitor: &mut impl FnMut(Part<'a>)) {
        match self {
            Self::Plan(ValuePlan::Steps(steps, _)) => {
                steps.iter().map(Part::Step).for_each(visitor)
            }
            // Its arguments are invalid.
            Self::Plan(ValuePlan::ReadModifyWrite(keys, _)) if keys.is_empty() => {}
            Self::Plan(plan @ ValuePlan::ReadModifyWrite(keys, _)) => {
                visitor(Part::Computation(plan, keys))
            }
            Self::Pop(_, step) => visitor(Part::Step(step)),
            Self::Script(script) => visitor(Part::Script(script)),
            Self::Transaction(commands, _) => {
                for command in commands {
                    command.visit(visitor);
                }
            }
        }
    }
}

impl<'a> Part<'a> {
    fn keys(self) -> &'a [ValueKey] {
        match self {
            Self::Step(step) => std::slice::from_ref(&step.key),
            Self::Computation(_, keys) => keys,
            Self::Script(script) => script.keys(),
        }
    }

    fn access(self) -> Access {
        match self {
            Self::Step(step) if !step.writes() => Access::Read,
            Self::Step(ValueStep {
                edit: ValueEdit::Set(..),
                condition: Condition::Always,
                return_previous: false,
                ..
            }) => Access::PlainSet,
            Self::Step(_) => Access::Write,
            Self::Computation(..) | Self::Script(_) => Access::Job,
        }
    }

    fn size_bytes(self) -> usize {
        match self {
            Self::Step(step) => step.size_bytes(),
            Self::Computation(plan, _) => plan.size_bytes(),
            Self::Script(script) => script.size_bytes(),
        }
    }

    fn is_large(self) -> bool {
        match self {
            Self::Step(step) => matches!(&step.edit, ValueEdit::Collection(op) if op.is_large()),
            Self::Computation(..) => false,
            Self::Script(script) => script.size_bytes() > SCRIPT_BYTES_MAX,
        }
    }
}
