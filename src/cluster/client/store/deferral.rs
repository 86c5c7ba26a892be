//! Holds back the requests whose keys may have yet to move, or that an owner has found misplaced. They are placed again,
//! and sent in their original order once their keys have moved. So a change of the layout only delays requests.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use tokio::sync::Notify;

use super::{Call, PENDING_MAX, Store, StoreError};
use crate::mutant::{Rule, is_disabled};
use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::{OperationBody, Query};
use orbweb_protocol::value::{
    ClusterLayout, Condition, KeySpace, Layout, StoredValue, Transaction, ValueEdit, ValueKey,
    ValueReply, ValueRequest, ValueVersion, WriteBatch,
};
use orbweb_runtime::tasks::lock;

/// The requests that are held back.
#[derive(Debug, Default)]
pub(super) struct Deferral {
    calls: Mutex<DeferredCalls>,
    /// One bit for each database with such requests. Its later ones must not overtake them.
    databases: AtomicU16,
    has_calls: Notify,
    has_replies: Notify,
    sequence: AtomicU64,
}

#[derive(Debug, Default)]
struct DeferredCalls {
    /// An owner has found them misplaced, so this node's layout may be outdated.
    refused: Vec<Call>,
    unsent: Vec<Call>,
}

impl Deferral {
    /// Returns the sequence number for a new request.
    pub(super) fn next_sequence(&self) -> u64 {
        self.sequence.fetch_add(1, Ordering::Relaxed)
    }

    /// Call this after each batch of replies, with the requests that an owner has found misplaced.
    pub(super) fn handle_replies(&self, refused: Vec<Call>) {
        if self.databases.load(Ordering::SeqCst) != 0 {
            self.has_replies.notify_one();
        }
        for mut call in refused {
            let mut calls = lock(&self.calls);
            self.databases.fetch_or(databases_of(&call), Ordering::SeqCst);
            call.retries -= 1;
            calls.refused.push(call);
            self.has_calls.notify_one();
        }
    }
}

fn database_bit(key: &ValueKey) -> u16 {
    if let KeySpace::Database(database @ ..KeySpace::DATABASES) = key.space() {
        1 << database
    } else {
        0
    }
}

fn databases_of(call: &Call) -> u16 {
    call.keys().fold(0, |bits, key| bits | database_bit(key))
}

impl Store {
    fn deferred_databases(&self) -> u16 {
        self.inner.conditions.converting_databases()
            | self.inner.deferral.databases.load(Ordering::SeqCst)
    }

    /// Whether a request for a key would be held back.
    pub(super) fn is_deferred(&self, key: &ValueKey) -> bool {
        self.deferred_databases() & database_bit(key) != 0 || self.incomplete_group(key).is_some()
    }

    /// Holds a request back, or returns it if it can be sent now.
    pub(super) fn defer(&self, call: Call) -> Option<Call> {
        if !call.keys().any(|key| self.is_deferred(key)) {
            return Some(call);
        }
        let deferral = &self.inner.deferral;
        let mut calls = lock(&deferral.calls);
        if calls.unsent.len() >= PENDING_MAX {
            call.fail(StoreError::Busy);
            return None;
        }
        deferral.databases.fetch_or(databases_of(&call), Ordering::SeqCst);
        calls.unsent.push(call);
        deferral.has_calls.notify_one();
        None
    }

    /// Sends the requests that were held back, in batches. It never returns.
    pub(super) async fn send_deferred(&self) {
        let (deferral, direct) = (&self.inner.deferral, self.direct());
        loop {
            let DeferredCalls { refused, unsent } = std::mem::take(&mut *lock(&deferral.calls));
            if refused.is_empty() && unsent.is_empty() {
                deferral.has_calls.notified().await;
                continue;
            }
            let mut batch = direct.learn_from_refusals(refused).await;
            batch.extend(unsent);
            // Refusals for one pipeline may arrive at different times, so `unsent` may have older requests than `refused`.
            batch.sort_by_key(|call| call.sequence);
            let changes = self.layout_changes();
            let batch = direct.prepare(batch).await;
            while batch.last().is_some_and(|last| self.expects_refusal_before(last.sequence)) {
                deferral.has_replies.notified().await;
            }
            let mut calls = lock(&deferral.calls);
            if !calls.refused.is_empty() || self.layout_changes() != changes {
                calls.unsent.splice(0..0, batch);
                continue;
            }
            // The lock keeps later requests behind these.
            for call in batch {
                self.submit(call);
            }
            let waiting = calls.unsent.iter().fold(0, |bits, call| bits | databases_of(call));
            deferral.databases.store(waiting, Ordering::SeqCst);
        }
    }

    /// Whether an earlier request is in flight to a slot that its keys have left. Later ones must not overtake its retry.
    fn expects_refusal_before(&self, sequence: u64) -> bool {
        let Some(layout) = self.known_layout() else { return false };
        self.inner.pending.callers().any(|call| {
            call.retries > 0
                && call.sequence < sequence
                && !matches!(&call.kind, RequestKind::Read(Query::Values(it)) if it.is_wait())
                && !call.keys().all(|key| layout.current.has_placed(key))
        })
    }

