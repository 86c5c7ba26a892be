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
use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use futures_util::stream;
use tokio::sync::{Mutex, MutexGuard};

use super::inherited::marker_of;
use super::layout::guard_version;
use super::{Store, StoreError};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{
    ClusterLayout, KeySpace, Transaction, ValueEdit, ValueGuard, ValueKey, ValueState, ValueStep,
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
            for (index, chunk) in moves.chunks(KEYS_PER_COPY).enumerate() {
                if let Err(error) = self.move_between(slots, layout, chunk.to_vec()).await {
                    return moves[index * KEYS_PER_COPY..]
                        .iter()
                        .map(|it| (it.to.clone(), error))
                        .collect();
                }
            }
            Vec::new()
        };
        let failures: Vec<Vec<_>> =
            stream::iter(pairs).map(migrate).buffer_unordered(CONCURRENT_PAIRS).collect().await;
        failures.into_iter().flatten().collect()
    }

    async fn move_between(
        &self,
        [source, target]: [Slot; 2],
        layout: &ClusterLayout,
        mut moves: Vec<Move>,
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
            let mut guards = vec![target_fence];
            // A node of release 0.5 fills a group without the counters, and then sets its marker.
            if layout.is_inherited()
                && let Some(key) = moves[0].to.group().map(marker_of)
            {
                guards.push(ValueGuard {
                    version: guard_version(&self.read(key.clone()).await?),
                    key,
                });
            }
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
        let counter = self.counter_key(self.slot(&moves[0].from), self.slot(&moves[0].to));
        let version = guard_version(&self.read(counter.clone()).await?);
        let targets =
            try_join_all(moves.iter().map(|it| self.read_after(None, it.to.clone(), false))).await;
        let targets = match targets {
            Err(StoreError::LayoutChanged) => return Ok(None),
            targets => targets?,
        };
        let sources = try_join_all(moves.iter().map(|it| self.read_source(&it.from, true))).await?;
        let mut transaction = Transaction::from(ValueStep::new(counter.clone(), ValueEdit::Add(1)));
        transaction.guards = guards;
        transaction.guards.extend(
            (!is_disabled(Rule::GuardMoves)).then_some(ValueGuard { key: counter, version }),
        );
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
