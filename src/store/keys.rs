//! Goes through all keys of a space, slot by slot. A key that is there all the time is met exactly once.
use futures_util::future::try_join_all;

use super::{Store, StoreError, StoreResult};
use crate::delivery::event::Reply;
use crate::protocol::ids::Slot;
use crate::protocol::value::{
    KeySpace, Transaction, ValueAnswer, ValueEdit, ValueKey, ValueQuery, ValueStep,
};

/// Slots that are asked together at first. While they have too few keys, twice as many are asked next.
const SLOTS_AT_FIRST: u16 = 16;
/// Most slots that are asked together.
const SLOTS_AT_ONCE: u16 = 512;
/// Keys that are deleted together.
const CLEARED_AT_ONCE: usize = 4_096;

/// Some of the keys of a space.
#[derive(Debug, Default)]
pub struct KeyPage {
    /// The keys, those of one slot together.
    pub keys: Vec<ValueKey>,
    /// The cursor for the next page; 0 = there is none. It has at most 48 bits.
    pub next: u64,
}

/// Why [`Store::clear`] has stopped.
#[derive(Clone, Copy, Debug)]
pub struct ClearError {
    /// The error of the request that failed.
    pub cause: StoreError,
    /// Whether some keys may have been deleted.
    pub is_partial: bool,
}

impl Store {
    /// The next keys from a cursor on; the first cursor is 0. There are at least `wanted` of them, unless the page is the
    /// last one, and at most some hundred more.
    pub async fn keys(
        &self,
        space: KeySpace,
        cursor: u64,
        wanted: usize,
    ) -> Result<KeyPage, StoreError> {
        let mut page = KeyPage { keys: Vec::new(), next: cursor };
        let (slots, mut together) = (self.0.slots, SLOTS_AT_FIRST);
        while let Some(first) = u16::try_from(page.next >> 32).ok().filter(|slot| *slot < slots) {
            let from = |slot| if slot == first { page.next as u32 } else { 0 };
            let asked = (first..slots.min(first.saturating_add(together)))
                .map(|slot| self.list(Slot(slot), space, from(slot)));
            for of_slot in try_join_all(asked.collect::<Vec<_>>()).await? {
                let slot = page.next >> 32;
                page.keys.extend(of_slot.keys);
                page.next =
                    if of_slot.next > 0 { slot << 32 | of_slot.next } else { (slot + 1) << 32 };
                if page.keys.len() >= wanted.max(1) && page.next >> 32 < u64::from(slots) {
                    return Ok(page);
                }
                if of_slot.next > 0 {
                    break;
                }
            }
            together = SLOTS_AT_ONCE.min(2 * together);
        }
        Ok(KeyPage { next: 0, ..page })
    }

    /// Counts the keys of a space.
    pub async fn count(&self, space: KeySpace) -> Result<u64, StoreError> {
        let (mut cursor, mut count) = (0, 0);
        loop {
            let page = self.keys(space, cursor, 16 * CLEARED_AT_ONCE).await?;
            (cursor, count) = (page.next, count + page.keys.len() as u64);
            if cursor == 0 {
                return Ok(count);
            }
        }
    }

    /// Deletes all keys of these spaces, one slot after the other.
    pub async fn clear(&self, spaces: &[KeySpace]) -> Result<(), ClearError> {
        let mut is_partial = false;
        for space in spaces {
            let cleared = self.clear_space(*space, &mut is_partial).await;
            cleared.map_err(|cause| ClearError { cause, is_partial })?;
        }
        Ok(())
    }

    async fn clear_space(&self, space: KeySpace, has_deleted: &mut bool) -> Result<(), StoreError> {
        let mut cursor = 0;
        loop {
            let page = self.keys(space, cursor, CLEARED_AT_ONCE).await?;
            *has_deleted |= !page.keys.is_empty();
            let of_slots = page.keys.chunk_by(|one, other| self.slot(one) == self.slot(other));
            let deleted = of_slots.flat_map(|keys| keys.chunks(256)).map(|keys| {
                let steps = keys.iter().map(|key| ValueStep::new(key.clone(), ValueEdit::Delete));
                self.run(Transaction { guards: Vec::new(), steps: steps.collect() })
            });
            try_join_all(deleted.collect::<Vec<_>>()).await?;
            cursor = page.next;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    /// Keys of one slot. The page's cursor is a place in the slot.
    fn list(&self, slot: Slot, space: KeySpace, from: u32) -> StoreResult<KeyPage> {
        self.ask(ValueQuery::List { slot, space, from }, |reply| match reply {
            Reply::Value(ValueAnswer::Keys { keys, next }) => {
                Some(KeyPage { keys, next: next.map_or(0, u64::from) })
            }
            _ => None,
        })
    }
}
