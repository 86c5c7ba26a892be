//! Changes the layout of a running cluster. The owner of the first slot does the work, so the next owner continues it:
//! it fences all slots, moves the keys that no client has needed yet, and then fences all slots with the final layout.
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::time::{sleep, timeout};

use super::layout::{FIRST_SLOT, guard_version};
use super::{Store, StoreError};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::msgpack;
use orbweb_protocol::value::{
    ClusterLayout, KeySpace, Layout, Transaction, Ttl, ValueEdit, ValueKey, ValueStep,
};

/// How many keys are listed and moved at once.
pub(super) const PAGE_KEYS: usize = 2_048;
/// How many slots are fenced concurrently.
const CONCURRENT_FENCES: usize = 64;
/// How often a node checks whether it must continue a conversion.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often the owner of the first slot reads its fence. A node may start a conversion, and die before it has gossiped
/// the layout.
const FENCE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Why a layout wasn't changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum LayoutChangeError {
    /// A request has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Keys are still moving to another layout.
    #[error("a conversion is running: wait for it, or go back to the layout from before it")]
    Converting,
}

/// How far a conversion is.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ConversionProgress {
    /// The [`ClusterLayout::version`] of the conversion.
    version: u64,
    /// The database, and the cursor in it, from which keys are yet to be listed.
    next: (u8, u64),
    /// How many keys have been moved, besides those that clients have needed first.
    pub keys_done: u64,
    /// How many keys the affected databases had at the start.
    pub keys: u64,
    /// Why the last attempt has failed, if it has.
    pub error: Option<String>,
}

impl Store {
    /// The layout according to the slot that decides, which may be ahead of this node.
    pub async fn latest_layout(&self) -> Result<Arc<ClusterLayout>, StoreError> {
        self.adopt_fence(&self.read(self.fence_key(FIRST_SLOT)).await?);
        self.layout().await
    }

    /// Starts the conversion to a layout, unless the cluster has it or is converting to it. A running conversion can be
    /// reversed.
    pub async fn change_layout(&self, wanted: Layout) -> Result<(), LayoutChangeError> {
        loop {
            self.layout().await?;
            let fence = self.read(self.fence_key(FIRST_SLOT)).await?;
            self.adopt_fence(&fence);
            let layout = self.layout().await?;
            if layout.current == wanted {
                return Ok(());
            } else if layout.previous.as_ref().is_some_and(|previous| *previous != wanted) {
                return Err(LayoutChangeError::Converting);
            }
            if layout.is_inherited() {
                // Each key then has one place from which the conversion takes it.
                for group in layout.current.groups().ids() {
                    self.direct().complete_group(&layout, group).await?;
                }
            }
            let converting = layout.converting_to(wanted.clone());
            if self.write_fence(FIRST_SLOT, guard_version(&fence), &converting).await? {
                self.inner.conditions.adopt_layout(converting);
            }
        }
    }

    /// The progress of the conversion to a layout. It is empty until all slots are fenced.
    pub async fn conversion_progress(
        &self,
        layout: &ClusterLayout,
    ) -> Result<ConversionProgress, StoreError> {
        let stored = self.read(self.progress_key()).await?.value;
        let stored =
            stored.and_then(|value| msgpack::decode::<ConversionProgress>(&value.bytes).ok());
        let start = ConversionProgress { version: layout.version, ..Default::default() };
        Ok(stored.filter(|progress| progress.version == layout.version).unwrap_or(start))
    }

    /// Does the work of each conversion while this node owns the first slot. It never returns.
    pub(super) async fn run_conversions(&self) {
        let (direct, mut layouts) = (self.direct(), self.inner.conditions.watch_layout());
        loop {
            let converting = layouts.borrow_and_update().clone().filter(|it| it.previous.is_some());
            let Some(layout) = converting else {
                let is_unchanged = timeout(FENCE_CHECK_INTERVAL, layouts.changed()).await.is_err();
                if is_unchanged && self.known_layout().is_some() && self.owns(FIRST_SLOT) {
                    let _retried = Box::pin(direct.latest_layout()).await;
                }
                continue;
            };
            if self.owns(FIRST_SLOT) {
                match Box::pin(direct.convert(&layout)).await {
                    Ok(()) | Err(StoreError::LayoutChanged) => {}
                    Err(error) => direct.report_failure(&layout, error).await,
                }
            }
            tokio::select! {
                _ = layouts.changed() => {}
                () = sleep(RETRY_INTERVAL) => {}
            }
        }
    }

