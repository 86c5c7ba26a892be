//! The value of one key while a request runs. It tracks whether the request has only appended to the stored value or
//! changed its TTL. The bytes of that value are then neither copied nor replicated. Of a collection, only the changed
//! members are.
use std::sync::Arc;

use bytes::Bytes;

use super::member_draft::MemberDraft;
use crate::data::values::StepInput;
use orbweb_protocol::collection::{Collection, CollectionOp, MemberStamp, OverBudget};
use orbweb_protocol::peer::MemberBase;
use orbweb_protocol::value::{
    Condition, StepOutcome, StepStatus, StoredValue, VALUE_BYTES_MAX, ValueEdit, ValueKey,
    ValueStep, append_bytes,
};

/// Values count as at least this long, the length of any integer. So an increment never makes the data grow.
const INTEGER_BYTES: usize = 20;

/// A value with the changes of a request.
#[derive(Debug, Default)]
pub(super) struct Draft {
    /// If there are `members`, its collection may be without the latest changes.
    value: Option<StoredValue>,
    /// The changes of a collection. They stay if its last member is removed.
    members: Option<Box<MemberDraft>>,
    /// Appended bytes that aren't in `value` yet.
    suffix: Vec<u8>,
    /// The size of the stored value, if there is one.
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
    /// Changes the members of a collection, and sets the TTL.
    Members(Box<MemberDraft>, Option<u64>),
}

impl Draft {
    pub(super) fn new(stored: Option<StepInput>) -> Self {
        let (value, stored_len) = stored.map(|it| (it.value, it.size)).unzip();
        Self { is_replaced: value.is_none(), value, members: None, suffix: Vec::new(), stored_len }
    }

    /// Replaces the value.
    pub(super) fn set(self, value: Option<StoredValue>) -> Self {
        Self { value, members: None, suffix: Vec::new(), is_replaced: true, ..self }
    }

    /// Replaces the value with the stored collection of another key.
    pub(super) fn copy(&mut self, source: &ValueKey, collection: Arc<Collection>) {
        *self = std::mem::take(self).set(Some(StoredValue::collection(collection.clone(), None)));
        self.members =
            Some(MemberDraft::new(MemberBase::CopyOf(source.clone()), collection).into());
    }

    /// Runs an operation on a collection, as part of the change with this stamp.
    pub(super) fn run_op(
        &mut self,
        op: &CollectionOp,
        stamp: MemberStamp,
        budget: usize,
    ) -> Result<StepOutcome, OverBudget> {
        if let Some((value, members)) = self.value.as_mut().zip(self.members.as_mut()) {
            // Without this reference, the changes are applied in place.
            value.collection = None;
            value.collection = Some(members.current(stamp));
        }
        let (outcome, edits) = StepOutcome::of_op(op, self.value.as_ref(), stamp, budget)?;
        if !edits.changes.is_empty() {
            let members = self.members.take().filter(|it| it.collection().kind() == op.kind());
            let mut members = members.unwrap_or_else(|| self.start_members(op));
            members.record(edits);
            let ttl_ms = self.value.as_ref().and_then(|value| value.ttl_ms);
            let value = StoredValue::collection(members.collection().clone(), ttl_ms);
            (self.value, self.members) = ((members.edits.len > 0).then_some(value), Some(members));
        }
        Ok(outcome)
    }

    fn start_members(&self, op: &CollectionOp) -> Box<MemberDraft> {
        let empty = || Collection::new(op.kind()).into();
        Box::new(match self.value.as_ref().and_then(|value| value.collection.clone()) {
            Some(stored) => MemberDraft::new(MemberBase::Stored, stored),
            None if self.stored_len.is_some() => MemberDraft::new(MemberBase::Replaced, empty()),
            None => MemberDraft::new(MemberBase::New, empty()),
        })
    }

    /// Shortens the TTL by the time that has passed.
    pub(super) fn age(&mut self, elapsed_ms: u64) {
        if let Some(StoredValue { ttl_ms: Some(ttl_ms), .. }) = &mut self.value {
            *ttl_ms = ttl_ms.saturating_sub(elapsed_ms);
        }
    }

    pub(super) fn changes_members(&self) -> bool {
        self.members.is_some()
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
        if step.writes() && outcome.is_done() && (replaces || self.value.is_none()) {
            self.members = None;
        }
        outcome
    }

    /// Runs a plain append without touching the existing bytes.
    fn try_append(&mut self, step: &ValueStep) -> Option<StepOutcome> {
        let (ValueEdit::Append(bytes), Condition::Always, false) =
            (&step.edit, &step.condition, step.return_previous)
        else {
            return None;
        };
        let value = self.value.as_ref().filter(|value| value.kind().is_none())?;
        let length = value.bytes.len() + self.suffix.len() + bytes.len();
        let status = match length <= VALUE_BYTES_MAX {
            true => {
                self.suffix.extend_from_slice(bytes);
                StepStatus::Done(length as i64)
            }
            false => StepStatus::TooLong,
        };
        let previous = Some(StoredValue::string(Bytes::new(), value.ttl_ms));
        Some(StepOutcome::new(status, previous))
    }

    fn apply_suffix(&mut self) {
        if let Some(value) = &mut self.value {
            append_bytes(&mut value.bytes, &std::mem::take(&mut self.suffix));
        }
    }

    /// By how many bytes the stored data grows, if an entry costs `entry_bytes` in addition to its value.
    pub(super) fn growth(&self, entry_bytes: usize) -> isize {
        let size = |len: Option<usize>| len.map_or(0, |len| len.max(INTEGER_BYTES) + entry_bytes);
        let len = match &self.members {
            Some(members) if members.base == MemberBase::Stored => return members.edits.growth,
            Some(members) => self.exists().then(|| members.edits.growth.unsigned_abs()),
            None => self.value.as_ref().map(|value| value.size_bytes() + self.suffix.len()),
        };
        size(len) as isize - size(self.stored_len) as isize
    }

    /// The size of the stored members that the request removes.
    pub(super) fn removed_member_bytes(&self) -> usize {
        let members = self.members.as_ref().filter(|members| members.base == MemberBase::Stored);
        members.map_or(0, |members| members.edits.removed_bytes)
    }

    pub(super) fn into_write(mut self, allows_update: bool) -> Write {
        let ttl_ms = self.value.as_ref().and_then(|value| value.ttl_ms);
        if let Some(members) = self.members.take() {
            return Write::Members(members, ttl_ms);
        }
        match (&self.value, self.stored_len) {
            (Some(StoredValue { collection: Some(stored), .. }), _) if allows_update => {
                Write::Members(MemberDraft::new(MemberBase::Stored, stored.clone()).into(), ttl_ms)
            }
            (Some(value), Some(stored_len)) if allows_update && !self.is_replaced => {
                let bytes = [&value.bytes[stored_len..], &self.suffix].concat().into();
                Write::Update(StoredValue::string(bytes, ttl_ms))
            }
            _ => {
                self.apply_suffix();
                Write::Replace(self.value)
            }
        }
    }
}
