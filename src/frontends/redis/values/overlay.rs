//! The view that a script or a read-modify-write command has of its keys: the values that were read, with its own
//! writes. An overlay decides nothing about how they are stored. It records the edits, and the owner executes these like
//! any others, unless a value that was read has changed meanwhile.
mod database;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::OpResult;
use super::commit::{commit, partial_write_error, read_keys};
use crate::errors::WRONG_TYPE;
use crate::remote::OwnedSlot;
use crate::resp::Resp;
use orbweb_client::store::Store;
use orbweb_protocol::collection::{
    Collection, CollectionKind, CollectionOp, ListOp, MemberChange, MemberStamp, PAGE_BYTES, Pair,
};
use orbweb_protocol::value::{
    PatchLog, STEP_OVERHEAD_BYTES, StepOutcome, StepStatus, StoredValue, Transaction, Ttl,
    ValueEdit, ValueGuard, ValueKey, ValueState, ValueStep, ValueVersion,
};

/// Maximum size of an overlay that is read from other nodes. It allows several of the largest values.
const OVERLAY_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes that the steps on one overlay may copy. A read after a patch may copy the whole value, and blocks a
/// thread meanwhile.
const COPIED_BYTES_MAX: u64 = 2 << 30;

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
    /// On the owner's node, keys are loaded when they are used.
    slot: Option<OwnedSlot>,
    /// A key of each database whose stored keys are all deleted in one step.
    flushed: Vec<ValueKey>,
}

#[derive(Clone, Debug, Default)]
struct OverlayEntry {
    /// The current value in the overlay, and the version that was read.
    state: ValueState,
    /// The changes of its string, which `state` may not have yet.
    patches: PatchLog,
    /// The edits that have changed it, each without its condition.
    edits: Vec<ValueEdit>,
    /// Whether the result depends on the value that was read.
    is_guarded: bool,
}

impl OverlayEntry {
    fn read(state: ValueState) -> Self {
        Self { state, is_guarded: true, ..Self::default() }
    }

    /// The length of its string.
    fn len(&self) -> usize {
        self.state.value.as_ref().map_or(0, |value| self.patches.len_of(value))
    }

    /// Brings its string up to date, and returns how many bytes that may have copied.
    fn apply_patches(&mut self) -> u64 {
        let copied = if self.patches.has_pending() { self.len() } else { 0 };
        self.patches.apply(&mut self.state.value);
        copied as u64
    }

    fn record(&mut self, edit: ValueEdit) {
        if matches!(edit, ValueEdit::Delete | ValueEdit::Set(_, Ttl::Infinite | Ttl::Ms(_))) {
            self.edits.clear();
        }
        // For a second edit of a collection, the owner would have to apply the first one to a copy.
        if let (Some(ValueEdit::Collection(last)), ValueEdit::Collection(next)) =
            (self.edits.last_mut(), &edit)
            && let CollectionOp::List(ListOp::Push { end, elements, .. }) = &mut **last
            && let CollectionOp::List(ListOp::Push { end: next_end, elements: more, .. }) = &**next
            && end == next_end
        {
            return elements.extend_from_slice(more);
        }
        self.edits.push(edit);
    }

    /// Deletes the value, whatever it was, and returns its size.
    fn delete(&mut self) -> usize {
        let len = self.len();
        self.state.value = None;
        self.patches = PatchLog::default();
        self.record(ValueEdit::Delete);
        len
    }

    /// The edits that give another key this value, except for its TTL. This one is stored under `key`.
    fn edits_to_copy(&self, key: &ValueKey, value: &StoredValue) -> Vec<ValueEdit> {
        let start = match self.edits.first() {
            _ if value.kind().is_none() => {
                return vec![ValueEdit::Set(value.bytes.clone(), Ttl::Infinite)];
            }
            Some(ValueEdit::Delete | ValueEdit::CopyCollection(_)) => None,
            _ if self.state.version.exists => Some(ValueEdit::CopyCollection(key.clone())),
            _ => Some(ValueEdit::Delete),
        };
        start.into_iter().chain(self.edits.iter().cloned()).collect()
    }
}

impl ValueOverlay {
    /// Creates an overlay on a slot that this node owns.
    pub(crate) fn on_slot(slot: OwnedSlot) -> Self {
        Self { slot: Some(slot), ..Self::default() }
    }

    /// Whether a key hasn't been loaded yet.
    pub fn is_missing(&self, key: &ValueKey) -> bool {
        !self.keys.contains_key(key)
    }

