//! The members of one collection while a request runs. Changes are applied to a copy only if a later step needs them,
//! so most requests copy nothing.
use std::sync::Arc;

use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::collection::{Collection, Edits, MemberChange, MemberStamp};
use orbweb_protocol::peer::{MemberBase, ValueDelta};
use orbweb_protocol::value::ValueKey;

/// A collection with the changes of a request.
#[derive(Debug)]
pub(super) struct MemberDraft {
    pub(super) base: MemberBase,
    /// The base, with the first `applied` changes.
    collection: Arc<Collection>,
    applied: usize,
    /// The sum of the edits of all steps.
    pub(super) edits: Edits,
}

impl MemberDraft {
    pub(super) fn new(base: MemberBase, collection: Arc<Collection>) -> Self {
        let growth = if base == MemberBase::Stored { 0 } else { collection.bytes() as isize };
        let edits = Edits { len: collection.len(), growth, ..Edits::default() };
        Self { base, collection, applied: 0, edits }
    }

    /// The collection without the latest changes, for its type.
    pub(super) fn collection(&self) -> &Arc<Collection> {
        &self.collection
    }

    /// The collection with all changes so far.
    pub(super) fn current(&mut self, stamp: MemberStamp) -> Arc<Collection> {
        if let changes @ [_, ..] = &self.edits.changes[self.applied..] {
            Arc::make_mut(&mut self.collection).apply_all(changes, stamp);
        }
        self.applied = self.edits.changes.len();
        self.collection.clone()
    }

    pub(super) fn record(&mut self, Edits { changes, len, growth, removed_bytes }: Edits) {
        match self.edits.changes.is_empty() {
            true => self.edits.changes = changes,
            false => self.edits.changes.extend(changes),
        }
        self.edits.len = len;
        self.edits.growth += growth;
        self.edits.removed_bytes += removed_bytes;
    }

    pub(super) fn into_delta(self, key: ValueKey, ttl_ms: Option<u64>) -> ValueDelta {
        let (kind, mut changes) = (self.collection.kind(), self.edits.changes);
        if is_disabled(Rule::ReplicateRemovals) {
            changes.retain(|change| matches!(change, MemberChange::Put(..)));
        }
        ValueDelta::Members { key, kind, base: self.base, changes, ttl_ms }
    }
}
