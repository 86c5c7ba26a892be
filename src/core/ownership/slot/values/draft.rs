//! The value of one key while a request runs. It tracks whether the request has only appended to the stored value or
//! changed its TTL. The bytes of that value are then neither copied nor replicated.
use bytes::Bytes;

use orbweb_protocol::value::{
    Condition, StepOutcome, StepStatus, StoredValue, VALUE_BYTES_MAX, ValueEdit, ValueStep,
    append_bytes,
};

/// Values count as at least this long, the length of any integer. So an increment never makes the data grow.
const INTEGER_BYTES: usize = 20;

/// A value with the changes of a request.
#[derive(Debug, Default)]
pub(super) struct Draft {
    value: Option<StoredValue>,
    /// Appended bytes that aren't in `value` yet.
    suffix: Vec<u8>,
    /// The length of the stored value, if there is one.
    stored_len: Option<usize>,
    /// Whether the value no longer starts with the stored one.
    is_replaced: bool,
}

/// A request's change to one key.
pub(super) enum Write {
    /// Sets or deletes the value.
    Replace(Option<StoredValue>),
    /// Appends the bytes to the stored value, and sets the TTL.
    Update(StoredValue),
}

impl Draft {
    pub(super) fn new(stored: Option<StoredValue>) -> Self {
        let stored_len = stored.as_ref().map(|value| value.bytes.len());
        Self { is_replaced: stored.is_none(), value: stored, suffix: Vec::new(), stored_len }
    }

    /// Replaces the value.
    pub(super) fn set(self, value: Option<StoredValue>) -> Self {
        Self { value, suffix: Vec::new(), is_replaced: true, ..self }
    }

    pub(super) fn exists(&self) -> bool {
        self.value.is_some()
    }

    pub(super) fn run(&mut self, step: &ValueStep) -> StepOutcome {
        if let Some(outcome) = self.try_append(step) {
            return outcome;
        }
        self.apply_suffix();
        let outcome = step.run(&mut self.value);
        let replaces = matches!(step.edit, ValueEdit::Set(..) | ValueEdit::Add(_));
        self.is_replaced |= self.value.is_none() || replaces && outcome.is_done();
        outcome
    }

    /// Runs a plain append without touching the existing bytes.
    fn try_append(&mut self, step: &ValueStep) -> Option<StepOutcome> {
        let (ValueEdit::Append(bytes), Condition::Always, false) =
            (&step.edit, &step.condition, step.return_previous)
        else {
            return None;
        };
        let value = self.value.as_ref()?;
        let length = value.bytes.len() + self.suffix.len() + bytes.len();
        let status = match length <= VALUE_BYTES_MAX {
            true => {
                self.suffix.extend_from_slice(bytes);
                StepStatus::Done(length as i64)
            }
            false => StepStatus::TooLong,
        };
        let previous = Some(StoredValue { bytes: Bytes::new(), ttl_ms: value.ttl_ms });
        Some(StepOutcome { status, previous })
    }

    fn apply_suffix(&mut self) {
        if let Some(value) = &mut self.value {
            append_bytes(&mut value.bytes, &std::mem::take(&mut self.suffix));
        }
    }

    /// By how many bytes the stored data grows, if an entry costs `entry_bytes` in addition to its value.
    pub(super) fn growth(&self, entry_bytes: usize) -> isize {
        let size = |len: Option<usize>| len.map_or(0, |len| len.max(INTEGER_BYTES) + entry_bytes);
        let len = self.value.as_ref().map(|value| value.bytes.len() + self.suffix.len());
        size(len) as isize - size(self.stored_len) as isize
    }

    pub(super) fn into_write(mut self, allows_update: bool) -> Write {
        match (&self.value, self.stored_len) {
            (Some(value), Some(stored_len)) if allows_update && !self.is_replaced => {
                let bytes = [&value.bytes[stored_len..], &self.suffix].concat().into();
                Write::Update(StoredValue { bytes, ttl_ms: value.ttl_ms })
            }
            _ => {
                self.apply_suffix();
                Write::Replace(self.value)
            }
        }
    }
}
