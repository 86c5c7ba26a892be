//! Prepares an owned slot to serve its values, in this order:
//!
//! 1. The claim finds the latest values (`procedures/claim/values.rs`).
//! 2. The owner takes them over under its epoch.
//! 3. It chooses a replica set among the followers that are full replicas, and registers it with a majority. The set
//!    spans two zones, if the view has two.
//! 4. The set commits an empty change before it acknowledges anything. After a split brain or a recovery, the next owner
//!    may never hear of this set, and continue from an earlier one. A table that has an acknowledged write of this set
//!    then also knows of a commit that the next owner lacks, even after a restart, so the two are merged.
//!
//! From then on, a change of values is committed when all of these replicas store it. If one fails, requests wait until
//! another follower has a snapshot and a new set is registered.
use std::sync::Arc;

use super::OwnedValues;
use crate::mutant::{Rule, is_disabled};
use crate::slot::log::{FOLLOWER_TIMEOUT_MS, FollowerProgress};
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::owned::OwnerState;
use crate::slot::registry::Loss;
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::peer::{Change, Lane, PeerFrame, ReplicaSet, ValuesSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;

/// After this long without a commit, the replicas' disks must learn of another one before the next write.
const CONFIRM_AFTER_MS: u64 = 1_000;

/// How an owner responds to requests for the values of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ValuePhase {
    /// Missing nodes may have later values, so requests are refused.
    Recovering,
    /// No node has used values yet, so no slot has a replica set. The first request changes that.
    Unused,
    /// Requests wait until a set is registered, and its replicas have the values.
    Registering,
    /// Requests are executed.
    Serving,
}

/// Where an owner got the slot's values from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum ValueSource {
    /// The latest values may be on missing nodes.
    #[default]
    Missing,
    /// The same, but the keys of declared caches are served: they may be absent at any time.
    CachesOnly,
    /// From any nodes, because no replica set is known.
    Unregistered,
    /// From a replica of the last set. The owner of that set may serve reads until its read lease expires.
    Replica { leased_until: Millis },
}

/// The state of the empty change that a new replica set commits before its first write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Confirmation {
    /// The next write must wait for one.
    #[default]
    Needed,
    /// This owner has created the values, so they have had no earlier set. The next set needs none.
    Exempt,
    /// Writes wait until the change with this index is committed.
    Proposed(u64),
    /// Writes don't wait.
    Done,
}

/// An owner's state for the values of a slot.
#[derive(Debug, Default)]
pub(crate) struct OwnerValueState {
    pub(crate) source: ValueSource,
    /// The index of the change with which this owner took over the values; 0 = not yet.
    pub(crate) takeover_index: u64,
    /// The index of this owner's last revocation of tokens; 0 = none.
    pub(crate) revocation_index: u64,
    /// Set if the slot has resumed without its revocations. It is registered with the next set.
    pub(crate) loss: Option<Arc<Loss>>,
    /// The set that this owner has chosen last.
    pub(crate) set: Option<Arc<ReplicaSet>>,
    /// When the last confirmed read lease request that counts for this set was sent.
    pub(crate) lease_confirmed_at: Option<Millis>,
    /// Whether the next takeover must record that no registered replica has responded.
    pub(crate) is_unclean: bool,
    /// Whether the set has committed its first, empty change.
    pub(crate) confirmation: Confirmation,
    /// When this owner last committed a change of values.
    pub(crate) committed_at: Millis,
    /// The index of the first change after the set was chosen.
    pub(crate) chosen_at_index: u64,
    /// The results of the writes that were in flight when the set was chosen. They wait for that change.
    pub(crate) held_results: Vec<(Incarnation, PeerFrame)>,
}

impl OwnerValueState {
    /// Whether the set may acknowledge writes.
    pub(crate) fn is_confirmed(&self) -> bool {
        matches!(self.confirmation, Confirmation::Done | Confirmation::Exempt)
            || is_disabled(Rule::ConfirmNewSet)
    }
}

