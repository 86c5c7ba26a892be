//! The layout as state of the cluster: how a node learns it, and how a new cluster gets one.
//!
//! A slot may store a copy of the layout as a value, its *fence*. The slot's owner then refuses the keys that this layout
//! places elsewhere, so a node with an outdated layout can't get a wrong result. The copy in slot 0 decides which layout
//! is next. A conversion fences every slot. The slots of whole databases have a fence from the start, so the layout
//! survives for as long as any of their data does.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep};

use super::{Store, StoreError};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::OWNER_TIMEOUT_MS;
use orbweb_protocol::value::{
    ClusterLayout, KeySpace, Layout, Transaction, Ttl, ValueEdit, ValueGuard, ValueKey, ValueState,
    ValueStep, ValueVersion,
};
use orbweb_runtime::tasks::lock;

/// The slot whose fence decides.
pub(super) const FIRST_SLOT: Slot = Slot(0);
/// How many fences a node reads to learn the layout. One is enough: owners refuse an outdated layout.
const FENCES_READ_MAX: usize = 16;
/// How long a node waits before it asks again whether the cluster has keys, or whether a key has moved.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// What a node needs to read and write fences.
#[derive(Debug)]
pub(super) struct LayoutState {
    configured: Layout,
    /// Held while the node asks the cluster for its layout.
    asking: tokio::sync::Mutex<()>,
    /// For each slot, the smallest number whose digits hash to it.
    tags: OnceLock<Vec<u32>>,
    /// The fences that are known to have the layout with this version.
    fences: Mutex<(u64, BTreeMap<Slot, ValueVersion>)>,
}

impl LayoutState {
    pub(super) fn new(configured: Layout) -> Self {
        Self {
            configured,
            asking: Default::default(),
            tags: OnceLock::new(),
            fences: Mutex::default(),
        }
    }
}

impl Store {
    /// The layout of the cluster. Callers place their keys with it. It stays valid after a change: requests then go to
    /// the keys' new slots, or fail with [`StoreError::LayoutChanged`] if these are several.
    pub async fn layout(&self) -> Result<Arc<ClusterLayout>, StoreError> {
        let deadline = Instant::now() + Duration::from_millis(OWNER_TIMEOUT_MS);
        loop {
            if let Some(layout) = self.known_layout() {
                return Ok(layout);
            }
            let _asking = self.inner.layout.asking.lock().await;
            match self.known_layout() {
                Some(_) => {}
                None if Instant::now() >= deadline => return Err(StoreError::ReadTimeout),
                None => {
                    Box::pin(self.direct().ask_for_layout()).await.map_err(|error| match error {
                        // The caller's own request wasn't sent.
                        StoreError::OutcomeUnknown => StoreError::ReadTimeout,
                        error => error,
                    })?
                }
            }
        }
    }

    /// The layout, unless this node has yet to learn it.
    pub fn known_layout(&self) -> Option<Arc<ClusterLayout>> {
        self.inner.conditions.layout()
    }

    /// A number that grows whenever this node learns of another layout.
    pub fn layout_changes(&self) -> u64 {
        self.inner.conditions.layout_changes()
    }

    /// Reads the layout, or gives the cluster its first one. Does neither while it is unknown whether there are keys.
    async fn ask_for_layout(&self) -> Result<(), StoreError> {
        let (configured, slots) =
            (&self.inner.layout.configured, || (0..self.inner.slots).map(Slot));
        // This comes first, because slots aren't served for a moment after the cluster's first request for a value.
        let summaries = self.summaries(KeySpace::LAYOUT).await;
        let fenced = slots().filter(|slot| summaries.iter().any(|it| it.with_keys.contains(*slot)));
        let fences =
            join_all(fenced.take(FENCES_READ_MAX).map(|slot| self.read(self.fence_key(slot))))
                .await;
        for state in fences.iter().flatten() {
            self.adopt_fence(state);
        }
        let is_released_data =
            |space: &KeySpace| space.is_database() || *space == KeySpace::GROUP_MARKERS;
        let first = if self.known_layout().is_some() {
            return Ok(());
        } else if let Some(error) = fences.into_iter().find_map(Result::err) {
            return Err(error);
        } else if summaries.iter().any(|summary| summary.counts.keys().any(is_released_data)) {
            ClusterLayout::inherited(configured)
        } else if slots().all(|slot| summaries.iter().any(|it| it.served.contains(slot))) {
            ClusterLayout::new(configured.clone())
        } else {
            if !self.adopt_fence(&self.read(self.fence_key(FIRST_SLOT)).await?) {
                sleep(RETRY_INTERVAL).await;
            }
            return Ok(());
        };
        if !self.write_fence(FIRST_SLOT, ValueVersion::ABSENT, &first).await? {
            self.adopt_fence(&self.read(self.fence_key(FIRST_SLOT)).await?);
            return Ok(());
        }
        let databases = (0..KeySpace::DATABASES).filter(|it| !first.current.is_sharded(*it));
        let keys = databases.flat_map(|database| first.current.key(database, b""));
        try_join_all(
            keys.map(|key| self.write_fence(self.slot(&key), ValueVersion::ABSENT, &first)),
        )
        .await?;
        self.inner.conditions.adopt_layout(first);
        Ok(())
    }