    /// Loads those of the keys that are missing, with all their members.
    pub async fn load(&mut self, store: &Store, keys: &[ValueKey]) -> Result<(), Resp> {
        let missing: BTreeSet<_> = keys.iter().filter(|key| self.is_missing(key)).collect();
        self.read(store, keys, true).await?;
        for key in missing {
            let Some(entry) = self.keys.get_mut(key) else { continue };
            if entry.state.value.as_ref().is_some_and(|value| value.kind().is_some()) {
                entry.state =
                    store.load_members(key, entry.state.clone(), OVERLAY_BYTES_MAX).await?;
                self.size_bytes += entry.state.value.as_ref().map_or(0, StoredValue::size_bytes);
                self.check_size()?;
            }
        }
        Ok(())
    }

    /// Loads a key from the slot that this node owns, unless it is loaded. Returns false if it isn't in that slot.
    pub(crate) fn try_load(&mut self, key: &ValueKey) -> bool {
        if self.is_missing(key) {
            let Some(state) = self.slot.as_ref().and_then(|slot| slot.read(key)) else {
                return false;
            };
            let entry = match self.is_flushed(key.space()) {
                true => OverlayEntry { edits: vec![ValueEdit::Delete], ..OverlayEntry::default() },
                false => OverlayEntry::read(state),
            };
            self.size_bytes += STEP_OVERHEAD_BYTES + key.name().len() + entry.len();
            self.keys.insert(key.clone(), entry);
        }
        true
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
            let entry = OverlayEntry::read(state);
            self.size_bytes += STEP_OVERHEAD_BYTES + key.name().len() + entry.len();
            self.keys.insert(key, entry);
            self.check_size()
        })
    }

    pub(crate) fn check_size(&self) -> Result<(), Resp> {
        if self.copied_bytes > COPIED_BYTES_MAX {
            let text = format!("ERR the commands copy more than {COPIED_BYTES_MAX} bytes together");
            return Err(Resp::error(text));
        }
        let bytes_max = self.bytes_max();
        let text = || format!("ERR the keys and values exceed {bytes_max} bytes");
        (self.size_bytes <= bytes_max).then_some(()).ok_or_else(|| Resp::error(text()))
    }

    /// The limit for its keys and values, and again for the replies of the commands that run on it.
    pub(super) fn bytes_max(&self) -> usize {
        self.slot.as_ref().map_or(0, |slot| slot.bytes_max).max(OVERLAY_BYTES_MAX)
    }

    /// The value of a loaded key. Only `string` has the current bytes of a string.
    pub fn value(&self, key: &ValueKey) -> Option<&StoredValue> {
        self.keys.get(key)?.state.value.as_ref()
    }

    /// The string of a loaded key.
    pub(super) fn string(&mut self, key: &ValueKey) -> Result<Option<&[u8]>, Resp> {
        self.apply_patches(key);
        self.value(key)
            .map(|it| it.kind().is_none().then_some(&it.bytes[..]).ok_or(WRONG_TYPE))
            .transpose()
    }

    fn apply_patches(&mut self, key: &ValueKey) {
        self.copied_bytes += self.keys.get_mut(key).map_or(0, OverlayEntry::apply_patches);
    }

    /// The collection of a loaded key, which must have this type.
    pub(super) fn collection(
        &self,
        key: &ValueKey,
        kind: CollectionKind,
    ) -> Result<Option<&Collection>, Resp> {
        let value =
            self.value(key).map(|it| it.collection.as_deref().filter(|it| it.kind() == kind));
        value.map(|collection| collection.ok_or(WRONG_TYPE)).transpose()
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
        self.keys.iter().filter(|(_, it)| !it.edits.is_empty()).map(|(key, _)| key)
    }

    /// Whether a key was written.
    pub(super) fn has_written(&self, key: &ValueKey) -> bool {
        self.keys.get(key).is_some_and(|it| !it.edits.is_empty())
    }

    /// Approximate size of the keys and values in bytes.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Runs a step. A key that wasn't loaded is treated as one that never existed.
    pub fn run(&mut self, step: &ValueStep) -> StepOutcome {
        let bytes_max = self.bytes_max();
        let key = self.keys.entry(step.key.clone()).or_default();
        if step.reads_bytes() {
            self.copied_bytes += key.apply_patches();
        }

        self.size_bytes -= key.len();
        let outcome = key.patches.run(step, &mut key.state.value);
        self.size_bytes += key.len();
        if step.writes() && outcome.is_done() {
            self.copied_bytes += step.edit.size_bytes() as u64;
            self.size_bytes += match step.edit {
                ValueEdit::Delete | ValueEdit::Set(_, Ttl::Infinite | Ttl::Ms(_)) => 0,
                _ => step.edit.size_bytes() + STEP_OVERHEAD_BYTES,
            };
            key.record(step.edit.clone());
        }
        if step.writes() || outcome.rest().is_none() {
            return outcome;
        }
        // An overlay has all members, so a read can continue at once.
        let (mut returned_bytes, mut whole) = (outcome.returned_bytes(), outcome);
        while let Some(rest) = whole.rest().filter(|_| returned_bytes <= bytes_max) {
            let page = StepOutcome::of_page(rest, key.state.value.as_ref());
            returned_bytes += page.returned_bytes();
            whole
                .output
                .get_or_insert_default()
                .append(page.output.map(|it| *it).unwrap_or_default());
        }
        if whole.rest().is_some() { StepOutcome::new(StepStatus::TooLong, None) } else { whole }
    }

    /// Runs an operation on the collection of a key.
    pub(super) fn run_op(&mut self, key: &ValueKey, op: CollectionOp) -> Result<OpResult, Resp> {
        self.run(&ValueStep::new(key.clone(), op.into())).try_into()
    }

    /// Replaces the value of a key with that of another, including its TTL.
    pub(super) fn copy(&mut self, from: &ValueKey, to: &ValueKey) {
        self.apply_patches(from);
        let Some((source, value)) = self.keys.get(from).zip(self.value(from).cloned()) else {
            return;
        };
        let mut edits = source.edits_to_copy(from, &value);
        // A string may have been replaced with a collection.
        if edits.iter().any(|edit| matches!(edit, ValueEdit::Set(..)))
            && let Some(members) = &value.collection
        {
            edits = edits_to_build(members);
        }
        edits.push(ValueEdit::SetTtl(value.ttl_ms.map_or(Ttl::Infinite, Ttl::Ms)));
        let entry = self.keys.entry(to.clone()).or_default();
        self.size_bytes = self.size_bytes + value.bytes.len() - entry.len();
        entry.patches = PatchLog::default();
        (entry.state.value, entry.edits) = (Some(value), edits);
    }

    /// Replaces the value of a key with a collection of these members. Returns their number as a reply.
    pub(super) fn store_members(
        &mut self,
        key: &ValueKey,
        kind: CollectionKind,
        members: Vec<Pair>,
    ) -> Resp {
        self.run(&ValueStep::new(key.clone(), ValueEdit::Delete));
        let mut collection = Collection::new(kind);
        let changes = members.into_iter().map(|(name, value)| MemberChange::Put(name, value));
        collection.apply_all(&Vec::from_iter(changes), MemberStamp::default());
        let count = collection.len();
        if count > 0 {
            self.size_bytes += collection.bytes();
            let entry = self.keys.entry(key.clone()).or_default();
            entry.edits = edits_to_build(&collection);
            entry.state.value = Some(StoredValue::collection(Arc::new(collection), None));
        }
        Resp::count(count)
    }

    /// The keys that were read or written.
    pub(crate) fn used_keys(&self) -> impl Iterator<Item = &ValueKey> {
        self.keys.keys()
    }

    /// The transaction that commits the writes, if all keys are in one slot.
    pub(crate) fn into_transaction(self) -> Transaction {
        let flushes =
            self.flushed.into_iter().map(|key| ValueStep::new(key, ValueEdit::FlushSpace));
        let mut transaction = Transaction { guards: Vec::new(), steps: flushes.collect() };
        for (key, OverlayEntry { state, edits, is_guarded, .. }) in self.keys {
            transaction.guards.extend(
                is_guarded.then(|| ValueGuard { key: key.clone(), version: state.version }),
            );
            transaction
                .steps
                .extend(edits.into_iter().map(|edit| ValueStep::new(key.clone(), edit)));
        }
        transaction
    }

    /// Commits the writes on the owners. Returns `false` and writes nothing if a loaded key has changed.
    pub async fn commit(self, store: &Store) -> Result<bool, Resp> {
        self.check_size()?;
        let (mut guards, mut steps) = (Vec::new(), Vec::new());
        for (key, mut entry) in self.keys {
            entry.apply_patches();
            guards.push(ValueGuard { key: key.clone(), version: entry.state.version });
            // A request carries neither a collection of another slot nor a large one.
            let is_copy = matches!(entry.edits.first(), Some(ValueEdit::CopyCollection(it)) if store.slot(it) != store.slot(&key));
            let is_large = entry.edits.first() == Some(&ValueEdit::Delete)
                && entry.edits.iter().map(ValueEdit::size_bytes).sum::<usize>() > PAGE_BYTES;
            match &entry.state.value {
                Some(value) if is_copy || is_large => {
                    steps.extend(store.steps_to_replace(key, value).await?)
                }
                None if is_copy => steps.push(ValueStep::new(key, ValueEdit::Delete)),
                _ => steps
                    .extend(entry.edits.into_iter().map(|edit| ValueStep::new(key.clone(), edit))),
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

/// The edits that replace a value with a collection.
fn edits_to_build(collection: &Collection) -> Vec<ValueEdit> {
    [ValueEdit::Delete].into_iter().chain(collection.insertions().map(ValueEdit::from)).collect()
}
