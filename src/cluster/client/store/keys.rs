//! Scans all keys of a key space, slot by slot. A key that exists throughout the scan is returned exactly once.
//! A summary from each node shows which slots have no keys, so that a scan queries only the others.
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::timeout;

use super::layout::FIRST_SLOT;
use super::{Store, StoreError, StoreFuture};
use crate::mutant::{Rule, is_disabled};
use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::{ControlCommand, ControlResult};
use orbweb_protocol::time::OWNER_TIMEOUT_MS;
use orbweb_protocol::value::{
    KeyCount, KeySpace, KeySummary, Transaction, ValueEdit, ValueKey, ValueQuery, ValueResponse,
    ValueStep,
};

/// How many slots are queried concurrently at first. The number doubles while they return too few keys.
const SLOT_BATCH_MIN: u16 = 16;
/// The maximum number of slots that are queried concurrently.
const SLOT_BATCH_MAX: u16 = 512;
/// How many keys are deleted per batch.
const DELETE_BATCH_SIZE: usize = 4_096;

/// Above the slot and the position, a cursor has five bits that identify its layout; 0 if that is unknown.
pub const CURSOR_POSITION_BITS: u32 = 48;

/// One page of a key scan.
#[derive(Debug, Default)]
pub struct KeyPage {
    /// The keys, grouped by slot.
    pub keys: Vec<ValueKey>,
    /// The cursor of the next page; 0 if there is none. It has at most 53 bits.
    pub next: u64,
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
        self.await_conversion(space).await?;
        let tag = self.layout_tag(space);
        let cursor_tag = cursor >> CURSOR_POSITION_BITS;
        if cursor_tag >= 32 {
            return Ok(KeyPage::default());
        }

        let mut page =
            self.read_page(space, cursor % (1 << CURSOR_POSITION_BITS), min_keys).await?;

        // This node may not have heard of a conversion yet, but no key moves before this slot has its fence.
        if page.next == 0 && tag != 0 {
            let slot = self.only_slot_of(space).unwrap_or(FIRST_SLOT);
            self.adopt_fence(&self.read(self.fence_key(slot)).await?);
        }