impl OwnerState {
    /// The phase isn't stored, because it also changes with the time, the registry and the followers' progress.
    pub(crate) fn value_phase(&self, node: &NodeState, now: Millis) -> ValuePhase {
        if self.may_miss_values(now) && self.values.source != ValueSource::CachesOnly {
            ValuePhase::Recovering
        } else if self.replicated_index(node).is_some() {
            ValuePhase::Serving
        } else if node.registry.is_active() {
            ValuePhase::Registering
        } else {
            ValuePhase::Unused
        }
    }

    /// Whether missing nodes may have later values.
    pub(crate) fn may_miss_values(&self, now: Millis) -> bool {
        match self.values.source {
            ValueSource::Missing | ValueSource::CachesOnly => true,
            ValueSource::Unregistered => {
                self.may_miss_data(now) && !is_disabled(Rule::NoValuesWhileIncomplete)
            }
            ValueSource::Replica { .. } => false,
        }
    }

    /// Whether this owner has the values, but no registered replica set that could commit them. It may still wait for
    /// missing nodes, too.
    pub(crate) fn awaits_replicas(&self, node: &NodeState) -> bool {
        self.value_phase(node, Millis::NEVER) == ValuePhase::Registering
    }

    /// The index up to which all registered replicas have the replication log. `None` unless a majority has registered
    /// the set, and each replica has the values that this owner took over.
    pub(crate) fn replicated_index(&self, node: &NodeState) -> Option<u64> {
        let set = self.values.set.as_deref()?;
        let is_registered =
            set.number <= node.registry.last_registered || is_disabled(Rule::RegisterFirst);
        let is_large_enough = set.replicas.len() >= node.cluster.required_replicas();
        if !is_registered || !is_large_enough || !satisfies_zones(&set.replicas, &node.cluster) {
            return None;
        }
        let Some(log) = self.log.as_deref() else { return Some(0) };
        let mut followers = set.replicas.iter().filter(|replica| replica.incarnation != node.me);
        followers.try_fold(log.durable(), |index, replica| {
            let follower =
                log.followers.get(&replica.incarnation).filter(|it| self.has_values(it))?;
            Some(index.min(follower.acked))
        })
    }

    /// Whether a follower has the values that this owner took over.
    fn has_values(&self, follower: &FollowerProgress) -> bool {
        follower.is_full_replica() && follower.acked >= self.values.takeover_index
            || is_disabled(Rule::TakeOverFirst)
    }
}

impl OwnedValues<'_, '_> {
    /// Whether the slot has values, or has had some.
    pub(crate) fn has_values(&self) -> bool {
        !self.table().is_empty()
    }

    /// Takes the next step towards serving the values. Call this whenever that may have become possible.
    pub(crate) fn reconcile(&mut self, cx: &mut SlotContext<'_>) {
        let slot = self.0.id;
        cx.node.pending.awaiting_replicas.remove(&slot);
        if self.0.state.values.source == ValueSource::Missing {
            return self.0.serve_parked(cx);
        }
        if cx.node.cluster.required_replicas() == 0 {
            return;
        }

        if self.has_values() {
            cx.node.registry.activate();
            self.take_over(cx);
        }
        if !cx.node.registry.is_active() {
            return self.register_as_empty(cx);
        }

        if !self.choose_replicas(cx) || self.0.state.awaits_replicas(cx.node) {
            cx.node.pending.awaiting_replicas.insert(slot);
            self.prioritize_snapshots(cx);
        }
        if !self.0.state.awaits_replicas(cx.node) {
            self.0.commit_inherited_values(cx.node);
            self.0.try_commit(cx);
            self.0.serve_parked(cx);
        }
    }

    /// Registers an empty replica set, so that all nodes know that the slot has no values. With `partition =
    /// "majority"`, the next owner would otherwise wait for every member.
    fn register_as_empty(&mut self, cx: &mut SlotContext<'_>) {
        let NodeState { cluster, registry, .. } = &mut *cx.node;
        let is_registered = registry.get(self.0.id).is_some_and(|it| it.set.epoch == self.0.epoch);
        if cluster.memberships.is_some() && !is_registered {
            registry.choose(self.0.id, self.0.epoch, Vec::new(), Vec::new(), None);
        }
    }

