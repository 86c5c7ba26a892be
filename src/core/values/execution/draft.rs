//! The value of one key while a request runs. It tracks whether the request has only patched the stored value or
//! changed its TTL. The bytes of that value are then neither copied nor replicated. Of a collection, only the changed
//! members are.
use std::sync::Arc;

use bytes::Bytes;

use super::member_draft::MemberDraft;
use crate::table::StepInput;
use orbweb_protocol::collection::{Collection, CollectionOp, MemberStamp, OverBudget};
use orbweb_protocol::peer::MemberBase;
use orbweb_protocol::value::{Patch, PatchLog, StepOutcome, StoredValue, ValueKey, ValueStep};

/// Values count as at least this long, the length of any integer. So an increment never makes the data grow.
const INTEGER_BYTES: usize = 20;
/// A shorter string is replicated as a whole, which costs little.
const PATCHED_BYTES_MIN: usize = 64 << 10;

/// A value with the changes of a request.
#[derive(Debug, Default)]
pub(super) struct Draft {
    /// If there are `members`, its collection may be without the latest changes.
    value: Option<StoredValue>,
    /// The changes of a collection. They stay if its last member is removed.
    members: Option<Box<MemberDraft>>,
    /// The changes of a string, which `value` may not have yet.
    patches: PatchLog,
    /// The size of the stored value, if there is one.
    stored_len: Option<usize>,
    /// Whether the value is no longer the stored one with `patches`.
    is_replaced: bool,
}

/// A request's change to one key.
pub(super) enum Write {
    /// Sets or deletes the value.
    Replace(Option<StoredValue>),
    /// Appends the bytes to the stored value, and sets the TTL.
    Update(StoredValue),
    /// Changes parts of the stored value, and sets the TTL.
    Patch(Vec<Patch>, Option<u64>),
    /// Changes the members of a collection, and sets the TTL.
    Members(Box<MemberDraft>, Option<u64>),
}

impl Draft {
    pub(super) fn new(stored: Option<StepInput>) -> Self {
        let (value, stored_len) = stored.map(|it| (it.value, it.size)).unzip();
        Self { is_replaced: value.is_none(), value, stored_len, ..Self::default() }
    }

    /// Replaces the value.
    pub(super) fn set(self, value: Option<StoredValue>) -> Self {
        Self { value, members: None, patches: PatchLog::default(), is_replaced: true, ..self }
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
        let existed = self.exists();
        let outcome = self.patches.run(step, &mut self.value);

        let continues_value = existed && self.exists() && !step.edit.replaces_string();
        if step.writes() && outcome.is_done() && !continues_value {
            self.is_replaced = true;
            self.members = None;
        }
        outcome
    }

    /// By how many bytes the stored data grows, if an entry costs `entry_bytes` in addition to its value.
    pub(super) fn growth(&self, entry_bytes: usize) -> isize {
        let size = |len: Option<usize>| len.map_or(0, |len| len.max(INTEGER_BYTES) + entry_bytes);
        let len = match &self.members {
            Some(members) if members.base == MemberBase::Stored => return members.edits.growth,
            Some(members) => self.exists().then(|| members.edits.growth.unsigned_abs()),
            None => {
                self.value.as_ref().map(|value| value.size_bytes().max(self.patches.len_of(value)))
            }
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

        if let Some(StoredValue { collection: Some(stored), .. }) = &self.value
            && allows_update
        {
            let members = MemberDraft::new(MemberBase::Stored, stored.clone());
            return Write::Members(members.into(), ttl_ms);
        }

        if let Some(stored_len) = self.stored_len.filter(|_| allows_update && !self.is_replaced) {
            let patches = self.patches.patches();
            if let Some(bytes) = appended_by(patches, stored_len) {
                return Write::Update(StoredValue::string(bytes, ttl_ms));
            }

            let patch_bytes: usize = patches.iter().map(Patch::size_bytes).sum();
            if stored_len >= patch_bytes.max(PATCHED_BYTES_MIN) {
                return Write::Patch(patches.to_vec(), ttl_ms);
            }
        }

        self.patches.apply(&mut self.value);
        Write::Replace(self.value)
    }
}

/// The bytes that patches append to a string of this length. `None` if they do more.
fn appended_by(patches: &[Patch], len: usize) -> Option<Bytes> {
    let mut appended = Vec::new();
    for patch in patches {
        if patch.offset != len + appended.len() {
            return None;
        }
        appended.extend_from_slice(&patch.bytes);
    }
    Some(appended.into())
}
