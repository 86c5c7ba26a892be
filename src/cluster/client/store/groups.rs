//! Moves keys into their groups, in a cluster that still has the layout of release 0.4. A key may be stored outside its
//! group there: release 0.3 had no groups, and 0.4 moved the keys of one when it was first used. So the first request for
//! a key of a group waits until all such keys are moved. A *marker* in the group's slot records that, for all nodes.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::sync::Notify;

use super::{Call, Store, StoreError};
use orbweb_protocol::value::{
    GroupId, KeySpace, Transaction, Ttl, ValueEdit, ValueGuard, ValueKey, ValueStep,
};
use orbweb_runtime::tasks::lock;

/// How many keys are listed at once.
const PAGE_KEYS: usize = 10_000;
/// How many keys are moved concurrently.
const MOVES_MAX: usize = 64;
/// The maximum number of requests that wait for one group.
const WAITING_MAX: usize = 16_384;

/// The requests that wait for key groups.
#[derive(Debug, Default)]
pub(super) struct Groups {
    state: Mutex<GroupStates>,
    has_waiting: Notify,
}

#[derive(Debug, Default)]
struct GroupStates {
    /// The groups that have all their keys.
    ready: BTreeSet<GroupId>,
    waiting: BTreeMap<GroupId, Vec<Call>>,
}

impl Store {
    /// Whether requests for a key can be sent at once.
    pub(super) fn is_group_ready(&self, key: &ValueKey) -> bool {
        key.group().is_none_or(|group| {
            group.is_database()
                || lock(&self.inner.groups.state).ready.contains(&group)
                || self.known_layout().is_some_and(|layout| !layout.is_inherited())
        })
    }

    /// Sends a request once its group is ready.
    pub(super) fn submit_when_grouped(&self, call: Call) {
        let group = call.keys().find(|key| !self.is_group_ready(key)).and_then(ValueKey::group);
        let Some(group) = group else { return self.submit(call) };
        let mut state = lock(&self.inner.groups.state);
        if state.ready.contains(&group) {
            return self.submit(call);
        }
        let waiting = state.waiting.entry(group).or_default();
        if waiting.len() >= WAITING_MAX {
            return call.fail(StoreError::Busy);
        }
        waiting.push(call);
        self.inner.groups.has_waiting.notify_one();
    }

    /// Moves the keys of all groups, so that each key has one place from which a conversion takes it.
    pub(super) async fn prepare_all_groups(&self) -> Result<(), StoreError> {
        for group in self.released_layout().current.groups().ids() {
            self.prepare_group(group).await?;
        }
        Ok(())
    }

    /// Prepares each group that requests wait for, and then sends them. It never returns.
    pub(super) async fn prepare_groups(&self) {
        let (groups, direct) = (&self.inner.groups, self.direct());
        loop {
            let next = lock(&groups.state).waiting.keys().next().copied();
            let Some(group) = next else {
                groups.has_waiting.notified().await;
                continue;
            };
            let result = direct.prepare_group(group).await;
            // The lock keeps later requests behind those that have waited.
            let mut state = lock(&groups.state);
            state.ready.extend(result.is_ok().then_some(group));
            for call in state.waiting.remove(&group).unwrap_or_default() {
                match result {
                    Ok(()) => self.submit(call),
                    Err(error) => call.fail(error),
                }
            }
        }
    }

    async fn prepare_group(&self, group: GroupId) -> Result<(), StoreError> {
        let key = ValueKey::new(KeySpace::GROUP_MARKERS, &group.to_bytes())?.in_group(Some(group));
        loop {
            let state = self.read(key.clone()).await?;
            let marker = ValueGuard { key: key.clone(), version: state.version };
            if state.value.is_some() {
                return Ok(());
            } else if self.move_into_group(group, &marker).await? {
                let set = ValueStep::new(key, ValueEdit::Set(Bytes::new(), Ttl::Infinite));
                return self.run_step(set).await.map(drop);
            }
        }
    }

    /// Returns false if the marker may have been set meanwhile.
    async fn move_into_group(
        &self,
        group: GroupId,
        marker: &ValueGuard,
    ) -> Result<bool, StoreError> {
        let layout = self.released_layout();
        let is_misplaced = |key: &ValueKey| {
            key.group() != Some(group) && layout.current.place(key.clone()).group() == Some(group)
        };
        let counts = self.key_counts().await;
        let may_have_keys =
            |space: &KeySpace| counts.as_ref().is_none_or(|it| it.contains_key(space));
        for space in (0..KeySpace::DATABASES).map(KeySpace::Database).filter(may_have_keys) {
            let mut cursor = Some(0);
            while let Some(from) = cursor {
                let mut page = self.keys(space, from, PAGE_KEYS).await?;
                page.keys.retain(is_misplaced);
                for keys in page.keys.chunks(MOVES_MAX) {
                    let moves = keys.iter().map(|key| self.move_key(key, marker));
                    if try_join_all(moves).await?.contains(&false) {
                        return Ok(false);
                    }
                }
                cursor = Some(page.next).filter(|next| *next > 0);
            }
        }
        Ok(true)
    }

    /// Several nodes may move a key at the same time. Until the marker is set, no client changes the group's keys.
    async fn move_key(&self, key: &ValueKey, marker: &ValueGuard) -> Result<bool, StoreError> {
        let Some(value) = self.read_whole(key.clone(), usize::MAX).await?.value else {
            return Ok(true);
        };
        let target = key.clone().in_group(marker.key.group());
        let steps = self.steps_to_replace(target, &value).await?.into();
        if self.run(Transaction { guards: vec![marker.clone()], steps }).await?.is_none() {
            return Ok(false);
        }
        self.run_step(ValueStep::new(key.clone(), ValueEdit::Delete)).await.map(|_| true)
    }
}