    /// Starts or continues the version vector of the values under this owner's epoch, unless that is
    /// already done.
    pub(super) fn take_over(&mut self, cx: &mut SlotContext<'_>) {
        if self.table().is_taken_over_in(self.0.epoch) {
            return;
        }
        if !self.table().has_history() {
            let values = &mut self.0.state.values;
            values.confirmation =
                if values.set.is_some() { Confirmation::Done } else { Confirmation::Exempt };
        } else if self.0.state.values.is_unclean && !is_disabled(Rule::MarkUncleanFailover) {
            self.0.record_unclean_failover(cx);
        }
        let (Stamp { epoch, index }, base) = (self.0.next_stamp(), self.table().fingerprint());
        self.0.state.values.takeover_index = index;
        self.0.propose(Change::TakeOverValues { epoch, base }, cx);
        // A follower with different values can't continue them. It detects that when it is asked to pull a snapshot.
        let log = self.0.log_mut().filter(|log| log.has_requested_snapshots());
        if let Some(log) = log {
            log.renew_snapshot_ids();
            cx.node.pending.needs_snapshot.insert(self.0.id);
        }
    }

    /// Makes the first write after a pause wait for another empty change.
    ///
    /// A replica's disk that is restored from a snapshot seems complete, so the next owner may continue from it. If the
    /// other disks knew no commit since that snapshot, they would lose an acknowledged write as an uncommitted one.
    pub(super) fn reconfirm_after_pause(&mut self, cx: &SlotContext<'_>) {
        if !cx.node.journal.unsynced.is_enabled() || is_disabled(Rule::ConfirmAfterPause) {
            return;
        }

        let OwnerState { values, log, script, .. } = &mut *self.0.state;
        let has_paused = cx.now.since(values.committed_at) >= CONFIRM_AFTER_MS
            && log.as_deref().is_none_or(|log| log.first_value_change(0).is_none());
        // The result of a script is prepared for the next index of the log.
        if has_paused && script.is_none() && values.confirmation == Confirmation::Done {
            values.confirmation = Confirmation::Needed;
        }
    }

    /// Whether the registered set may commit writes. If not, proposes the empty change that it must commit first. That
    /// change tells followers and disks that the changes from before the set are committed, so it waits for them.
    pub(super) fn is_set_confirmed(&mut self, cx: &mut SlotContext<'_>) -> bool {
        if self.0.state.values.is_confirmed() {
            return true;
        }
        let uncommitted = self.0.log_mut().and_then(|log| log.first_value_change(0));
        let values = &self.0.state.values;
        if uncommitted.is_none_or(|first| first >= values.chosen_at_index)
            && values.confirmation == Confirmation::Needed
        {
            let Stamp { epoch, index } = self.0.next_stamp();
            self.0.state.values.confirmation = Confirmation::Proposed(index);
            self.propose(ValuesSnapshot::new(epoch), Vec::new(), 0, cx);
        }
        false
    }

    /// Continues the confirmation of a new set, after the log was committed up to an index.
    pub(crate) fn continue_confirmation(&mut self, committed: u64, cx: &mut SlotContext<'_>) {
        let values = &mut self.0.state.values;
        if matches!(values.confirmation, Confirmation::Proposed(index) if index <= committed) {
            values.confirmation = Confirmation::Done;
        }
        if !values.held_results.is_empty() && self.is_set_confirmed(cx) {
            for (requester, result) in std::mem::take(&mut self.0.state.values.held_results) {
                cx.out.send(requester, Lane::Data, result);
            }
        }
        self.0.serve_parked(cx);
    }