    async fn convert(&self, layout: &ClusterLayout) -> Result<(), StoreError> {
        self.fence_all(layout).await?;
        let mut progress = self.conversion_progress(layout).await?;
        let is_converting = |database: &u8| layout.is_converting(*database);
        if progress.keys == 0 {
            let counts = self.key_counts().await.unwrap_or_default();
            let spaces = (0..KeySpace::DATABASES).filter(is_converting).map(KeySpace::Database);
            progress.keys =
                spaces.filter_map(|space| counts.get(&space)).map(|count| count.keys).sum();
        }
        while let Some(database) = (progress.next.0..KeySpace::DATABASES).find(is_converting) {
            if !self.owns(FIRST_SLOT) || self.known_layout().as_deref() != Some(layout) {
                return Ok(());
            }
            let cursor = if progress.next.0 == database { progress.next.1 } else { 0 };
            let page = self.keys(KeySpace::Database(database), cursor, PAGE_KEYS).await?;
            progress.keys_done += self.move_misplaced(layout, page.keys).await?;
            (progress.next, progress.error) =
                ((database + u8::from(page.next == 0), page.next), None);
            self.store_progress(&progress).await?;
        }
        // A reversal starts from the first slot, too, so only one of them succeeds.
        let converted = layout.converted();
        if self
            .write_fence(FIRST_SLOT, self.fence(FIRST_SLOT, layout).await?.version, &converted)
            .await?
        {
            self.inner.conditions.adopt_layout(converted.clone());
            self.fence_all(&converted).await?;
            return self.delete_counters(&converted).await;
        }
        self.forget_fence(FIRST_SLOT);
        Ok(())
    }

    async fn fence_all(&self, layout: &ClusterLayout) -> Result<(), StoreError> {
        let fences = stream::iter(0..self.inner.slots).map(|slot| self.fence(Slot(slot), layout));
        fences
            .buffer_unordered(CONCURRENT_FENCES)
            .try_for_each(|_| std::future::ready(Ok(())))
            .await
    }

    /// Deletes what the conversion has stored. The fences keep the next conversion's counters from being deleted.
    async fn delete_counters(&self, layout: &ClusterLayout) -> Result<(), StoreError> {
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            let mut page = self.keys(KeySpace::LAYOUT, from, PAGE_KEYS).await?;
            page.keys.retain(|key| !key.is_layout());
            let by_slot = page.keys.chunk_by(|one, other| self.slot(one) == self.slot(other));
            try_join_all(by_slot.map(|keys| self.delete_fenced(keys, layout)).collect::<Vec<_>>())
                .await?;
            cursor = Some(page.next).filter(|next| *next > 0);
        }
        Ok(())
    }

    async fn delete_fenced(
        &self,
        keys: &[ValueKey],
        layout: &ClusterLayout,
    ) -> Result<(), StoreError> {
        let guards = vec![self.fence(self.slot(&keys[0]), layout).await?];
        let steps = keys.iter().map(|key| ValueStep::new(key.clone(), ValueEdit::Delete)).collect();
        self.run(Transaction { guards, steps }).await.map(drop)
    }

    async fn report_failure(&self, layout: &ClusterLayout, error: StoreError) {
        let error = error.to_string();
        match self.conversion_progress(layout).await {
            Ok(progress) if progress.error.as_ref() != Some(&error) => {
                tracing::warn!(error, "values.conversion_waits");
                let _retried = self
                    .store_progress(&ConversionProgress { error: Some(error), ..progress })
                    .await;
            }
            _ => {}
        }
    }

    async fn store_progress(&self, progress: &ConversionProgress) -> Result<(), StoreError> {
        let bytes = rmp_serde::to_vec(progress).unwrap_or_default().into();
        self.run_step(ValueStep::new(self.progress_key(), ValueEdit::Set(bytes, Ttl::Infinite)))
            .await
            .map(drop)
    }

    fn progress_key(&self) -> ValueKey {
        self.key_in_slot(KeySpace::LAYOUT, FIRST_SLOT, "progress")
    }
}
