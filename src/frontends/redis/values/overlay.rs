//! Optimistic concurrency control: values read from their owners, plus local uncommitted writes to them. The writes
//! take effect only on commit, which fails if one of the values has changed meanwhile.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::commit::{commit, partial_write_error, read_keys};
use crate::resp::Resp;
use orbweb_client::store::Store;
use orbweb_protocol::value::{
    STEP_OVERHEAD_BYTES, StepOutcome, StoredValue, Ttl, ValueEdit, ValueGuard, ValueKey,
    ValueState, ValueStep, ValueVersion,
};

/// Maximum size of an overlay. It allows several of the largest values.
const OVERLAY_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes that the steps on one overlay may copy. A step on a large value copies all of it and blocks a thread
/// meanwhile.
const COPIED_BYTES_MAX: u64 = 512 << 20;
/// How long a command is retried while other clients keep changing its keys.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of retries without delay. After them, clients back off to let each other finish.
const IMMEDIATE_RETRIES: u32 = 2;
/// Upper bound of the random backoff.
const BACKOFF_MS_MAX: u32 = 16;

/// The keys that a client watches, with their versions at the time of `WATCH`.
pub type WatchedKeys = BTreeMap<ValueKey, ValueVersion>;

/// Returns the watched keys that are in the same slots as `keys`, and therefore guard them.
pub fn watched_in_same_slots<'w, 'k>(
    watched: &'w WatchedKeys,
    keys: impl Iterator<Item = &'k ValueKey>,
    store: &Store,
) -> Vec<(&'w ValueKey, &'w ValueVersion)> {
    let slots: BTreeSet<_> = keys.map(|key| store.slot(key)).collect();
    watched.iter().filter(|(key, _)| slots.contains(&store.slot(key))).collect()
}

/// A local copy of some values, with uncommitted writes.
#[derive(Clone, Debug, Default)]
pub struct ValueOverlay {
    keys: BTreeMap<ValueKey, OverlayEntry>,
    /// Approximate size of the keys and their values.
    size_bytes: usize,
    /// Total size of all values that steps have produced.
    copied_bytes: u64,
}

#[derive(Clone, Debug, Default)]
struct OverlayEntry {
    /// The current value in the overlay, and the version that was read.
    state: ValueState,
    /// The TTL that the writes have set; `None` if the key wasn't written.
    written: Option<Ttl>,
}

impl ValueOverlay {
    /// Whether a key hasn't been loaded yet.
    pub fn is_missing(&self, key: &ValueKey) -> bool {
        !self.keys.contains_key(key)
    }

