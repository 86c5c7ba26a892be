//! How far each node has registered the replica sets of this owner, and which of its slots are reconciled when. To
//! *reconcile* a slot is to take its next step towards a registered set.
use std::collections::{BTreeMap, BTreeSet};

use crate::backoff::Backoff;
use crate::node::Node;
use crate::replicated::Replicated;
use crate::slots::Slots;
use crate::timeouts::{RECONCILE_INTERVAL_MS, REGISTER_RETRY_MS};
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;

/// The maximum number of slots without waiting requests that are reconciled between two ticks. All at once would stall
/// the node.
const RECONCILES_PER_TICK: usize = 512;

/// The progress of each live node.
#[derive(Debug, Default)]
pub(crate) struct Registrations(BTreeMap<Incarnation, Progress>);

/// How far another node has registered this node's batches.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    registered: u64,
    /// The wait for the unacknowledged message. Only one is in flight to each node.
    retry: Backoff,
}

impl Registrations {
    /// Whether a node has registered a batch.
    pub(crate) fn has_registered(&self, node: Incarnation, batch: u64) -> bool {
        self.0.get(&node).is_some_and(|progress| progress.registered >= batch)
    }

    /// The last batch that a node has registered; 0 = none.
    pub(crate) fn last_registered_by(&self, node: Incarnation) -> u64 {
        self.0.get(&node).map_or(0, |progress| progress.registered)
    }

    /// Records that a node is sent the batches up to `last`, if it lacks some and `is_due` says so for the wait since
    /// the last attempt. Returns the last batch that it has.
    pub(crate) fn start_attempt(
        &mut self,
        node: Incarnation,
        last: u64,
        is_due: impl FnOnce(Backoff) -> bool,
        now: Millis,
    ) -> Option<u64> {
        let progress = self.0.entry(node).or_default();
        (progress.registered < last && is_due(progress.retry)).then(|| {
            progress.retry = Backoff::start(now, REGISTER_RETRY_MS);
            progress.registered
        })
    }

    /// Records that a node has registered the batches up to this one. Returns whether that is new.
    pub(crate) fn record(&mut self, node: Incarnation, batch: u64) -> bool {
        let Some(progress) = self.0.get_mut(&node).filter(|it| it.registered < batch) else {
            return false;
        };
        *progress = Progress { registered: batch, retry: Backoff::default() };
        true
    }

    /// The last batch that a majority has registered, if the registry doesn't know that yet.
    pub(crate) fn newly_registered<A: Replicated>(&self, node: &Node<A>) -> Option<u64> {
        // Where votes wait for disks, this node's own does, too. It would otherwise count after a restart that forgot it.
        let counts = |voter, batch| {
            voter == node.me && !node.disk.votes.must_sync() || self.has_registered(voter, batch)
        };

        let candidates = self
            .0
            .values()
            .map(|progress| progress.registered)
            .chain([node.registry.last_closed()]);
        let new = candidates.filter(|batch| !node.registry.is_registered(*batch));
        new.filter(|batch| node.cluster.is_majority(|voter| counts(voter, *batch))).max()
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(Incarnation) -> bool) {
        self.0.retain(|node, _| is_kept(*node));
    }
}

/// Spreads the reconciliation of many slots over several ticks.
#[derive(Debug, Default)]
pub(crate) struct ReconcilePacer {
    /// Whether all owned slots were reconciled since the registry became active.
    has_started: bool,
    /// When the current interval between periodic reconciliations started.
    round_started_at: Millis,
    /// How many slots without waiting requests were reconciled since the last tick.
    count_this_tick: usize,
    postponed: BTreeSet<Slot>,
}

impl ReconcilePacer {
    /// Returns true at the first call.
    pub(crate) fn start(&mut self) -> bool {
        !std::mem::replace(&mut self.has_started, true)
    }

    /// Whether a slot without waiting requests may be reconciled now. If not, it is at a later tick.
    pub(crate) fn admit(&mut self, slot: Slot) -> bool {
        let is_admitted = self.count_this_tick < RECONCILES_PER_TICK;
        if is_admitted {
            self.count_this_tick += 1;
        } else {
            self.postponed.insert(slot);
        }
        is_admitted
    }

    pub(crate) fn postponed_len(&self) -> usize {
        self.postponed.len()
    }

    /// Schedules the next postponed slots, and those whose wait may have ended.
    pub(crate) fn tick<A: Replicated>(
        &mut self,
        slots: &Slots<A>,
        now: Millis,
        node: &mut Node<A>,
    ) {
        let pending = &mut node.pending;
        let is_round_due =
            now.since(self.round_started_at) >= RECONCILE_INTERVAL_MS && self.postponed.is_empty();
        if is_round_due || pending.awaiting_replicas.is_empty() {
            self.round_started_at = now;
            self.postponed.extend(&pending.awaiting_replicas);
            pending.awaiting_replicas.retain(|slot| slots.owns(*slot));
        }

        self.count_this_tick = 0;
        pending.to_reconcile.extend(&pending.blocking_requests);
        pending
            .to_reconcile
            .extend(std::iter::from_fn(|| self.postponed.pop_first()).take(RECONCILES_PER_TICK));
    }
}
