//! Optimistic concurrency control: values read from their owners, plus local uncommitted writes to them. The writes
//! take effect only on commit, which fails if one of the values has changed meanwhile.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::OpResult;
use super::commit::{commit, partial_write_error, read_keys};
use crate::errors::WRONG_TYPE;
use crate::resp::Resp;
use orbweb_client::store::Store;
use orbweb_protocol::collection::{
    Collection, CollectionKind, CollectionOp, MemberChange, MemberStamp, Pair,
};
use orbweb_protocol::value::{
    STEP_OVERHEAD_BYTES, StepOutcome, StepStatus, StoredValue, Transaction, Ttl, ValueEdit,
    ValueGuard, ValueKey, ValueState, ValueStep, ValueVersion,
};

/// Maximum size of an overlay. It allows several of the largest values.
const OVERLAY_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes that the steps on one overlay may copy. A step on a large value copies all of it and blocks a thread
/// meanwhile.
const COPIED_BYTES_MAX: u64 = 512 << 20;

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
    /// How many more members commands may combine, if that is limited. It is negative once they have needed more.
    members_left: Option<i64>,
}

#[derive(Clone, Debug, Default)]
struct OverlayEntry {
    /// The current value in the overlay, and the version that was read.
    state: ValueState,
    /// The TTL that the writes have set; `None` if the key wasn't written.
    written: Option<Ttl>,
    /// Where a collection comes from.
    origin: Origin,
    /// The operations that have changed it since. The commit repeats them, and so doesn't send the collection.
    ops: Vec<ValueEdit>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
enum Origin {
    /// The value that was read.
    #[default]
    Stored,
    /// The key was deleted.
    Empty,
    /// The value that was read for another key.
    CopyOf(ValueKey),
    /// A command has computed all members.
    Computed,
}

impl OverlayEntry {
    /// Whether the commit must send all members. The `origin` of a copy may be in another slot.
    fn needs_members(&self, is_in_slot: impl Fn(&ValueKey) -> bool) -> bool {
        self.state.value.as_ref().is_some_and(|value| value.kind().is_some())
            && match &self.origin {
                Origin::Stored | Origin::Empty => false,
                Origin::CopyOf(source) => !is_in_slot(source),
                Origin::Computed => true,
            }
    }

    /// The edits that turn the stored value into this one.
    fn into_edits(self) -> Vec<ValueEdit> {
        let Some(ttl) = self.written else { return Vec::new() };
        let Some(value) = self.state.value else { return vec![ValueEdit::Delete] };
        let Some(collection) = value.collection else {
            return vec![ValueEdit::Set(value.bytes, ttl)];
        };
        let (start, ops) = match self.origin {
            Origin::Stored => (None, self.ops),
            Origin::Empty => (Some(ValueEdit::Delete), self.ops),
            Origin::CopyOf(source) => (Some(ValueEdit::CopyCollection(source)), self.ops),
            Origin::Computed => {
                (Some(ValueEdit::Delete), collection.insertions().map(ValueEdit::from).collect())
            }
        };
        start
            .into_iter()
            .chain(ops)
            .chain((ttl != Ttl::Unchanged).then_some(ValueEdit::SetTtl(ttl)))
            .collect()
    }
}

impl ValueOverlay {
    /// Creates an overlay on which commands may combine at most this many members.
    pub(crate) fn with_member_budget(members: i64) -> Self {
        Self { members_left: Some(members), ..Self::default() }
    }

    /// Whether a command has failed for the member budget.
    pub(crate) fn is_over_budget(&self) -> bool {
        self.members_left.is_some_and(|left| left < 0)
    }

