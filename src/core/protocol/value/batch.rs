//! Several commands in one request to the owner of their slot (version 8). The owner runs them in order, until they
//! have returned a page of data. The requester sends the others again.
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::{StepOutcome, Transaction, ValueEdit, ValueKey, ValueState, ValueStep};
use crate::collection::{CollectionOp, PAGE_BYTES};

/// Commands that share a commit. Each is atomic, but a merge after a partition treats them separately.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WriteBatch {
    /// The steps of all commands, without guards.
    pub transaction: Transaction,
    /// The number of steps of each command.
    pub command_lens: SmallVec<[u32; 4]>,
}

impl WriteBatch {
    /// Appends a command.
    pub fn push(&mut self, command: impl IntoIterator<Item = ValueStep>) {
        let steps = &mut self.transaction.steps;
        let before = steps.len();
        steps.extend(command);
        self.command_lens.push((steps.len() - before) as u32);
    }

    /// The steps of each command.
    pub fn commands(&self) -> impl Iterator<Item = &[ValueStep]> {
        let mut steps = &self.transaction.steps[..];
        self.command_lens.iter().map_while(move |len| steps.split_off(..*len as usize))
    }

    /// Whether it has no guard, and each step belongs to one command.
    pub fn is_valid(&self) -> bool {
        let steps: u64 = self.command_lens.iter().copied().map(u64::from).sum();
        self.transaction.guards.is_empty() && steps == self.transaction.steps.len() as u64
    }
}

/// What a step reads of its key.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum ValueRead {
    /// The type, the TTL and the length.
    Metadata,
    /// The bytes of a string, or the metadata of a collection.
    Bytes,
    /// The first page of an operation that only reads a collection.
    Members(Box<CollectionOp>),
}

impl ValueRead {
    /// The read of a step that doesn't write.
    pub fn of(step: &ValueStep) -> Self {
        match &step.edit {
            ValueEdit::Collection(op) => Self::Members(op.clone()),
            _ if step.return_previous => Self::Bytes,
            _ => Self::Metadata,
        }
    }

    /// The size of its arguments in bytes.
    pub fn size_bytes(&self) -> usize {
        if let Self::Members(op) = self { op.size_bytes() } else { 0 }
    }

    fn run(&self, state: ValueState) -> StepOutcome {
        let is_string = state.value.as_ref().is_some_and(|value| value.kind().is_none());
        match self {
            Self::Members(op) => StepOutcome::of_page(op, state.value.as_ref()),
            Self::Bytes if is_string => state.into(),
            Self::Bytes | Self::Metadata => state.without_bytes().into(),
        }
    }
}

/// Runs the first reads, and at least one. Only the last outcome may have a [rest](StepOutcome::rest). Returns `None` if
/// the state of a key is unknown.
pub fn run_reads(
    keys: &[ValueKey],
    reads: &[ValueRead],
    state_of: impl Fn(&ValueKey) -> Option<ValueState>,
) -> Option<Vec<StepOutcome>> {
    let mut outcomes = Vec::with_capacity(keys.len());
    let mut bytes = 0;
    for (key, read) in keys.iter().zip(reads) {
        let outcome = read.run(state_of(key)?);
        bytes += outcome.returned_bytes();
        let is_full = bytes >= PAGE_BYTES || outcome.rest().is_some();

        outcomes.push(outcome);
        if is_full {
            break;
        }
    }
    Some(outcomes)
}
