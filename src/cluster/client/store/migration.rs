//! Moves keys to the slots of a new layout, while clients use them. Any number of nodes may move a key at the same time,
//! and any may fail halfway.
//!
//! 1. Both slots get the layout as their fence. From then on, no client changes the key in its old slot, the *source*.
//! 2. The value is copied to the new slot, the *target*, unless it is there already.
//! 3. It is deleted from the source. Only then do clients use the key in the target.
//!
//! A late copy must not undo what a client has done since. So the target has a *counter* for each source, which each
//! copy increments. A node reads the counter, the target and the source in this order, and copies only if the counter is
//! unchanged.
//!
//! A key that doesn't fit into its target can still be deleted. In place of the copy, the target gets a *tombstone* with
//! the key's name. Any node that finds one deletes that key from the source before it copies anything.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::sleep;

use super::layout::{RETRY_INTERVAL, guard_version};
use super::{Store, StoreError};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::msgpack;
use orbweb_protocol::time::OWNER_TIMEOUT_MS;
use orbweb_protocol::value::{
    ClusterLayout, Condition, KeySpace, Transaction, Ttl, ValueEdit, ValueGuard, ValueKey,
    ValueState, ValueStep,
};

/// How many pairs of a source and a target are handled concurrently.
const CONCURRENT_PAIRS: usize = 64;
/// The maximum number of keys that one transaction copies. With the longest keys, their deletion has 4 MiB.
const KEYS_PER_COPY: usize = 256;
/// A transaction that copies several values ends at about this size.
const BYTES_PER_COPY: usize = 256 << 10;

/// Lets one task of a node move keys between two slots. The others then find them moved, and copy nothing.
#[derive(Debug)]
pub(super) struct MoveLocks([Mutex<()>; 4 * CONCURRENT_PAIRS]);

impl Default for MoveLocks {
    fn default() -> Self {
        Self([const { Mutex::const_new(()) }; _])
    }
}

impl MoveLocks {
    async fn acquire(&self, source: Slot, target: Slot) -> MutexGuard<'_, ()> {
        self.0[(source.index() + target.index()) % self.0.len()].lock().await
    }
}

/// A key in its source and in its target.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Move {
    from: ValueKey,
    to: ValueKey,
}

impl Store {
    /// Moves the keys, which `layout` has placed, from where they were before. A caller needs this only for the keys
    /// of a script.
    pub async fn move_keys(
        &self,
        layout: &ClusterLayout,
        keys: &[ValueKey],
    ) -> Result<(), StoreError> {
        if layout.previous.is_none() {
            return Ok(());
        }
        let failures =
            Box::pin(self.direct().migrate(layout, keys.iter().cloned().collect())).await;
        failures.into_values().next().map_or(Ok(()), |error| match error {
            // The caller's own request wasn't sent.
            StoreError::OutcomeUnknown => Err(StoreError::Busy),
            error => Err(error),
        })
    }

