//! The owner's steps towards a registered replica set. `slot/replica_set.rs` lists them.
use crate::application::{Application, OwnerEvent};
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::slot::{Choice, OwnedSlot, Recovery, SetPhase};
use orbweb_primitives::time::Millis;

// What a request for registered data needs.
impl<A: Application> OwnedSlot<'_, A> {
    /// The phase for a request that has arrived. If it must wait for a replica set, schedules the registration;
    /// `OwnerEvent::Unblocked` follows.
    pub fn request_set(&self, cx: &mut Context<'_, A>) -> SetPhase {
        let phase = self.owner.set_phase(cx.node, cx.now);
        if let SetPhase::Unused | SetPhase::Registering = phase {
            cx.node.registry.activate();
            cx.node.pending.to_reconcile.insert(self.id);
        }
        phase
    }

    /// Records that a request waits for a quorum. `OwnerEvent::Unblocked` follows with the next tick.
    pub fn wait_for_quorum(&self, node: &mut Node<A>) {
        node.pending.blocking_requests.insert(self.id);
    }

    /// Takes over the registered data under this owner's epoch, or creates it, unless that is done. Call this before a
    /// write, once the data is recovered.
    pub fn take_over(&mut self, cx: &mut Context<'_, A>) {
        match self.replica.registered().taken_over_in {
            Some(epoch) if epoch == self.epoch => return,
            Some(_) if self.owner.set.is_unclean() && !is_disabled(Rule::MarkUncleanFailover) => {
                self.mark_unclean_failover(cx);
            }
            Some(_) => {}
            None => self.owner.set.record_creation(),
        }

        let index = self.next_stamp().index;
        self.owner.set.record_takeover(index);
        self.notify(OwnerEvent::TakeOver, cx);
        let log = self.owner.log_mut().expect("the takeover was appended");
        assert_eq!(log.last(), index, "the takeover is one change");

        // A follower with different data can't continue it. It detects that when it is asked to pull a snapshot.
        if log.has_requested_snapshots() {
            log.renew_snapshot_ids();
            cx.node.pending.needs_snapshot.insert(self.id);
        }
    }

    /// Whether the set may acknowledge writes. If not, starts its confirmation; `OwnerEvent::Unblocked` follows.
    pub fn confirm_set(&mut self, cx: &mut Context<'_, A>) -> bool {
        if self.owner.is_confirmed() {
            return true;
        }

        let first_uncommitted = self.owner.log().and_then(|log| log.first_registered_change(0));
        let next = self.next_stamp().index;
        if self.owner.set.start_confirmation(first_uncommitted, next) {
            self.notify(OwnerEvent::Confirm, cx);
            assert_eq!(self.next_stamp().index, next + 1, "the confirmation is one change");
        }
        false
    }

    /// Makes the cluster track losses for this long. Returns whether a majority knows that. Until then, no change may be
    /// appended whose loss matters: the next owner wouldn't report it.
    pub fn track_losses(&self, ttl_ms: u64, cx: &mut Context<'_, A>) -> bool {
        let Node { registry, pending, .. } = &mut *cx.node;
        let batch = registry.announce_tracking(ttl_ms, cx.now);
        if registry.batch_of(self.id).is_none_or(|own| own < batch) {
            registry.enqueue(self.id);
            pending.to_reconcile.insert(self.id);
        }
        registry.is_registered(batch)
    }

    /// Forgets that the slot has lost changes, because an operator has accepted that.
    pub fn accept_loss(&mut self, node: &mut Node<A>) {
        if self.owner.set.accept_loss() {
            node.pending.to_reconcile.insert(self.id);
        }
    }
}

impl<A: Application> OwnedSlot<'_, A> {
    /// Takes the next step towards a registered set. Call this whenever that may have become possible.
    pub(crate) fn reconcile(&mut self, cx: &mut Context<'_, A>) {
        cx.node.pending.awaiting_replicas.remove(&self.id);

        // The application may want to refuse the requests that have waited for missing replicas, or for a quorum.
        if self.owner.recovery() == Recovery::Missing || !cx.node.cluster.has_quorum {
            return self.notify(OwnerEvent::Unblocked, cx);
        }
        if cx.node.cluster.required_replicas() == 0 {
            return;
        }

        if !self.replica.registered().is_empty {
            cx.node.registry.activate();
            self.take_over(cx);
        }
        if !cx.node.registry.is_active() {
            return self.register_as_empty(cx.node);
        }

        let has_set = self.update_set(cx.now, cx.node);
        let awaits_replicas = self.owner.awaits_replicas(cx.node);
        if !has_set || awaits_replicas {
            cx.node.pending.awaiting_replicas.insert(self.id);
            self.prioritize_snapshots(cx.now, cx.node);
        }
        if !awaits_replicas {
            self.notify(OwnerEvent::SetReady, cx);
            self.try_commit(cx);
            self.notify(OwnerEvent::Unblocked, cx);
        }
    }

    /// Registers an empty set, so that all nodes know that the slot has no registered data. The next owner would
    /// otherwise wait for every member.
    fn register_as_empty(&self, node: &mut Node<A>) {
        let is_registered = node.registry.get(self.id).is_some_and(|it| it.set.epoch == self.epoch);
        if !is_registered {
            node.registry.choose(self.id, self.epoch, Vec::new(), Vec::new(), None);
        }
    }

    /// Chooses a new set if the last one isn't valid any more. Returns false if that isn't possible yet.
    fn update_set(&mut self, now: Millis, node: &mut Node<A>) -> bool {
        let replicas = match self.choose_set(now, node) {
            Choice::Keep => return true,
            Choice::Wait => return false,
            Choice::New(replicas) => replicas,
        };
        assert!(replicas.len() >= node.cluster.required_replicas(), "{replicas:?} are too few");

        let missing = node.abandoned.get(&self.id).cloned().unwrap_or_default();
        let loss = self.owner.set.loss().cloned();
        let set = node.registry.choose(self.id, self.epoch, replicas, missing, loss);

        let next = self.next_stamp().index;
        self.owner.set.record_choice(set, next);
        self.owner.lease.cancel_request();
        true
    }

    /// If requests wait for followers, makes these followers pull their snapshots of this slot first.
    fn prioritize_snapshots(&mut self, now: Millis, node: &mut Node<A>) {
        let has_changes =
            self.owner.log().is_some_and(|log| log.first_registered_change(0).is_some());
        if !has_changes && !node.app.has_waiting_requests(self.id) {
            return;
        }
        node.pending.blocking_requests.insert(self.id);
        let Some(log) = self.owner.log_mut() else { return };

        // Only a full replica can be in a set.
        let responsive = || log.responsive_followers(now).chain([node.me]);
        let has_enough = responsive().count() >= node.cluster.required_replicas()
            && node.cluster.satisfies_zones(responsive());
        if !has_enough && let Some(substitute) = log.substitute() {
            log.promote(substitute);
        }

        if log.prioritize_snapshots() {
            node.pending.needs_snapshot.insert(self.id);
            node.pending.urgent_snapshots.insert(self.id);
        }
    }
}