    /// Keeps the replica set while all of its nodes are eligible, and otherwise chooses a new one. Returns false if
    /// there are too few eligible followers.
    fn choose_replicas(&mut self, cx: &mut SlotContext<'_>) -> bool {
        let (state, NodeState { me, cluster, registry, abandoned, .. }) =
            (&*self.0.state, &mut *cx.node);
        // The previous owner may still serve reads, which would miss the writes of this set.
        if matches!(state.values.source, ValueSource::Replica { leased_until } if cx.now < leased_until)
        {
            return false;
        }

        // The next owner trusts any one replica, so each must have all commits.
        let targets = cluster.replication_targets(*me, self.0.id);
        let committed = Some(self.table().committed()).filter(|it| it.epoch == self.0.epoch);
        let is_eligible = |node: &Incarnation| match state.log.as_deref() {
            _ if node == me => true,
            None => targets.contains(node),
            Some(log) => log.followers.get(node).is_some_and(|follower| {
                state.has_values(follower)
                    && committed.is_none_or(|committed| follower.acked >= committed.index)
                    && follower.acked >= state.values.revocation_index.min(log.committed())
                    && follower.unresponsive_ms(cx.now) < FOLLOWER_TIMEOUT_MS
            }),
        };

        // When all nodes stop together, each sees the others leave. None may then make itself the only replica: its disk
        // would be needed for the next start.
        let is_leaving = !cluster.view.contains(*me) && !is_disabled(Rule::LeaverKeepsReplicas);
        let kept = state.values.set.as_deref().filter(|_| is_leaving);
        let required = cluster.required_replicas().max(kept.map_or(0, |set| set.replicas.len()));

        let missing = abandoned.get(&self.0.id).map_or(&[][..], Vec::as_slice);
        let is_still_valid = |set: &ReplicaSet| {
            set.missing == missing
                && set.replicas.len() == required
                && satisfies_zones(&set.replicas, cluster)
                && set.replicas.iter().all(|it| is_eligible(&it.incarnation))
        };
        if state.values.set.as_deref().is_some_and(is_still_valid) {
            return true;
        }

        let followers = state.log.iter().flat_map(|log| log.followers.keys());
        let others = followers.filter(|node| !targets.contains(node));
        let eligible =
            [&*me].into_iter().chain(&targets).chain(others).filter(|node| is_eligible(node));
        let ids = eligible.filter_map(|node| {
            Some(NodeId { name: cluster.names.get(node)?.clone(), incarnation: *node })
        });
        let Some(replicas) = first_valid_set(ids, required, cluster) else { return false };

        self.0.state.lease.cancel_request();
        self.0.state.values.chosen_at_index = self.0.next_stamp().index;
        let state = &mut self.0.state.values;
        let is_exempt = state.confirmation == Confirmation::Exempt;
        state.confirmation = if is_exempt { Confirmation::Done } else { Confirmation::Needed };
        state.lease_confirmed_at = None;
        state.set = Some(match state.source {
            ValueSource::CachesOnly => {
                registry.choose_unregistered(self.0.id, self.0.epoch, replicas)
            }
            _ => registry.choose(
                self.0.id,
                self.0.epoch,
                replicas,
                missing.to_vec(),
                state.loss.clone(),
            ),
        });
        true
    }

    /// If requests wait for followers, makes these followers pull their snapshots of this slot first.
    fn prioritize_snapshots(&mut self, cx: &mut SlotContext<'_>) {
        let (slot, required) = (self.0.id, cx.node.cluster.required_replicas());
        let has_changes = self.0.log_mut().is_some_and(|log| log.first_value_change(0).is_some());
        if !has_changes && !cx.node.parked.has_requests(slot) {
            return;
        }
        cx.node.pending.blocking_requests.insert(slot);
        let Some(log) = self.0.log_mut() else { return };
        log.promote_substitute_for_zones(cx.node, cx.now);
        if log.prioritize_snapshots(required, cx.now) {
            cx.node.pending.needs_snapshot.insert(slot);
            cx.node.pending.urgent_snapshots.insert(slot);
        }
    }
}

/// Takes the first `len` candidates. If they share a zone, the next one from another zone replaces the last.
fn first_valid_set(
    mut candidates: impl Iterator<Item = NodeId>,
    len: usize,
    cluster: &ClusterState,
) -> Option<Vec<NodeId>> {
    let mut replicas: Vec<NodeId> = candidates.by_ref().take(len).collect();
    while !satisfies_zones(&replicas, cluster) {
        *replicas.last_mut()? = candidates.next()?;
    }
    (replicas.len() == len).then_some(replicas)
}

fn satisfies_zones(replicas: &[NodeId], cluster: &ClusterState) -> bool {
    cluster.satisfies_zones(replicas.iter().map(|replica| replica.incarnation))
        || is_disabled(Rule::ReplicaSetInTwoZones)
}