        // After a conversion, keys that were ahead of the cursor may be behind it.
        let latest = self.layout_tag(space);
        if latest != 0
            && [cursor_tag, tag].iter().any(|earlier| ![0, latest].contains(earlier))
            && !is_disabled(Rule::ScanNoticesConversion)
        {
            return Err(StoreError::LayoutChanged);
        }
        if page.next != 0 {
            page.next |= latest << CURSOR_POSITION_BITS;
        }
        Ok(page)
    }

    /// What a cursor remembers of the layout; 0 if it needs none, or the layout is unknown.
    fn layout_tag(&self, space: KeySpace) -> u64 {
        if self.is_direct || !space.is_database() {
            return 0;
        }
        self.known_layout().map_or(0, |layout| 1 + layout.version % 31)
    }

    async fn read_page(
        &self,
        space: KeySpace,
        cursor: u64,
        min_keys: usize,
    ) -> Result<KeyPage, StoreError> {
        let mut page = KeyPage { keys: Vec::new(), next: cursor };
        if let Some(slot) = self.only_slot_of(space) {
            let is_done = cursor >> 32 > u64::from(slot.0)
                || !self.fill_page(&mut page, space, &[slot], min_keys).await?;
            let is_done = is_done || page.next >> 32 > u64::from(slot.0);
            return Ok(KeyPage { next: if is_done { 0 } else { page.next }, ..page });
        }
        let Some(first) = u16::try_from(cursor >> 32).ok() else { return Ok(KeyPage::default()) };
        let rest = first.saturating_add(SLOT_BATCH_MIN).min(self.inner.slots);
        // In a large database, the first few slots fill the page, and no summary is needed.
        let first_slots: Vec<_> = (first..rest).map(Slot).collect();
        if self.fill_page(&mut page, space, &first_slots, min_keys).await? {
            return Ok(page);
        }
        let summaries = self.summaries(space).await;
        let may_have_keys = |slot: &Slot| {
            summaries.iter().any(|summary| summary.with_keys.contains(*slot))
                || !summaries.iter().any(|summary| summary.served.contains(*slot))
        };
        let other_slots: Vec<_> =
            (rest..self.inner.slots).map(Slot).filter(may_have_keys).collect();
        let is_full = self.fill_page(&mut page, space, &other_slots, min_keys).await?;
        Ok(KeyPage { next: if is_full { page.next } else { 0 }, ..page })
    }

    /// The slot of a whole database. The store's own scans look everywhere, for the keys that have yet to move.
    fn only_slot_of(&self, space: KeySpace) -> Option<Slot> {
        let KeySpace::Database(database @ ..KeySpace::DATABASES) = space else { return None };
        let layout =
            self.known_layout().filter(|it| !self.is_direct && it.current.is_whole(database))?;
        Some(self.slot(&layout.current.key(database, b"").ok()?))
    }

    /// Waits for a moment until the keys of a database stop moving: a scan would miss those that pass its cursor.
    async fn await_conversion(&self, space: KeySpace) -> Result<(), StoreError> {
        let (KeySpace::Database(database @ ..KeySpace::DATABASES), false) = (space, self.is_direct)
        else {
            return Ok(());
        };
        // Without a layout, a cursor couldn't show that it has changed.
        self.layout().await?;

        let mut layouts = self.inner.conditions.watch_layout();
        let is_still =
            layouts.wait_for(|it| it.as_ref().is_none_or(|it| !it.is_converting(database)));
        let waited = timeout(Duration::from_millis(OWNER_TIMEOUT_MS), is_still).await;
        waited.map(drop).map_err(|_| StoreError::Converting)
    }

    /// Adds the keys of these slots from the page's cursor on. Returns whether the page is full and more may follow.
    async fn fill_page(
        &self,
        page: &mut KeyPage,
        space: KeySpace,
        mut slots: &[Slot],
        min_keys: usize,
    ) -> Result<bool, StoreError> {
        let mut batch_size = SLOT_BATCH_MIN;
        while !slots.is_empty() {
            let batch = &slots[..slots.len().min(batch_size.into())];
            let from = |slot: Slot| {
                if u64::from(slot.0) == page.next >> 32 { page.next as u32 } else { 0 }
            };
            let requests: Vec<_> =
                batch.iter().map(|it| self.list(*it, space, from(*it))).collect();
            for (slot, slot_page) in batch.iter().zip(try_join_all(requests).await?) {
                page.keys.extend(slot_page.keys);
                page.next = u64::from(slot.0) << 32 | slot_page.next;
                if slot_page.next == 0 {
                    (page.next, slots) = (page.next + (1 << 32), &slots[1..]);
                }
                if page.keys.len() >= min_keys.max(1)
                    && page.next >> 32 < u64::from(self.inner.slots)
                {
                    return Ok(true);
                }
                if slot_page.next > 0 {
                    // The other slots of the batch must be queried again, so a large batch would be wasted.
                    batch_size = 1;
                    break;
                }
            }
            batch_size = SLOT_BATCH_MAX.min(2 * batch_size);
        }
        Ok(false)
    }

    /// The summary of each node. There are none if a node doesn't respond, because it may own any slot.
    pub(super) async fn summaries(&self, space: KeySpace) -> Vec<KeySummary> {
        let sent = self.send(RequestKind::Control(ControlCommand::Keys(space).into()));
        let extract = |reply| match reply {
            Reply::Control { results, unresponsive } if unresponsive.is_empty() => {
                let summary = |(_, result)| match result {
                    ControlResult::Keys(summary) => Some(*summary),
                    _ => None,
                };
                results.into_iter().map(summary).collect()
            }
            _ => None,
        };
        StoreFuture::new(sent, extract, StoreError::ReadTimeout).await.unwrap_or_default()
    }

    /// The number of keys in each key space that has any. `None` unless each slot has exactly one owner that responds.
    pub async fn key_counts(&self) -> Option<BTreeMap<KeySpace, KeyCount>> {
        let summaries = self.summaries(KeySpace::Database(0)).await;
        let has_one_owner =
            |slot| summaries.iter().filter(|summary| summary.served.contains(slot)).count() == 1;
        let mut counts = BTreeMap::<KeySpace, KeyCount>::new();
        for (space, count) in summaries.iter().flat_map(|summary| &summary.counts) {
            *counts.entry(*space).or_default() += *count;
        }
        (0..self.inner.slots).map(Slot).all(has_one_owner).then_some(counts)
    }

    /// Counts the keys of a key space.
    pub async fn count(&self, space: KeySpace) -> Result<u64, StoreError> {
        self.await_conversion(space).await?;
        if let Some(counts) = self.key_counts().await {
            return Ok(counts.get(&space).map_or(0, |count| count.keys));
        }
        let (mut cursor, mut count) = (0, 0);
        loop {
            let page = self.keys(space, cursor, 16 * DELETE_BATCH_SIZE).await?;
            (cursor, count) = (page.next, count + page.keys.len() as u64);
            if cursor == 0 {
                return Ok(count);
            }
        }
    }

    /// Deletes all keys of a key space, slot by slot. Sets `has_deleted` once some may be gone, even if it then fails.
    pub async fn clear(&self, space: KeySpace, has_deleted: &mut bool) -> Result<(), StoreError> {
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