    /// Accounts for the members that a command is about to combine.
    pub(super) fn charge_members(&mut self, members: usize) -> Result<(), Resp> {
        if let Some(left) = &mut self.members_left {
            *left -= members as i64;
        }
        if self.is_over_budget() { Err(Resp::static_error("ERR too many members")) } else { Ok(()) }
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

    /// Loads a key from this node's own values, unless it is loaded. Returns false if the loader can't read it.
    pub(crate) fn load_with(
        &mut self,
        key: &ValueKey,
        loader: impl Fn(&ValueKey) -> Option<ValueState>,
    ) -> bool {
        if self.is_missing(key) {
            let Some(state) = loader(key) else { return false };
            self.size_bytes += STEP_OVERHEAD_BYTES + key.name().len() + value_len(&state);
            self.keys.insert(key.clone(), OverlayEntry { state, ..OverlayEntry::default() });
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
            self.size_bytes += STEP_OVERHEAD_BYTES + key.name().len() + value_len(&state);
            self.keys.insert(key, OverlayEntry { state, ..OverlayEntry::default() });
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

    /// The string of a loaded key.
    pub(super) fn string(&self, key: &ValueKey) -> Result<Option<&[u8]>, Resp> {
        self.value(key)
            .map(|it| it.kind().is_none().then_some(&it.bytes[..]).ok_or(WRONG_TYPE))
            .transpose()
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
            match &step.edit {
                _ if key.state.value.is_none() => {
                    (key.origin, key.ops) = (Origin::Empty, Vec::new())
                }
                ValueEdit::Collection(op) => {
                    self.size_bytes += op.size_bytes() + STEP_OVERHEAD_BYTES;
                    key.ops.push(step.edit.clone());
                }
                _ => {}
            }
        }
        if step.writes() || outcome.rest().is_none() {
            return outcome;
        }
        // An overlay has all members, so a read can continue at once.
        let mut whole = outcome;
        while let Some(rest) = whole.rest().filter(|_| whole.returned_bytes() <= OVERLAY_BYTES_MAX)
        {
            let page = StepOutcome::of_page(rest, key.state.value.as_ref());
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
        let Some(OverlayEntry {
            state: ValueState { value: Some(value), .. }, origin, ops, ..
        }) = self.keys.get(from).cloned()
        else {
            return;
        };
        let ttl = value.ttl_ms.map_or(Ttl::Infinite, Ttl::Ms);
        self.run(&ValueStep::new(to.clone(), ValueEdit::Set(value.bytes.clone(), ttl)));
        let entry = self.keys.entry(to.clone()).or_default();
        entry.origin = match origin {
            // The key may have had no value when it was read.
            Origin::Stored if !ops.is_empty() => Origin::Computed,
            Origin::Stored => Origin::CopyOf(from.clone()),
            origin => origin,
        };
        (entry.state.value, entry.ops) = (Some(value), ops);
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
        for (name, value) in members {
            collection.apply(&MemberChange::Put(name, value), MemberStamp::default());
        }
        let count = collection.len();
        if count > 0 {
            self.size_bytes += collection.bytes();
            let entry = self.keys.entry(key.clone()).or_default();
            entry.state.value = Some(StoredValue::collection(Arc::new(collection), None));
            (entry.written, entry.origin) = (Some(Ttl::Infinite), Origin::Computed);
        }
        Resp::count(count)
    }

    /// The transaction that commits the writes, if all keys are in one slot.
    pub(crate) fn into_transaction(self) -> Transaction {
        let mut transaction = Transaction::default();
        for (key, entry) in self.keys {
            transaction.guards.push(ValueGuard { key: key.clone(), version: entry.state.version });
            transaction.steps.extend(
                entry.into_edits().into_iter().map(|edit| ValueStep::new(key.clone(), edit)),
            );
        }
        transaction
    }

    /// Commits the writes on the owners. Returns `false` and writes nothing if a loaded key has changed.
    pub async fn commit(self, store: &Store) -> Result<bool, Resp> {
        self.check_size()?;
        let (mut guards, mut steps) = (Vec::new(), Vec::new());
        for (key, entry) in self.keys {
            guards.push(ValueGuard { key: key.clone(), version: entry.state.version });
            match &entry.state.value {
                Some(value)
                    if entry.needs_members(|source| store.slot(source) == store.slot(&key)) =>
                {
                    steps.extend(store.steps_to_replace(key, value).await?);
                }
                _ => steps.extend(
                    entry.into_edits().into_iter().map(|edit| ValueStep::new(key.clone(), edit)),
                ),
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
