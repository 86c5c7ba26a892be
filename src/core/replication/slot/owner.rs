//! The owner's state for a slot. All of it is part of the role, so it is dropped as soon as the owner steps down.
use super::replica::Replica;
use super::replica_set::ReplicaSetState;
use crate::lease::Lease;
use crate::log::{Entry, Log};
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::replicated::{DiskRule, Replicated};
use orbweb_members::departures::MissingDataWindow;
use orbweb_primitives::frames::SlotTerm;
use orbweb_primitives::ids::{Epoch, Incarnation, Slot, Stamp};
use orbweb_primitives::time::Millis;

/// An owner's state for a slot.
#[derive(Debug)]
pub struct OwnerState<A: Replicated> {
    won_at: Millis,
    /// Until when missing nodes may have data that this owner lacks.
    missing: MissingDataWindow,
    pub(crate) lease: Lease,
    /// `None` while the slot is empty, as most slots of an idle node are.
    pub(crate) log: Option<Box<Log<A>>>,
    pub(crate) set: ReplicaSetState,
}

/// The owner's handle to a slot.
pub struct OwnedSlot<'a, A: Replicated> {
    /// The slot's number.
    pub id: Slot,
    /// The epoch under which this node owns it.
    pub epoch: Epoch,
    /// The protocol's state.
    pub owner: &'a mut OwnerState<A>,
    /// The application's state.
    pub app: &'a mut A::Owner,
    /// The data.
    pub replica: &'a mut Replica<A>,
}

impl<A: Replicated> OwnerState<A> {
    pub(super) fn new(won_at: Millis, missing: MissingDataWindow) -> Self {
        Self {
            won_at,
            missing,
            lease: Lease::default(),
            log: None,
            set: ReplicaSetState::default(),
        }
    }

    /// When this node won the slot.
    pub fn won_at(&self) -> Millis {
        self.won_at
    }

    /// The log, unless the slot has always been empty.
    pub fn log(&self) -> Option<&Log<A>> {
        self.log.as_deref()
    }

    /// The same, to add waiters.
    pub fn log_mut(&mut self) -> Option<&mut Log<A>> {
        self.log.as_deref_mut()
    }

    /// The stamp of the next change, for an owner with this epoch.
    pub fn next_stamp(&self, epoch: Epoch) -> Stamp {
        // Two sides of a partition may pick the same term. Only the owner in the epoch tells their changes apart.
        let owner =
            if is_disabled(Rule::IncarnationInEpoch) { Incarnation(0) } else { epoch.owner };
        Stamp { epoch: Epoch { owner, ..epoch }, index: self.log().map_or(0, Log::last) + 1 }
    }

    /// Whether the slot was won recently while a node was missing. That node may have any data, committed or not.
    pub fn is_incomplete(&self, now: Millis) -> bool {
        now < self.missing.incomplete_until
    }

    /// Whether the slot was won recently while so many nodes were missing that only they may have committed changes.
    pub fn may_miss_data(&self, now: Millis) -> bool {
        now < self.missing.committed_missing_until
    }

    /// Records what is known once all acceptors of the claim have responded.
    pub(crate) fn set_missing(&mut self, missing: MissingDataWindow) {
        self.missing = missing;
    }

    /// Like [`Self::set_missing`], but later failures don't prolong a wait.
    pub(crate) fn shorten_missing(&mut self, known: MissingDataWindow) {
        let MissingDataWindow { incomplete_until, committed_missing_until } = self.missing;
        self.missing = MissingDataWindow {
            incomplete_until: incomplete_until.min(known.incomplete_until),
            committed_missing_until: committed_missing_until.min(known.committed_missing_until),
        };
    }

    /// Whether the log has capacity for one more change.
    pub fn accepts_changes(&self) -> bool {
        self.log().is_none_or(Log::has_capacity)
    }

    /// Whether a change that is appended now can be committed, too.
    pub fn can_append(&self, node: &Node<A>) -> bool {
        self.accepts_changes() && node.cluster.required_replicas() > 0
    }

    /// How many nodes store all committed changes, including this one.
    pub fn committed_replicas(&self) -> u8 {
        self.log().map_or(1, Log::committed_replicas).min(255) as u8
    }

