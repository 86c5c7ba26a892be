//! Applies the changes of a request. The engine does nothing else meanwhile, so long runs of insertions or removals
//! take one pass over the collection instead of a search and a copy of a page each.
use std::mem::discriminant;

use super::packed_map::Update;
use super::{Collection, CollectionKind, Member, MemberChange, MemberStamp};

/// A shorter run of changes is applied one by one, because they rarely share a page.
const BATCH_LEN_MIN: usize = 16;

impl Collection {
    /// Has the same result as [`Self::apply`] for each change in order.
    pub fn apply_all(&mut self, changes: &[MemberChange], stamp: MemberStamp) {
        for mut run in changes.chunk_by(|one, next| discriminant(one) == discriminant(next)) {
            while let [first, rest @ ..] = run {
                if run.len() >= BATCH_LEN_MIN
                    && !self.orders_new_fields()
                    && let Some(updates) = run.iter().map(|it| self.update_for(it)).collect()
                {
                    self.apply_batch(updates, stamp);
                    break;
                }
                self.apply(first, stamp);
                run = rest;
            }
        }
    }

    /// `None` for a change of several members.
    fn update_for<'a>(&self, change: &'a MemberChange) -> Option<Update<'a>> {
        match change {
            MemberChange::Put(name, value) => Some(Update::new(self.key_of(name), Some(value))),
            MemberChange::Remove(name) => Some(Update::new(self.key_of(name), None)),
            MemberChange::RemoveRange(..) => None,
        }
    }

    fn apply_batch(&mut self, updates: Vec<Update<'_>>, stamp: MemberStamp) {
        let (prefix_bytes, mut by_score) = (self.prefix_bytes(), Vec::new());
        self.members.update(updates, |update, entry| {
            let previous = entry.map(|entry| Member::decode(entry, prefix_bytes));
            if self.kind == CollectionKind::SortedSet {
                let key = |score| [score, &update.key[prefix_bytes..]].concat().into();
                by_score.extend(previous.map(|it| Update::new(key(it.value), None)));
                by_score.extend(update.value.map(|score| Update::new(key(score), Some(&[]))));
            }
            Member::encode_header(stamp, previous.map_or(0, |it| it.order))
        });
        self.by_score.update(by_score, |_, _| []);
    }
}
