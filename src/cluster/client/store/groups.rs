//! Moves keys into their groups. A key may be stored outside its group: release 0.3 had no groups, and an operator may
//! add a pattern. So the first request for a key of a group waits until all such keys are moved. A *marker* in the
//! group's slot records that, for all nodes.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::sync::{Notify, oneshot};

use super::{Store, StoreError};
use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::peer::{OperationBody, Query};
use orbweb_protocol::value::{
    GroupId, KeyGroups, KeySpace, Transaction, Ttl, ValueEdit, ValueGuard, ValueKey, ValueStep,
};
use orbweb_runtime::tasks::lock;

/// How many keys are listed at once.
const PAGE_KEYS: usize = 10_000;
/// How many keys are moved concurrently.
const MOVES_MAX: usize = 64;
/// The maximum number of requests that wait for one group.
const WAITING_MAX: usize = 16_384;

/// A request that the engine hasn't got yet.
#[derive(Debug)]
pub(super) struct WaitingRequest {
    pub(super) kind: RequestKind,
    pub(super) caller: oneshot::Sender<Reply>,
}

/// The key groups of this node, and the requests that wait for them.
#[derive(Debug)]
pub(super) struct Groups {
    patterns: KeyGroups,
    state: Mutex<GroupStates>,
    has_waiting: Notify,
}

#[derive(Debug, Default)]
struct GroupStates {
    /// The groups that have all their keys.
    ready: BTreeSet<GroupId>,
    waiting: BTreeMap<GroupId, Vec<WaitingRequest>>,
}

impl Groups {
    pub(super) fn new(patterns: KeyGroups) -> Self {
        Self { patterns, state: Mutex::default(), has_waiting: Notify::new() }
    }

    /// Whether requests for a key can be sent at once.
    pub(super) fn is_ready(&self, key: &ValueKey) -> bool {
        key.group().is_none_or(|group| lock(&self.state).ready.contains(&group))
    }

    /// Keeps a request until its group is ready. Returns it if it can be sent now.
    pub(super) fn defer(
        &self,
        request: WaitingRequest,
    ) -> Result<Option<WaitingRequest>, StoreError> {
        let group = find_group(&request.kind, |key| !self.is_ready(key));
        let Some(group) = group else { return Ok(Some(request)) };
        let mut state = lock(&self.state);
        if state.ready.contains(&group) {
            return Ok(Some(request));
        }
        let waiting = state.waiting.entry(group).or_default();
        if waiting.len() >= WAITING_MAX {
            return Err(StoreError::Busy);
        }
        waiting.push(request);
        self.has_waiting.notify_one();
        Ok(None)
    }
}

/// The group of the first key of a request that has one and satisfies the predicate.
fn find_group(kind: &RequestKind, is_wanted: impl Fn(&ValueKey) -> bool) -> Option<GroupId> {
    let wanted = |key: &ValueKey| key.group().filter(|_| is_wanted(key));
    match kind {
        RequestKind::Operation(OperationBody::Values(it)) => it.request.keys().find_map(wanted),
        RequestKind::Read(Query::Values(query)) => query.key().and_then(wanted),
        _ => None,
    }
}

impl Store {
    /// Fails if other nodes would look for a key of this request in another slot.
    pub(super) fn check_groups(&self, kind: &RequestKind) -> Result<(), StoreError> {
        let pending = self.inner.conditions.pending_groups().ok_or(StoreError::GroupsDiffer)?;
        let is_pending = |key: &ValueKey| {
            self.groups().configured().rev().take(pending).any(|it| key.group() == Some(it))
        };
        match pending > 0 && find_group(kind, is_pending).is_some() {
            true => Err(StoreError::GroupsDiffer),
            false => Ok(()),
        }
    }

    /// The groups that determine the slots of keys.
    pub fn groups(&self) -> &KeyGroups {
        &self.inner.groups.patterns
    }

    /// Prepares each group that requests wait for, and then sends them. It never returns.
    pub(super) async fn prepare_groups(&self) {
        let (groups, direct) = (&self.inner.groups, Self { awaits_groups: false, ..self.clone() });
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
            for WaitingRequest { kind, caller } in state.waiting.remove(&group).unwrap_or_default()
            {
                let code = match result {
                    Ok(()) => {
                        self.submit(kind, caller);
                        continue;
                    }
                    Err(StoreError::NoMemory) => ErrorCode::NoMemory,
                    Err(StoreError::NoDisk) => ErrorCode::NoDisk,
                    Err(StoreError::NoReplica) => ErrorCode::NoReplica,
                    Err(_) => ErrorCode::TooManyRequests,
                };
                let _ignored = caller.send(Reply::Failed(code));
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
            } else if self.move_keys(group, &marker).await? {
                let set = ValueStep::new(key, ValueEdit::Set(Bytes::new(), Ttl::Infinite));
                return self.run_step(set).await.map(drop);
            }
        }
    }

    /// Returns false if the marker may have been set meanwhile.
    async fn move_keys(&self, group: GroupId, marker: &ValueGuard) -> Result<bool, StoreError> {
        let patterns = &self.inner.groups.patterns;
        let is_misplaced = |key: &ValueKey| {
            key.group() != Some(group) && patterns.place(key.clone()).group() == Some(group)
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