    /// Whether the committed changes are still stored as an acknowledgement requires. Replicas may have failed since
    /// the commit.
    pub fn has_required_replicas(&self, node: &Node<A>) -> bool {
        usize::from(self.committed_replicas()) >= node.cluster.required_replicas()
            && self.log().is_none_or(|log| log.is_committed_in_zones(node.me, &node.cluster))
    }

    /// An earlier owner may have acknowledged the inherited changes. A read before their commit would miss them.
    pub(super) fn has_committed_inherited(&self) -> bool {
        self.log().is_none_or(Log::has_committed_inherited)
            || is_disabled(Rule::CommitInheritedFirst)
    }

    pub(super) fn assert_invariants(&self, slot: Slot, node: &Node<A>) {
        self.set.assert_invariants(self.log().map_or(0, Log::last), node.me);

        let Some(log) = self.log() else { return };
        log.assert_accounting();
        assert!(log.follower(node.me).is_none(), "{slot:?} follows itself");
        assert!(
            log.last() == log.committed() || node.pending.unacked.contains(slot),
            "{slot:?} is never retried"
        );
    }
}

impl<'a, A: Replicated> OwnedSlot<'a, A> {
    /// Appends a change that the application has applied to the data. Its commit is an `OwnerEvent::Committed`.
    pub fn append(mut self, change: A::Change, cx: &mut Context<'_, A>) -> &'a mut Entry<A> {
        assert_eq!(self.epoch.owner, cx.node.me, "the owner of {:?}", self.id);
        cx.node.pending.unsent.insert(self.id);
        cx.node.pending.unacked.insert(self.id);

        self.ensure_log(cx);
        let log = self.owner.log_mut().expect("it was just opened");
        if cx.node.disk.delays_commit(A::disk_rule(&change)) {
            log.stored.wait_for(log.last() + 1);
            cx.node.disk.acks.request_sync(self.id);
        }
        log.push(change, &mut cx.node.entry_queues)
    }

    /// Opens the log, if the slot never had data.
    pub fn ensure_log(&mut self, cx: &mut Context<'_, A>) {
        if self.owner.log.is_none() {
            self.open_log(true, cx);
        }
    }

    /// Opens the log. `started_empty`: the slot never had data.
    pub(crate) fn open_log(&mut self, started_empty: bool, cx: &mut Context<'_, A>) {
        assert!(self.replica.data().is_some(), "logs are only looked up in slots with data");
        assert!(self.owner.log.is_none(), "{:?} has a log", self.id);

        self.owner.log = Some(Box::new(Log::new(started_empty)));
        self.wait_for_disk(cx);
        self.assign_followers(cx.now, cx.node);
    }

    /// Records that the disk may lack data that isn't in the log. If all commits wait for the disk, this node is no replica
    /// until the next sync. Otherwise that data reaches the disk together with the next change that waits.
    pub(crate) fn wait_for_disk(&mut self, cx: &mut Context<'_, A>) {
        if cx.node.disk.delays_commit(DiskRule::AnyDisk) {
            let log = self.owner.log_mut().expect("the slot has data");
            log.stored.wait_for_all(log.last());
            cx.node.disk.acks.invalidate_in_flight(self.id);
        }
    }

    /// Assigns the followers: the next nodes on the ring, and joining nodes that will be.
    pub(crate) fn assign_followers(&mut self, now: Millis, node: &mut Node<A>) {
        let Some(log) = self.owner.log_mut() else { return };
        let mut targets = node.replication_targets(self.id);
        let Node { me, cluster, pending, registry, .. } = node;

        // Even with a replication factor of 1, the next owner gets a replica before the slot moves.
        if targets.is_empty() && !cluster.view.contains(*me) {
            targets.extend(cluster.placement.preferred_owner(self.id));
        }

        if log.assign(&targets, cluster, registry.is_active(), now) {
            pending.needs_snapshot.insert(self.id);
        }
        if registry.is_active() {
            pending.to_reconcile.insert(self.id);
        }
        pending.unsent.insert(self.id);
        pending.unacked.insert(self.id);
    }

    /// The stamp of the next change.
    pub fn next_stamp(&self) -> Stamp {
        self.owner.next_stamp(self.epoch)
    }

    /// The slot and the term in which this node owns it.
    pub(crate) fn term(&self) -> SlotTerm {
        SlotTerm { slot: self.id, term: self.epoch.term }
    }
}