    /// Those of the keys of a running script that may have yet to move. It only reads.
    pub async fn unmoved_keys<'a>(
        &self,
        layout: &ClusterLayout,
        keys: impl Iterator<Item = &'a ValueKey>,
    ) -> Vec<ValueKey> {
        let moves: Vec<_> = keys
            .filter_map(|to| Some(Move { from: layout.source_of(to)?, to: to.clone() }))
            .collect();
        let direct = &self.direct();
        let unless_moved = |Move { from, to }| async move {
            // A request for the script's own slot would wait for the script.
            let has_moved = match direct.slot(&from) == direct.slot(&to) {
                true => direct.value_for_script(&from).is_some_and(|state| !state.version.exists),
                false => {
                    direct.read_after(None, from, false).await == Err(StoreError::LayoutChanged)
                }
            };
            (!has_moved).then_some(to)
        };
        let checked: Vec<_> =
            stream::iter(moves).map(unless_moved).buffered(KEYS_PER_COPY).collect().await;
        checked.into_iter().flatten().collect()
    }

    /// Returns the keys that couldn't be moved, with the causes.
    pub(super) async fn migrate(
        &self,
        layout: &ClusterLayout,
        keys: BTreeSet<ValueKey>,
    ) -> BTreeMap<ValueKey, StoreError> {
        let moves = keys.iter().filter_map(|to| Some((layout.source_of(to)?, to.clone())));
        let mut failures = self.migrate_from(layout, moves.collect()).await;

        let groups: BTreeSet<_> =
            keys.iter().filter_map(|key| self.incomplete_group(key)).collect();
        for group in groups {
            if let Err(error) = self.complete_group(layout, group).await {
                failures.extend(
                    keys.iter()
                        .filter(|key| key.group() == Some(group))
                        .map(|key| (key.clone(), error)),
                );
            }
        }
        failures
    }

    /// Moves those of the stored keys that the layout places elsewhere, and returns their number.
    pub(super) async fn move_misplaced(
        &self,
        layout: &ClusterLayout,
        keys: Vec<ValueKey>,
    ) -> Result<u64, StoreError> {
        let misplaced = keys.into_iter().filter(|key| !layout.current.has_placed(key));
        let moves: Vec<_> = misplaced.map(|key| (key.clone(), layout.current.place(key))).collect();
        let count = moves.len() as u64;
        self.migrate_from(layout, moves).await.into_values().next().map_or(Ok(count), Err)
    }

    /// Like [`Self::migrate`], for pairs of a key in its source and in its target.
    async fn migrate_from(
        &self,
        layout: &ClusterLayout,
        moves: Vec<(ValueKey, ValueKey)>,
    ) -> BTreeMap<ValueKey, StoreError> {
        let mut pairs: BTreeMap<[Slot; 2], Vec<Move>> = BTreeMap::new();
        for (from, to) in moves {
            pairs.entry([self.slot(&from), self.slot(&to)]).or_default().push(Move { from, to });
        }
        let migrate = |pair: ([Slot; 2], Vec<Move>)| async move {
            let (slots, moves) = pair;
            let mut failures = Vec::new();
            for chunk in moves.chunks(KEYS_PER_COPY) {
                let mut unmoved = chunk.to_vec();
                let result = match failures.last() {
                    // The next keys may need no memory, because they have moved already.
                    None | Some((_, StoreError::NoMemory)) => {
                        self.move_between(slots, layout, &mut unmoved).await
                    }
                    Some((_, error)) => Err(*error),
                };
                if let Err(error) = result {
                    failures.extend(unmoved.into_iter().map(|unmoved| (unmoved.to, error)));
                }
            }
            failures
        };
        let failures: Vec<Vec<_>> =
            stream::iter(pairs).map(migrate).buffer_unordered(CONCURRENT_PAIRS).collect().await;
        failures.into_iter().flatten().collect()
    }

    /// After a failure, `moves` has the keys that may still be in the source.
    async fn move_between(
        &self,
        [source, target]: [Slot; 2],
        layout: &ClusterLayout,
        moves: &mut Vec<Move>,
    ) -> Result<(), StoreError> {
        let _turn = self.inner.move_locks.acquire(source, target).await;
        loop {
            let (source_fence, target_fence) =
                tokio::try_join!(self.fence(source, layout), self.fence(target, layout))?;
            let sources =
                try_join_all(moves.iter().map(|it| self.read_source(&it.from, false))).await?;
            let mut sizes = Vec::new();
            let mut sources = sources.into_iter();
            moves.retain(|_| {
                sources.next().flatten().map(|state| sizes.push(estimated_size(state))).is_some()
            });
            if moves.is_empty() {
                return Ok(());
            }
            let mut bytes = 0;
            let fits = |size: &usize| {
                bytes += size;
                bytes <= BYTES_PER_COPY
            };
            let count = sizes.into_iter().take_while(fits).count().max(1);

            let counter = self.read_counter([source, target], &source_fence, layout).await?;
            let mut guards = vec![target_fence];
            guards.extend((!is_disabled(Rule::GuardMoves)).then_some(counter));
            let Some(copied) = self.copy(&moves[..count], guards).await? else {
                self.forget_fence(target);
                continue;
            };
            let steps = moves[..copied]
                .iter()
                .map(|it| ValueStep::new(it.from.clone(), ValueEdit::Delete))
                .collect();
            match self.run(Transaction { guards: vec![source_fence], steps }).await? {
                Some(_) if copied == moves.len() => return Ok(()),
                Some(_) => drop(moves.drain(..copied)),
                None => self.forget_fence(source),
            }
        }
    }

    /// Copies the values of the first moves, and returns their number. `None` if another node has interfered.
    async fn copy(
        &self,
        moves: &[Move],
        guards: Vec<ValueGuard>,
    ) -> Result<Option<usize>, StoreError> {
        let targets =
            try_join_all(moves.iter().map(|it| self.read_after(None, it.to.clone(), false))).await;
        let targets = match targets {
            Err(StoreError::LayoutChanged) => return Ok(None),
            targets => targets?,
        };
        let sources = try_join_all(moves.iter().map(|it| self.read_source(&it.from, true))).await?;

        if !sources.iter().flatten().any(has_many_members) {
            return self.write_copies(moves, sources, targets, guards).await;
        }
        let Some(release) = self.try_lease(&moves[0]).await? else { return Ok(None) };
        let copied = self.write_copies(moves, sources, targets, guards).await;
        let _expires_anyway = self.run_step(release).await;
        copied
    }

    /// The second half of [`Self::copy`], with the states that it has read.
    async fn write_copies(
        &self,
        moves: &[Move],
        sources: Vec<Option<ValueState>>,
        targets: Vec<ValueState>,
        guards: Vec<ValueGuard>,
    ) -> Result<Option<usize>, StoreError> {
        let counter = self.counter_key(self.slot(&moves[0].from), self.slot(&moves[0].to));
        let mut transaction =
            Transaction { guards, ..ValueStep::new(counter, ValueEdit::Add(1)).into() };

        let (mut copied, mut bytes) = (0, 0);
        for ((Move { from, to }, source), target) in moves.iter().zip(sources).zip(targets) {
            if let Some(state) = source.filter(|_| !target.version.exists) {
                let value = match self.load_members(from, state, usize::MAX).await {
                    Err(StoreError::LayoutChanged) => return Ok(None),
                    state => state?.value,
                };
                if let Some(value) = value {
                    bytes += value.size_bytes();
                    transaction.steps.extend(self.steps_to_replace(to.clone(), &value).await?);
                }
            }
            copied += 1;
            if bytes >= BYTES_PER_COPY {
                break;
            }
        }
        Ok(self.run(transaction).await?.map(|_| copied))
    }

    /// Takes the advisory lease for a large copy, so that other nodes don't transfer the same members. Returns the step
    /// that releases it, or `None` after a short wait for its holder.
    async fn try_lease(&self, Move { from, to }: &Move) -> Result<Option<ValueStep>, StoreError> {
        let key = self.key_in_slot(
            KeySpace::UPLOADS,
            self.slot(to),
            &format!("lease {}", self.slot(from).0),
        );
        let take =
            ValueStep::new(key.clone(), ValueEdit::Set(Bytes::new(), Ttl::Ms(OWNER_TIMEOUT_MS)));
        if self.run_step(take.only_if(Condition::Absent)).await?.is_done() {
            return Ok(Some(ValueStep::new(key, ValueEdit::Delete)));
        }

        sleep(RETRY_INTERVAL).await;
        Ok(None)
    }

    /// Returns a guard on the counter, from a moment without a tombstone.
    async fn read_counter(
        &self,
        [source, target]: [Slot; 2],
        source_fence: &ValueGuard,
        layout: &ClusterLayout,
    ) -> Result<ValueGuard, StoreError> {
        let key = self.counter_key(source, target);
        let tombstone = self.tombstone_key([source, target], layout);
        loop {
            let states = self.read_many(vec![key.clone(), tombstone.clone()], true).await?;
            let [counter, name] = &states[..] else { return Err(StoreError::ReadTimeout) };
            let counter = ValueGuard { key: key.clone(), version: guard_version(counter) };
            let Some(deleted) =
                name.value.as_ref().and_then(|name| msgpack::decode(&name.bytes).ok())
            else {
                return Ok(counter);
            };

            let delete = |key, guard| {
                self.run(Transaction {
                    guards: vec![guard],
                    ..ValueStep::new(key, ValueEdit::Delete).into()
                })
            };
            if delete(deleted, source_fence.clone()).await?.is_none() {
                self.forget_fence(source);
                return Err(StoreError::Busy);
            }
            delete(tombstone.clone(), counter).await?;
        }
    }

    /// Deletes a key from its source, without copying it. Returns false if it has moved after all, or doesn't exist.
    pub(super) async fn delete_unmoved(
        &self,
        layout: &ClusterLayout,
        to: &ValueKey,
    ) -> Result<bool, StoreError> {
        // An inherited layout doesn't name the source of a key that is outside its group.
        if layout.is_inherited() {
            return Err(StoreError::NoMemory);
        }
        let Some(from) = layout.source_of(to) else { return Ok(false) };
        let slots @ [source, target] = [self.slot(&from), self.slot(to)];
        let name = Bytes::from(rmp_serde::to_vec(&from).unwrap_or_default());

        loop {
            let (source_fence, target_fence) =
                tokio::try_join!(self.fence(source, layout), self.fence(target, layout))?;
            let counter = self.read_counter(slots, &source_fence, layout).await?;
            let is_copied = self.read_after(None, to.clone(), false).await?.version.exists;
            if is_copied || self.read_source(&from, false).await?.is_none() {
                self.move_between(slots, layout, &mut vec![Move { from, to: to.clone() }]).await?;
                return Ok(false);
            }

            let tombstone = ValueStep::new(
                self.tombstone_key(slots, layout),
                ValueEdit::Set(name.clone(), Ttl::Infinite),
            );
            let steps =
                vec![ValueStep::new(counter.key.clone(), ValueEdit::Add(1)), tombstone].into();
            if self.run(Transaction { guards: vec![target_fence, counter], steps }).await?.is_some()
            {
                self.read_counter(slots, &source_fence, layout)
                    .await
                    .map_err(|_| StoreError::OutcomeUnknown)?;
                return Ok(true);
            }
            self.forget_fence(target);
        }
    }

    fn tombstone_key(&self, [source, target]: [Slot; 2], layout: &ClusterLayout) -> ValueKey {
        self.key_in_slot(
            KeySpace::LAYOUT,
            target,
            &format!("{} deleted in {}", source.0, layout.version),
        )
    }

    /// `None` if the key has left its source.
    async fn read_source(
        &self,
        key: &ValueKey,
        needs_bytes: bool,
    ) -> Result<Option<ValueState>, StoreError> {
        match self.read_after(None, key.clone(), needs_bytes).await {
            Err(StoreError::LayoutChanged) => Ok(None),
            state => Ok(Some(state?).filter(|state| state.version.exists)),
        }
    }

    fn counter_key(&self, source: Slot, target: Slot) -> ValueKey {
        self.key_in_slot(KeySpace::LAYOUT, target, &source.0.to_string())
    }
}

/// The size of a string, or the number of members.
fn estimated_size(state: ValueState) -> usize {
    state.without_bytes().omitted_bytes.unwrap_or(0) as usize
}

/// Whether a value is a collection that one response doesn't carry.
fn has_many_members(state: &ValueState) -> bool {
    state.clone().without_many_members().omitted_bytes.is_some()
}
