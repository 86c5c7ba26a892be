//! Values that were read from their owners, and the changes that commands have made to them here. The changes count only
//! once they are committed, and that fails if one of the values has changed meanwhile.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::commit::{commit, in_part, read_keys};
use crate::protocol::value::{
    Lifespan, STEP_BYTES, StepOutcome, StoredValue, ValueEdit, ValueGuard, ValueKey, ValueState,
    ValueStep, ValueVersion,
};
use crate::redis::resp::Resp;
use crate::store::Store;

/// Bytes of an overlay. It has room for several of the largest values.
const OVERLAY_BYTES_MAX: usize = 64 << 20;
/// Bytes that the steps on one overlay may copy. A step on a long value copies all of it, and holds a thread meanwhile.
const COPIED_BYTES_MAX: u64 = 512 << 20;
/// For so long, a command is tried again while others change its keys.
const CONTENDED_MAX: Duration = Duration::from_secs(5);
/// So many tries follow each other at once. After them, clients make way for each other by pauses.
const EAGER_TRIES: u32 = 2;
/// The longest of these pauses.
const PAUSE_MS_MAX: u32 = 16;

/// The keys that a client watches, with the versions that they had then.
pub type WatchedKeys = BTreeMap<ValueKey, ValueVersion>;

/// The watched keys that guard these keys: those in the same slots.
pub fn watched_beside<'w, 'k>(
    watched: &'w WatchedKeys,
    keys: impl Iterator<Item = &'k ValueKey>,
    store: &Store,
) -> Vec<(&'w ValueKey, &'w ValueVersion)> {
    let slots: BTreeSet<_> = keys.map(|key| store.slot(key)).collect();
    watched.iter().filter(|(key, _)| slots.contains(&store.slot(key))).collect()
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct ValueOverlay {
    keys: BTreeMap<ValueKey, OverlaidKey>,
    /// Roughly the bytes of the keys and their values.
    bytes: usize,
    /// The bytes of all values that steps have made.
    copied_bytes: u64,
}

#[derive(Clone, Debug, Default)]
struct OverlaidKey {
    /// The value as it is now, and the version that was read.
    state: ValueState,
    /// The end that the changes have given it; `None` = there was no change.
    written: Option<Lifespan>,
}

impl ValueOverlay {
    /// Whether a key wasn't read yet.
    pub fn lacks(&self, key: &ValueKey) -> bool {
        !self.keys.contains_key(key)
    }

    /// Reads those of these keys that it lacks.
    pub fn load<'a>(
        &mut self,
        store: &Store,
        keys: impl IntoIterator<Item = &'a ValueKey>,
    ) -> impl Future<Output = Result<(), Resp>> {
        self.read(store, keys, |state| state)
    }

    /// The same without their values, for keys that only guard the commit. No step may run after this.
    pub fn load_versions<'a>(
        &mut self,
        store: &Store,
        keys: impl IntoIterator<Item = &'a ValueKey>,
    ) -> impl Future<Output = Result<(), Resp>> {
        self.read(store, keys, |state| ValueState { value: None, ..state })
    }

    fn read<'a>(
        &mut self,
        store: &Store,
        keys: impl IntoIterator<Item = &'a ValueKey>,
        kept: fn(ValueState) -> ValueState,
    ) -> impl Future<Output = Result<(), Resp>> {
        let lacking: BTreeSet<_> = keys.into_iter().filter(|key| self.lacks(key)).collect();
        let lacking = lacking.into_iter().cloned().collect();
        read_keys(store, lacking, move |key, state| {
            let state = kept(state);
            self.bytes += STEP_BYTES + key.name().len() + length(&state);
            self.keys.insert(key, OverlaidKey { state, written: None });
            self.check_size()
        })
    }

    pub(super) fn check_size(&self) -> Result<(), Resp> {
        if self.copied_bytes > COPIED_BYTES_MAX {
            let text = format!("ERR the commands copy more than {COPIED_BYTES_MAX} bytes together");
            return Err(Resp::error(text));
        }
        let text = || format!("ERR the keys and values have more than {OVERLAY_BYTES_MAX} bytes");
        (self.bytes <= OVERLAY_BYTES_MAX).then_some(()).ok_or_else(|| Resp::error(text()))
    }

    /// The value of a key that was read.
    pub fn value(&self, key: &ValueKey) -> Option<&StoredValue> {
        self.keys.get(key)?.state.value.as_ref()
    }

    /// Whether a key was read in the version that a guard wants.
    pub(super) fn satisfies(&self, guard: &ValueGuard) -> bool {
        self.keys.get(&guard.key).is_some_and(|key| key.state.version == guard.version)
    }

    /// Whether one of these keys was read in another version.
    pub fn contradicts(&self, watched: &WatchedKeys) -> bool {
        let differs = |(key, read): (_, &OverlaidKey)| {
            watched.get(key).is_some_and(|it| *it != read.state.version)
        };
        self.keys.iter().any(differs)
    }

    /// The keys that were changed.
    pub fn written(&self) -> impl Iterator<Item = &ValueKey> {
        self.keys.iter().filter(|(_, it)| it.written.is_some()).map(|(key, _)| key)
    }

    /// Whether a key was changed.
    pub(super) fn has_written(&self, key: &ValueKey) -> bool {
        self.keys.get(key).is_some_and(|it| it.written.is_some())
    }

    /// Roughly the bytes of its keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Runs a step. A key that was not read counts as one that never had a value.
    pub fn run(&mut self, step: &ValueStep) -> StepOutcome {
        let key = self.keys.entry(step.key.clone()).or_default();
        self.bytes -= length(&key.state);
        let outcome = step.run(&mut key.state.value);
        self.bytes += length(&key.state);
        if step.writes() && outcome.is_done() {
            self.copied_bytes += if step.edit.adds() { length(&key.state) as u64 } else { 0 };
            key.written = Some(match step.edit {
                ValueEdit::Set(_, end) | ValueEdit::End(end) if end != Lifespan::Unchanged => end,
                _ if outcome.before.is_none() => Lifespan::Endless,
                _ => key.written.unwrap_or(Lifespan::Unchanged),
            });
        }
        outcome
    }

    /// Has the owners make the changes. Returns `false` if a key that was read has changed, and then nothing is written.
    pub async fn commit(self, store: &Store) -> Result<bool, Resp> {
        self.check_size()?;
        let (mut guards, mut steps) = (Vec::new(), Vec::new());
        for (key, OverlaidKey { state, written }) in self.keys {
            guards.push(ValueGuard { key: key.clone(), version: state.version });
            if let Some(lifespan) = written {
                let edit = state.value.map(|value| ValueEdit::Set(value.bytes, lifespan));
                steps.push(ValueStep::new(key, edit.unwrap_or(ValueEdit::Delete)));
            }
        }
        // One read alone is true for the moment in which it was made.
        if steps.is_empty() && guards.len() <= 1 {
            return Ok(true);
        }
        let Some(outcomes) = commit(store, guards, steps).await? else { return Ok(false) };
        let failed = outcomes.into_iter().find_map(Result::err);
        failed.map_or(Ok(true), |error| Err(in_part(error)))
    }
}

fn length(state: &ValueState) -> usize {
    state.value.as_ref().map_or(0, |value| value.bytes.len())
}

/// Counts the tries of a command whose keys others change.
#[derive(Debug, Default)]
pub struct ContendedTries {
    failed: u32,
    first_failure: Option<Instant>,
}

impl ContendedTries {
    /// Waits for the time of the next try. Fails if there were enough.
    pub async fn again(&mut self) -> Result<(), Resp> {
        if self.first_failure.get_or_insert_with(Instant::now).elapsed() > CONTENDED_MAX {
            let text = "TRYAGAIN other clients keep changing the keys; nothing was written";
            return Err(Resp::fixed_error(text));
        }
        self.failed += 1;
        if self.failed > EAGER_TRIES {
            let pause_ms = rand::random_range(0..self.failed.min(PAUSE_MS_MAX));
            sleep(Duration::from_millis(pause_ms.into())).await;
        }
        Ok(())
    }
}
