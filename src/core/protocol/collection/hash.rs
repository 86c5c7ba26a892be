//! The operations that only hashes have.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Pair;
use super::editor::Editor;
use super::op::{OpError, OpResult, measure};
use crate::value::add_to_integer;

/// An operation on a hash.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum HashOp {
    /// Sets fields, and counts the new ones.
    Set(Vec<Pair>),
    /// Adds to the decimal integer in a field, and returns the sum. A missing field counts as 0.
    Add(Bytes, i64),
}

impl HashOp {
    pub(super) fn arguments(&self) -> (usize, usize) {
        match self {
            Self::Set(pairs) => measure(pairs),
            Self::Add(field, _) => (1, field.len()),
        }
    }

    pub(super) fn run(&self, editor: &mut Editor<'_>) -> OpResult {
        match self {
            Self::Set(pairs) => {
                for (field, value) in pairs {
                    let previous = editor.get(field);
                    editor.put(field.clone(), value.clone(), previous.as_deref())?;
                }
                Ok((editor.len() - editor.collection.len()) as i64)
            }
            Self::Add(field, operand) => {
                let previous = editor.get(field);
                let sum = add_to_integer(previous.as_deref(), *operand).map_err(OpError::Failed)?;
                editor.put(field.clone(), sum.to_string().into(), previous.as_deref())?;
                Ok(sum)
            }
        }
    }
}
