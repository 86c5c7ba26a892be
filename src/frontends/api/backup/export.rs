//! Collects the next entries of a backup from the owners of the slots, in slot order.
use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::Instant;

use crate::Api;
use crate::error::ApiError;
use crate::owners::unexpected_reply;
use orbweb_protocol::backup::api::{BackupRequest, BackupResponse};
use orbweb_protocol::backup::{Cursor, Entry, ExportPage, ExportQuery, PAGE_BYTES};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::{Query, Response};

/// How many slots are queried at once. Only small ones return their entries then, which bounds the memory.
const SLOTS_AT_ONCE: u16 = 32;
/// Once a response has this size, no more pages are requested for it.
const RESPONSE_BYTES: usize = 2 * PAGE_BYTES;
/// The same for its age, so that the command can show progress.
const RESPONSE_TIME: Duration = Duration::from_millis(500);

impl Api {
    pub(super) async fn export(&self, start: BackupRequest) -> Result<BackupResponse, ApiError> {
        let (slots, started_at) = (self.backups.slots, Instant::now());
        if start.slot >= slots {
            return Err(ApiError::BadRequest(format!("the cluster has only {slots} slots")));
        }
        let (mut entries, mut changed_slots, mut bytes) = (Vec::new(), Vec::new(), 0);
        // The first pages of the next slots; `None` for a large slot.
        let mut prefetched = VecDeque::new();
        let (mut next, mut is_full) = (Some(start), false);
        while let Some(BackupRequest { slot, from }) = next.clone() {
            let is_start = from == Cursor::Start;
            if is_start && prefetched.is_empty() && !is_full {
                prefetched = self.read_small_slots(slot).await?;
            }
            let page = match is_start.then(|| prefetched.pop_front()).flatten().flatten() {
                Some(page) => page,
                None if is_full => break,
                None => self.read_page(slot, from, false).await?,
            };
            bytes += page.entries.iter().map(Entry::size_bytes).sum::<usize>();
            is_full = bytes >= RESPONSE_BYTES || started_at.elapsed() >= RESPONSE_TIME;
            entries.extend(page.entries);
            changed_slots.extend(page.values_changed.then_some(slot));
            next = match page.next {
                Some(from) => Some(BackupRequest { slot, from }),
                None if slot + 1 == slots => None,
                None => Some(BackupRequest { slot: slot + 1, from: Cursor::Start }),
            };
        }
        Ok(BackupResponse { slots, entries, changed_slots, next })
    }

    /// The first page of each of some slots; `None` if the slot is large.
    async fn read_small_slots(&self, first: u16) -> Result<VecDeque<Option<ExportPage>>, ApiError> {
        let slots = first..self.backups.slots.min(first.saturating_add(SLOTS_AT_ONCE));
        let pages =
            try_join_all(slots.map(|slot| self.read_page(slot, Cursor::Start, true))).await?;
        let if_small = |page: ExportPage| (page.next != Some(Cursor::Start)).then_some(page);
        Ok(pages.into_iter().map(if_small).collect())
    }

    async fn read_page(
        &self,
        slot: u16,
        from: Cursor,
        only_if_small: bool,
    ) -> Result<ExportPage, ApiError> {
        let query = Query::Export(Box::new(ExportQuery { slot: Slot(slot), from, only_if_small }));
        match &*self.owners.read(Channel::anonymous(), ChannelOptions::default(), query).await? {
            Response::Export(page) => Ok(ExportPage::clone(page)),
            response => Err(unexpected_reply(response)),
        }
    }
}
