//! The operations that only sorted sets have, and their scores.
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Returned;
use super::editor::Editor;
use super::op::{Argument, OpError, OpResult, measure};
use crate::value::StepStatus;

const SIGN: u64 = 1 << 63;

/// A floating-point number other than NaN, encoded so that integers and bytes compare like the numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Score(u64);

impl Score {
    /// The length of a score as the value of a member.
    pub(super) const BYTES: usize = 8;

    /// `None` for NaN. Both zeros are the same score.
    pub fn new(number: f64) -> Option<Self> {
        let bits = (number + 0.0).to_bits();
        (!number.is_nan()).then_some(Self(if bits & SIGN == 0 { bits | SIGN } else { !bits }))
    }

    /// Decodes the score, which is stored in a form that sorts like the number.
    pub fn get(self) -> f64 {
        f64::from_bits(if self.0 & SIGN == 0 { !self.0 } else { self.0 & !SIGN })
    }

    /// Decodes the value of a member, or the start of its sort key.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self(bytes.first_chunk().map_or(SIGN, |bytes| u64::from_be_bytes(*bytes)))
    }

    /// Encodes the value of a member.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }
}

impl Argument for Score {
    fn size(&self) -> usize {
        Self::BYTES
    }
}

impl fmt::Debug for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

/// The conditions for setting a score.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct AddOptions {
    /// Existing members are left unchanged.
    pub only_new: bool,
    /// No members are added.
    pub only_existing: bool,
    /// Scores may only rise.
    pub only_greater: bool,
    /// Scores may only fall.
    pub only_less: bool,
    /// The number also counts the members whose score has changed.
    pub counts_changed: bool,
}

impl AddOptions {
    fn allow(self, previous: Option<Score>, score: Score) -> bool {
        previous.map_or(!self.only_existing, |previous| {
            !self.only_new
                && (!self.only_greater || score > previous)
                && (!self.only_less || score < previous)
        })
    }
}

/// An operation on a sorted set.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum SortedSetOp {
    /// Sets the scores of members, and counts the new ones.
    Add(Vec<(Bytes, Score)>, AddOptions),
    /// Adds to the score of a member, and returns the sum unless the options forbid it. A missing member counts as 0.
    Increment(Bytes, Score, AddOptions),
    /// Returns the score of a member. The number is its rank.
    Rank {
        /// The member to look up.
        name: Bytes,
        /// Whether the highest score has rank 0.
        reverse: bool,
    },
}

impl SortedSetOp {
    pub(super) fn arguments(&self) -> (usize, usize) {
        match self {
            Self::Add(members, _) => measure(members),
            Self::Increment(name, ..) | Self::Rank { name, .. } => (1, name.len()),
        }
    }

    pub(super) fn run(&self, editor: &mut Editor<'_>) -> OpResult {
        match self {
            Self::Add(members, options) => {
                let mut count = 0;
                for (name, score) in members {
                    let previous = editor.get(name).map(|value| Score::from_bytes(&value));
                    if options.allow(previous, *score) && set_score(editor, name, previous, *score)?
                    {
                        count += i64::from(previous.is_none() || options.counts_changed);
                    }
                }
                Ok(count)
            }
            Self::Increment(name, operand, options) => {
                let previous = editor.get(name).map(|value| Score::from_bytes(&value));
                let sum = match Score::new(previous.map_or(0.0, Score::get) + operand.get()) {
                    _ if options.only_new && previous.is_some() => None,
                    None => return Err(OpError::Failed(StepStatus::NotANumber)),
                    sum => sum.filter(|sum| options.allow(previous, *sum)),
                };
                editor.set_returned(Returned::Values(vec![sum.map(Score::to_bytes)]));
                sum.map_or(Ok(0), |sum| set_score(editor, name, previous, sum).map(i64::from))
            }
            Self::Rank { name, reverse } => {
                let (score, index) = (editor.get(name), &editor.collection.by_score);
                let key = [score.as_deref().unwrap_or_default(), name].concat();
                let ranks = index.locate(&key).0;
                editor.set_returned(Returned::Values(vec![score]));
                Ok(if *reverse { index.len() - ranks.end } else { ranks.start } as i64)
            }
        }
    }
}

/// Returns whether the member has changed.
fn set_score(
    editor: &mut Editor<'_>,
    name: &Bytes,
    previous: Option<Score>,
    score: Score,
) -> Result<bool, OpError> {
    if previous != Some(score) {
        editor.put(name.clone(), score.to_bytes(), previous.map(Score::to_bytes).as_deref())?;
    }
    Ok(previous != Some(score))
}