    /// Compares this node's layout with the fences that have refused requests. Returns those that can be sent again.
    async fn learn_from_refusals(&self, refused: Vec<Call>) -> Vec<Call> {
        let slot_of = |call: &Call| call.keys().next().map(|key| self.slot(key));
        let slots: BTreeSet<Slot> = refused.iter().filter_map(slot_of).collect();
        if let Some(layout) = self.known_layout() {
            let fence = |slot| {
                self.forget_fence(slot);
                self.fence(slot, &layout)
            };
            // If that fails, the requests are refused again.
            join_all(slots.into_iter().map(fence)).await;
        }
        let is_script = |call: &Call| matches!(&call.kind, RequestKind::Operation(OperationBody::Values(it)) if matches!(*it.request, ValueRequest::Script(_)));
        let (scripts, others): (Vec<_>, _) = refused.into_iter().partition(is_script);
        for script in scripts {
            script.fail(StoreError::LayoutChanged);
        }
        others
    }

    /// Places the keys of requests, and moves them there. Returns the requests for which that has worked.
    async fn prepare(&self, batch: Vec<Call>) -> Vec<Call> {
        let Some(layout) = self.known_layout() else { return batch };
        let mut placed = Vec::with_capacity(batch.len());
        for mut call in batch {
            match place(&mut call, &layout.current, self.inner.slots) {
                true => placed.push(call),
                false => call.fail(StoreError::LayoutChanged),
            }
        }
        let keys = placed.iter().flat_map(Call::keys).cloned().collect();
        let mut failures: BTreeMap<ValueKey, StoreError> = self.migrate(&layout, keys).await;
        // The caller then prepares the batch again.
        failures.retain(|_, error| *error != StoreError::LayoutChanged);
        // Until a key has left its source, that has its value. Afterwards it refuses the read, which then comes again.
        for call in &mut placed {
            if let RequestKind::Read(Query::Values(query)) = &mut call.kind
                && !query.is_wait()
                && let [key] = query.keys_mut()
                && failures.contains_key(key)
                && !is_disabled(Rule::ReadFromSource)
                && let Some(source) = layout.source_of(key)
            {
                *key = source;
            }
        }

        let failure_of = |call: &Call| call.keys().find_map(|key| failures.get(key).copied());
        let failed: Vec<_> = placed.extract_if(.., |call| failure_of(call).is_some()).collect();
        for call in failed {
            match (failure_of(&call), deletion_of(&call)) {
                (Some(StoreError::NoMemory), Some(deletion)) => {
                    match self.delete_in_place(deletion, &layout).await {
                        Ok(reply) => call.complete(Reply::Values(reply)),
                        Err(StoreError::OutcomeUnknown) => {
                            call.complete(Reply::Failed(ErrorCode::Internal))
                        }
                        Err(error) => call.fail(error),
                    }
                }
                (failure, _) => call.fail(failure.unwrap_or(StoreError::Busy)),
            }
        }
        placed
    }

    /// Deletes keys one by one, wherever they are.
    async fn delete_in_place(
        &self,
        deletion: &Transaction,
        layout: &ClusterLayout,
    ) -> Result<ValueReply, StoreError> {
        let mut outcomes = Vec::new();
        for step in &deletion.steps {
            let outcome = match self.delete_unmoved(layout, &step.key).await {
                Ok(true) => Ok(step.run(&mut Some(StoredValue::default()))),
                Ok(false) => self.run_step(step.clone()).await,
                Err(error) => Err(error),
            };
            outcomes.push(outcome.map_err(|error| {
                if outcomes.is_empty() { error } else { StoreError::OutcomeUnknown }
            })?);
        }
        Ok(ValueReply::Executed(outcomes.into()))
    }
}

/// The transaction of a request that only deletes keys, whatever their values are.
fn deletion_of(call: &Call) -> Option<&Transaction> {
    let RequestKind::Operation(OperationBody::Values(operation)) = &call.kind else { return None };
    let ValueRequest::Run(transaction) = &*operation.request else { return None };

    let only_deletes = transaction.guards.is_empty()
        && transaction.steps.iter().all(|step| {
            step.edit == ValueEdit::Delete
                && step.condition == Condition::Always
                && !step.return_previous
        });
    (only_deletes && !is_disabled(Rule::DeleteFromSource)).then_some(transaction)
}

/// Puts the keys of a request where they belong. Returns false if only its caller can: they would be in several slots,
/// or the request is a script, whose keys the store doesn't know.
fn place(call: &mut Call, layout: &Layout, slots: u16) -> bool {
    if call.keys().all(|key| layout.has_placed(key)) {
        return true;
    }
    let place = |key: &mut ValueKey| *key = layout.place(key.clone());
    match &mut call.kind {
        RequestKind::Read(Query::Values(query)) => {
            for key in query.keys_mut() {
                place(key);
            }
        }
        RequestKind::Operation(OperationBody::Values(operation)) => {
            let (ValueRequest::Run(transaction)
            | ValueRequest::Batch(WriteBatch { transaction, .. })) =
                Arc::make_mut(&mut operation.request)
            else {
                return false;
            };
            for guard in
                transaction.guards.iter_mut().filter(|guard| !layout.has_placed(&guard.key))
            {
                place(&mut guard.key);
                guard.version = ValueVersion::CHANGED;
            }
            for step in &mut transaction.steps {
                place(&mut step.key);
                if let ValueEdit::CopyCollection(source) = &mut step.edit {
                    place(source);
                }
            }
        }
        _ => {}
    }
    let mut key_slots = call.keys().map(|key| key.slot(slots));
    key_slots.next().is_none_or(|first| key_slots.all(|slot| slot == first))
}
