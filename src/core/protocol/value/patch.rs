//! Small changes of a string that may be large. A request shares the string with its table, so changing a byte would copy
//! all of them. It collects patches instead, and each replica applies these in place.
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{StepOutcome, StepStatus, StoredValue, VALUE_BYTES_MAX, ValueEdit, ValueStep};

/// Bytes that replace a part of a string. If the string ends before them, zeros fill the gap.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Patch {
    /// The position of the first byte.
    pub offset: usize,
    /// The new bytes.
    pub bytes: Bytes,
}

impl Patch {
    /// The positions that it replaces.
    pub fn range(&self) -> Range<usize> {
        self.offset..self.offset.saturating_add(self.bytes.len())
    }

    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.len()
    }

    /// Whether it makes no string longer than a value may be.
    pub fn fits(&self) -> bool {
        self.range().end <= VALUE_BYTES_MAX
    }

    /// Changes a string, in place if nothing else refers to it. A buffer grows by an eighth, so that a series of appends
    /// takes linear time and wastes little memory.
    pub fn apply(&self, string: &mut Bytes) {
        let range = self.range();
        if range.is_empty() && range.end <= string.len() {
            return;
        }

        let mut buffer = Vec::from(std::mem::take(string));
        if range.end > buffer.capacity() {
            buffer.reserve_exact(range.end - buffer.len() + buffer.len() / 8);
        }
        buffer.resize(buffer.len().max(range.end), 0);
        buffer[range].copy_from_slice(&self.bytes);
        *string = buffer.into();
    }
}

/// The patches of one value since it was read or replaced. They are applied only if a step needs the bytes.
#[derive(Clone, Debug, Default)]
pub struct PatchLog {
    patches: Vec<Patch>,
    /// The number of patches that the value has.
    applied: usize,
    /// The highest position that a patch has reached.
    end: usize,
}

impl PatchLog {
    /// All patches in order, also the applied ones.
    pub fn patches(&self) -> &[Patch] {
        &self.patches
    }

    /// Whether the value lacks some of the patches.
    pub fn has_pending(&self) -> bool {
        self.applied < self.patches.len()
    }

    /// The length of the value's string with all patches.
    pub fn len_of(&self, value: &StoredValue) -> usize {
        value.bytes.len().max(self.end)
    }

    /// Brings the value's string up to date.
    pub fn apply(&mut self, value: &mut Option<StoredValue>) {
        if let Some(value) = value {
            for patch in &self.patches[self.applied..] {
                patch.apply(&mut value.bytes);
            }
        }
        self.applied = self.patches.len();
    }

    /// Has the same outcome as [`ValueStep::run`], but may leave patches pending.
    pub fn run(&mut self, step: &ValueStep, value: &mut Option<StoredValue>) -> StepOutcome {
        if step.reads_bytes() {
            self.apply(value);
        }
        let Some(string) = value.as_ref().filter(|value| value.kind().is_none()) else {
            return step.run(value);
        };

        let len = self.len_of(string);
        if let Some(patch) = step.edit.to_patch(len) {
            let previous = if step.return_previous { string.clone() } else { string.metadata() };
            let status = match step.condition.is_met(Some(string)) {
                true => self.push(patch, len),
                false => StepStatus::Skipped,
            };
            return StepOutcome::new(status, Some(previous));
        }

        let mut outcome = step.run(value);
        if value.is_none() || outcome.is_done() && step.edit.replaces_string() {
            *self = Self::default();
        } else if outcome.is_done() && step.edit == ValueEdit::Length {
            outcome.status = StepStatus::Done(len as i64);
        }
        outcome
    }

    fn push(&mut self, patch: Patch, len: usize) -> StepStatus {
        if !patch.fits() {
            return StepStatus::TooLong;
        }

        self.end = len.max(patch.range().end);
        self.patches.push(patch);
        StepStatus::Done(self.end as i64)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::value::{Condition, KeySpace, Ttl, ValueKey};

    fn digits() -> impl Strategy<Value = Bytes> {
        "[12]{0,2}".prop_map(Bytes::from)
    }

    fn step() -> impl Strategy<Value = ValueStep> {
        let offset = prop_oneof![9 => 0..5_usize, 1 => Just(VALUE_BYTES_MAX + 1)];
        let edit = prop_oneof![
            3 => (offset, digits()).prop_map(|(offset, bytes)| ValueEdit::Patch(Patch { offset, bytes })),
            2 => digits().prop_map(ValueEdit::Append),
            1 => digits().prop_map(|bytes| ValueEdit::Set(bytes, Ttl::Unchanged)),
            1 => (0..3_u64).prop_map(|ms| ValueEdit::SetTtl(Ttl::Ms(ms))),
            3 => prop::sample::select(vec![
                ValueEdit::ReadOnly,
                ValueEdit::Length,
                ValueEdit::Add(1),
                ValueEdit::Delete,
            ]),
        ];
        let condition = prop_oneof![
            6 => Just(Condition::Always),
            1 => Just(Condition::Absent),
            1 => digits().prop_map(Condition::Equals),
        ];

        let key = ValueKey::new(KeySpace::Database(0), b"k").expect("a short key");
        (edit, condition, prop::bool::weighted(0.2)).prop_map(
            move |(edit, condition, return_previous)| ValueStep {
                key: key.clone(),
                condition,
                edit,
                return_previous,
            },
        )
    }

    proptest! {
        #[test]
        fn pending_patches_change_no_outcome(steps in prop::collection::vec(step(), 1..24)) {
            let mut expected = Some(StoredValue::string("1".into(), None));
            let mut value = expected.clone();
            let mut log = PatchLog::default();
            for step in &steps {
                prop_assert_eq!(log.run(step, &mut value), step.run(&mut expected));
            }

            log.apply(&mut value);
            prop_assert_eq!(value, expected);
        }
    }

    #[test]
    fn a_patch_fills_a_gap_with_zeros_and_copies_no_unshared_string() {
        let mut string = Bytes::from(b"abc".to_vec());
        Patch { offset: 5, bytes: "x".into() }.apply(&mut string);
        let address = string.as_ptr();
        Patch { offset: 1, bytes: "y".into() }.apply(&mut string);

        assert_eq!((&string[..], string.as_ptr()), (&b"ayc\0\0x"[..], address));
    }
}