    /// Loads those of the keys that are missing.
    pub fn load<'a>(
        &mut self,
        store: &Store,
        keys: impl IntoIterator<Item = &'a ValueKey>,
    ) -> impl Future<Output = Result<(), Resp>> {
        self.read(store, keys, true)
    }

    /// Like [`Self::load`], but loads only versions, for keys that only guard the commit. No step may run afterwards.
    pub fn load_versions<'a>(
        &mut self,
        store: &Store,
        keys: impl IntoIterator<Item = &'a ValueKey>,
    ) -> impl Future<Output = Result<(), Resp>> {
        self.read(store, keys, false)
    }

    fn read<'a>(
        &mut self,
        store: &Store,
        keys: impl IntoIterator<Item = &'a ValueKey>,
        needs_bytes: bool,
    ) -> impl Future<Output = Result<(), Resp>> {
        let missing_keys: BTreeSet<_> =
            keys.into_iter().filter(|key| self.is_missing(key)).collect();
        let missing_keys = missing_keys.into_iter().cloned().collect();
        read_keys(store, missing_keys, needs_bytes, move |key, state| {
            let state = if needs_bytes { state } else { ValueState { value: None, ..state } };
            self.size_bytes += STEP_OVERHEAD_BYTES + key.name().len() + value_len(&state);
            self.keys.insert(key, OverlayEntry { state, written: None });
            self.check_size()
        })
    }

    pub(super) fn check_size(&self) -> Result<(), Resp> {
        if self.copied_bytes > COPIED_BYTES_MAX {
            let text = format!("ERR the commands copy more than {COPIED_BYTES_MAX} bytes together");
            return Err(Resp::error(text));
        }
        let text = || format!("ERR the keys and values exceed {OVERLAY_BYTES_MAX} bytes");
        (self.size_bytes <= OVERLAY_BYTES_MAX).then_some(()).ok_or_else(|| Resp::error(text()))
    }

    /// The value of a loaded key.
    pub fn value(&self, key: &ValueKey) -> Option<&StoredValue> {
        self.keys.get(key)?.state.value.as_ref()
    }

    /// Whether a key was loaded with the version that a guard expects.
    pub(super) fn satisfies(&self, guard: &ValueGuard) -> bool {
        self.keys
            .get(&guard.key)
            .is_some_and(|key| !key.state.version.has_changed_since(&guard.version))
    }

    /// Whether a watched key was loaded with a different version.
    pub fn conflicts_with(&self, watched: &WatchedKeys) -> bool {
        let differs = |(key, read): (_, &OverlayEntry)| {
            watched.get(key).is_some_and(|it| read.state.version.has_changed_since(it))
        };
        self.keys.iter().any(differs)
    }

    /// The keys that were written.
    pub fn written(&self) -> impl Iterator<Item = &ValueKey> {
        self.keys.iter().filter(|(_, it)| it.written.is_some()).map(|(key, _)| key)
    }

    /// Whether a key was written.
    pub(super) fn has_written(&self, key: &ValueKey) -> bool {
        self.keys.get(key).is_some_and(|it| it.written.is_some())
    }

    /// Approximate size of the keys and values in bytes.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Runs a step. A key that wasn't loaded is treated as one that never existed.
    pub fn run(&mut self, step: &ValueStep) -> StepOutcome {
        let key = self.keys.entry(step.key.clone()).or_default();
        self.size_bytes -= value_len(&key.state);
        let outcome = step.run(&mut key.state.value);
        self.size_bytes += value_len(&key.state);
        if step.writes() && outcome.is_done() {
            self.copied_bytes +=
                if step.edit.may_grow() { value_len(&key.state) as u64 } else { 0 };
            key.written = Some(match step.edit {
                ValueEdit::Set(_, ttl) | ValueEdit::SetTtl(ttl) if ttl != Ttl::Unchanged => ttl,
                _ if outcome.previous.is_none() => Ttl::Infinite,
                _ => key.written.unwrap_or(Ttl::Unchanged),
            });
        }
        outcome
    }

    /// Commits the writes on the owners. Returns `false` and writes nothing if a loaded key has changed.
    pub async fn commit(self, store: &Store) -> Result<bool, Resp> {
        self.check_size()?;
        let (mut guards, mut steps) = (Vec::new(), Vec::new());
        for (key, OverlayEntry { state, written }) in self.keys {
            guards.push(ValueGuard { key: key.clone(), version: state.version });
            if let Some(ttl) = written {
                let edit = state.value.map(|value| ValueEdit::Set(value.bytes, ttl));
                steps.push(ValueStep::new(key, edit.unwrap_or(ValueEdit::Delete)));
            }
        }
        // A single read is already linearizable and needs no validation.
        if steps.is_empty() && guards.len() <= 1 {
            return Ok(true);
        }
        let Some(outcomes) = commit(store, guards, steps).await? else { return Ok(false) };
        let failed = outcomes.into_iter().find_map(Result::err);
        failed.map_or(Ok(true), |error| Err(partial_write_error(error)))
    }
}

fn value_len(state: &ValueState) -> usize {
    state.value.as_ref().map_or(0, |value| value.bytes.len())
}

/// The retry state of a command whose keys other clients keep changing.
#[derive(Debug, Default)]
pub struct ConflictRetry {
    failures: u32,
    first_failure: Option<Instant>,
}

impl ConflictRetry {
    /// Waits before the next attempt. Fails once the conflict timeout has expired.
    pub async fn backoff(&mut self) -> Result<(), Resp> {
        if self.first_failure.get_or_insert_with(Instant::now).elapsed() > CONFLICT_TIMEOUT {
            let text = "TRYAGAIN other clients keep changing the keys; nothing was written";
            return Err(Resp::static_error(text));
        }
        self.failures += 1;
        if self.failures > IMMEDIATE_RETRIES {
            let backoff_ms = rand::random_range(0..self.failures.min(BACKOFF_MS_MAX));
            sleep(Duration::from_millis(backoff_ms.into())).await;
        }
        Ok(())
    }
}