    /// Adopts the layout in a fence, if it is later. Returns whether there is a fence.
    pub(super) fn adopt_fence(&self, state: &ValueState) -> bool {
        let layout = state.value.as_ref().and_then(|value| ClusterLayout::decode(&value.bytes));
        layout.map(|layout| self.inner.conditions.adopt_layout(layout)).is_some()
    }

    /// Returns false if the fence no longer has this version.
    pub(super) async fn write_fence(
        &self,
        slot: Slot,
        version: ValueVersion,
        layout: &ClusterLayout,
    ) -> Result<bool, StoreError> {
        let mut transaction = Transaction::from(ValueStep::new(
            self.fence_key(slot),
            ValueEdit::Set(layout.encode(), Ttl::Infinite),
        ));
        transaction.guards.push(ValueGuard { key: self.fence_key(slot), version });
        Ok(self.run(transaction).await?.is_some())
    }

    /// Makes a layout the fence of a slot, and returns a guard that holds for as long as it is. If the slot has a later
    /// one, this node adopts that, and the call fails.
    pub(super) async fn fence(
        &self,
        slot: Slot,
        layout: &ClusterLayout,
    ) -> Result<ValueGuard, StoreError> {
        let (key, fences) = (self.fence_key(slot), &self.inner.layout.fences);
        let cached = Some(lock(fences))
            .filter(|it| it.0 == layout.version)
            .and_then(|it| it.1.get(&slot).copied());
        if let Some(version) = cached {
            return Ok(ValueGuard { key, version });
        }
        loop {
            let state = self.read(key.clone()).await?;
            let guard = ValueGuard { key: key.clone(), version: guard_version(&state) };
            match state.value.and_then(|value| ClusterLayout::decode(&value.bytes)) {
                Some(stored) if stored.supersedes(layout) => {
                    self.inner.conditions.adopt_layout(stored);
                    return Err(StoreError::LayoutChanged);
                }
                // This write follows all earlier ones of this node to the slot, so their refusals have arrived.
                Some(stored) if stored == *layout => {
                    if self
                        .run(Transaction { guards: vec![guard.clone()], ..Default::default() })
                        .await?
                        .is_some()
                    {
                        let mut fences = lock(fences);
                        if fences.0 != layout.version {
                            *fences = (layout.version, BTreeMap::new());
                        }
                        fences.1.insert(slot, guard.version);
                        return Ok(guard);
                    }
                }
                _ => drop(self.write_fence(slot, guard.version, layout).await?),
            }
        }
    }

    /// Makes the next call of [`Self::fence`] read the slot again.
    pub(super) fn forget_fence(&self, slot: Slot) {
        lock(&self.inner.layout.fences).1.remove(&slot);
    }

    pub(super) fn fence_key(&self, slot: Slot) -> ValueKey {
        self.key_in_slot(KeySpace::LAYOUT, slot, "")
    }

    /// A key in any slot: a hash tag, followed by a short suffix.
    pub fn key_in_slot(&self, space: KeySpace, slot: Slot, suffix: &str) -> ValueKey {
        let slots = self.inner.slots;
        let tags = self.inner.layout.tags.get_or_init(|| {
            let (mut tags, mut missing) = (vec![u32::MAX; slots.into()], slots);
            for number in 0_u32.. {
                let tag = &mut tags[Slot::for_bytes(&digits(number), slots).index()];
                missing -= u16::from(*tag == u32::MAX);
                *tag = number.min(*tag);
                if missing == 0 {
                    break;
                }
            }
            tags
        });
        let name = [b"{", &digits(tags[slot.index()])[..], b"}", suffix.as_bytes()].concat();
        ValueKey::new(space, &name).expect("a short name")
    }
}

/// The octal digits of a number, lowest first.
fn digits(number: u32) -> [u8; 8] {
    std::array::from_fn(|place| b'0' + (number >> (3 * place) & 7) as u8)
}

/// The version for a guard on a key that is never deleted while the guard matters. Other keys then can't make it fail.
pub(super) fn guard_version(state: &ValueState) -> ValueVersion {
    if state.version.exists { state.version } else { ValueVersion::ABSENT }
}
