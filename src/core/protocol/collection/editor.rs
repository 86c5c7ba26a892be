//! Collects the changes and the output of one operation, within its budget. The collection itself isn't modified.
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::op::OpError;
use super::{
    Collection, CollectionKind, CollectionOp, CollectionOutput, Member, MemberChange, MemberOp,
    Parts, Returned,
};
use crate::value::STEP_OVERHEAD_BYTES;

/// The approximate memory of a member in addition to its name and its value.
const MEMBER_OVERHEAD_BYTES: usize = 20;

/// The changes of an operation. The collection stays as it is until these changes are applied.
#[derive(Debug, Default)]
pub struct Edits {
    /// The changes, in order.
    pub changes: Vec<MemberChange>,
    /// The number of members after them.
    pub len: usize,
    /// By how many bytes the collection grows.
    pub growth: isize,
    /// The size of the members that are removed.
    pub removed_bytes: usize,
}

/// The state of a running operation.
pub(super) struct Editor<'a> {
    /// The collection before the operation.
    pub(super) collection: &'a Collection,
    /// The index of the last change of each name, for the first `indexed` changes.
    changed: BTreeMap<Bytes, usize>,
    indexed: usize,
    edits: Edits,
    output: CollectionOutput,
    budget: usize,
}

impl<'a> Editor<'a> {
    pub(super) fn new(collection: &'a Collection, budget: usize) -> Self {
        let edits = Edits { len: collection.len(), ..Edits::default() };
        let (changed, output) = (BTreeMap::new(), CollectionOutput::default());
        Self { collection, changed, indexed: 0, edits, output, budget }
    }

    pub(super) fn finish(self) -> (CollectionOutput, Edits) {
        (self.output, self.edits)
    }

    /// The number of members after the changes so far.
    pub(super) fn len(&self) -> usize {
        self.edits.len
    }

    /// Lowers the budget to at most this.
    pub(super) fn limit(&mut self, budget: usize) {
        self.budget = self.budget.min(budget);
    }

    /// Pays for one member with this many bytes.
    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), OpError> {
        let left = self.budget.checked_sub(bytes + STEP_OVERHEAD_BYTES);
        left.map(|left| self.budget = left).ok_or(OpError::OverBudget)
    }

    /// Whether the budget can cover this many members.
    pub(super) fn may_afford(&self, members: usize) -> bool {
        members <= self.budget / STEP_OVERHEAD_BYTES
    }

    /// The value of a member after the changes so far.
    pub(super) fn get(&mut self, name: &[u8]) -> Option<Bytes> {
        for (index, change) in self.edits.changes.iter().enumerate().skip(self.indexed) {
            if let MemberChange::Put(name, _) | MemberChange::Remove(name) = change {
                self.changed.insert(name.clone(), index);
            }
        }
        self.indexed = self.edits.changes.len();
        match self.changed.get(name).map(|index| &self.edits.changes[*index]) {
            Some(MemberChange::Put(_, value)) => Some(value.clone()),
            Some(_) => None,
            None => self.collection.get(name).map(|member| member.value_bytes()),
        }
    }

    /// Adds a member, or replaces its `previous` value.
    pub(super) fn put(
        &mut self,
        name: Bytes,
        value: Bytes,
        previous: Option<&[u8]>,
    ) -> Result<(), OpError> {
        self.charge(name.len() + value.len())?;
        let previous_size = previous.map_or(0, |previous| self.size_of(&name, previous));
        self.edits.growth += self.size_of(&name, &value) as isize - previous_size as isize;
        self.edits.len += usize::from(previous.is_none());
        self.edits.changes.push(MemberChange::Put(name, value));
        Ok(())
    }

    /// Removes a member that has this value. The caller pays for it.
    pub(super) fn remove(&mut self, name: Bytes, value: &[u8]) {
        self.record_removal(1, self.size_of(&name, value));
        self.edits.changes.push(MemberChange::Remove(name));
    }

    /// Removes consecutive elements of a list. That costs the same for any number of them.
    pub(super) fn remove_elements(&mut self, ranks: Range<usize>) {
        let (list, count) = (self.collection, ranks.len());
        let ends =
            ranks.clone().next_back().and_then(|last| list.at(ranks.start).zip(list.at(last)));
        let Some((first, last)) = ends else { return };
        self.record_removal(count, count * self.size_of(first.name, first.value));
        self.edits.changes.push(MemberChange::RemoveRange(first.name_bytes(), last.name_bytes()));
    }

    /// Removes members and returns them.
    pub(super) fn pop(
        &mut self,
        members: impl Iterator<Item = Member<'a>>,
    ) -> Result<i64, OpError> {
        let is_list = self.collection.kind() == CollectionKind::List;
        let mut popped = Vec::new();
        for member in members {
            self.charge(member.name.len() + member.value.len())?;
            self.remove(member.name_bytes(), member.value);
            popped.push(if is_list { Parts::Values } else { Parts::Both }.of(&member));
        }
        let count = popped.len();
        self.set_returned(Returned::Members(popped));
        Ok(count as i64)
    }

    fn record_removal(&mut self, count: usize, bytes: usize) {
        self.edits.len = self.edits.len.saturating_sub(count);
        self.edits.growth -= bytes as isize;
        self.edits.removed_bytes += bytes;
    }

    /// Values count as at least as long as any integer, so that an increment never makes the data grow.
    fn size_of(&self, name: &[u8], value: &[u8]) -> usize {
        let copies = if self.collection.kind() == CollectionKind::SortedSet { 2 } else { 1 };
        copies * name.len() + value.len().max(20) + MEMBER_OVERHEAD_BYTES
    }

    /// Takes items while the budget lasts, and at least one.
    pub(super) fn take_affordable<T>(
        &mut self,
        items: impl Iterator<Item = T>,
        size: impl Fn(&T) -> usize,
    ) -> Vec<T> {
        let affordable = items
            .enumerate()
            .take_while(|(index, it)| self.charge(size(it)).is_ok() || *index == 0);
        affordable.map(|(_, item)| item).collect()
    }

    pub(super) fn set_returned(&mut self, returned: Returned) {
        self.output.returned = Some(returned);
    }

    /// Names the operation that continues this one.
    pub(super) fn continue_with(&mut self, rest: MemberOp) {
        self.output.rest = Some(CollectionOp::Any(self.collection.kind(), rest));
    }
}
