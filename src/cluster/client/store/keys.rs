//! Scans all keys of a key space, slot by slot. A key that exists throughout the scan is returned exactly once.
use futures_util::future::try_join_all;

use super::{Store, StoreError, StoreFuture};
use orbweb_delivery::event::Reply;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{
    KeySpace, Transaction, ValueEdit, ValueKey, ValueQuery, ValueResponse, ValueStep,
};

/// How many slots are queried concurrently at first. The number doubles while they return too few keys.
const SLOT_BATCH_MIN: u16 = 16;
/// The maximum number of slots that are queried concurrently.
const SLOT_BATCH_MAX: u16 = 512;
/// How many keys are deleted per batch.
const DELETE_BATCH_SIZE: usize = 4_096;

/// One page of a key scan.
#[derive(Debug, Default)]
pub struct KeyPage {
    /// The keys, grouped by slot.
    pub keys: Vec<ValueKey>,
    /// The cursor of the next page; 0 if there is none. It has at most 48 bits.
    pub next: u64,
}

/// Why [`Store::clear`] failed.
#[derive(Clone, Copy, Debug)]
pub struct ClearError {
    /// The error of the request that failed.
    pub cause: StoreError,
    /// Whether some keys may have been deleted.
    pub is_partial: bool,
}

impl Store {
    /// Returns the page of keys at a cursor; the first cursor is 0. Every page but the last has at least `min_keys`
    /// keys. A page has at most a few hundred more.
    pub async fn keys(
        &self,
        space: KeySpace,
        cursor: u64,
        min_keys: usize,
    ) -> Result<KeyPage, StoreError> {
        let mut page = KeyPage { keys: Vec::new(), next: cursor };
        let (slots, mut batch_size) = (self.0.slots, SLOT_BATCH_MIN);
        while let Some(first) = u16::try_from(page.next >> 32).ok().filter(|slot| *slot < slots) {
            let from = |slot| if slot == first { page.next as u32 } else { 0 };
            let requests = (first..slots.min(first.saturating_add(batch_size)))
                .map(|slot| self.list(Slot(slot), space, from(slot)));
            for slot_page in try_join_all(requests.collect::<Vec<_>>()).await? {
                let slot = page.next >> 32;
                page.keys.extend(slot_page.keys);
                page.next =
                    if slot_page.next > 0 { slot << 32 | slot_page.next } else { (slot + 1) << 32 };
                if page.keys.len() >= min_keys.max(1) && page.next >> 32 < u64::from(slots) {
                    return Ok(page);
                }
                if slot_page.next > 0 {
                    break;
                }
            }
            batch_size = SLOT_BATCH_MAX.min(2 * batch_size);
        }
        Ok(KeyPage { next: 0, ..page })
    }

    /// Counts the keys of a key space.
    pub async fn count(&self, space: KeySpace) -> Result<u64, StoreError> {
        let (mut cursor, mut count) = (0, 0);
        loop {
            let page = self.keys(space, cursor, 16 * DELETE_BATCH_SIZE).await?;
            (cursor, count) = (page.next, count + page.keys.len() as u64);
            if cursor == 0 {
                return Ok(count);
            }
        }
    }

    /// Deletes all keys of these key spaces, slot by slot.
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
            let page = self.keys(space, cursor, DELETE_BATCH_SIZE).await?;
            *has_deleted |= !page.keys.is_empty();
            let by_slot = page.keys.chunk_by(|one, other| self.slot(one) == self.slot(other));
            let deletions = by_slot.flat_map(|keys| keys.chunks(256)).map(|keys| {
                let steps = keys.iter().map(|key| ValueStep::new(key.clone(), ValueEdit::Delete));
                self.run(Transaction { guards: Vec::new(), steps: steps.collect() })
            });
            try_join_all(deletions.collect::<Vec<_>>()).await?;
            cursor = page.next;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    /// Lists keys of one slot. The page's cursor is a position within the slot.
    fn list(&self, slot: Slot, space: KeySpace, from: u32) -> StoreFuture<KeyPage> {
        self.query(ValueQuery::List { slot, space, from }, |reply| match reply {
            Reply::Value(ValueResponse::Keys { keys, next }) => {
                Some(KeyPage { keys, next: next.map_or(0, u64::from) })
            }
            _ => None,
        })
    }
}
