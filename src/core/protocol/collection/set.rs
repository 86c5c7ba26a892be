//! The operations that only sets have.
use serde::{Deserialize, Serialize};

use super::editor::Editor;
use super::members::{random_ranks, saturate};
use super::op::{OpError, OpResult};

/// An operation on a set.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum SetOp {
    /// Removes and returns random members.
    PopRandom {
        /// The maximum number of members.
        count: u64,
        /// The source of randomness. The same seed selects the same members of the same set.
        seed: u64,
    },
}

impl SetOp {
    pub(super) fn run(&self, editor: &mut Editor<'_>) -> OpResult {
        let (Self::PopRandom { count, seed }, set) = (self, editor.collection);
        let count = saturate(*count).min(set.len());
        if !editor.may_afford(count) {
            return Err(OpError::OverBudget);
        }
        editor
            .pop(random_ranks(set.len(), count, *seed).into_iter().filter_map(|rank| set.at(rank)))
    }
}
