//! An owner's state for [`CommitRule::RegisteredSet`]. Before the owner serves registered data, four things happen:
//!
//! 1. The claim finds the latest data (`claims/evidence.rs`).
//! 2. The owner *takes it over* with a change under its own epoch.
//! 3. It chooses a replica set among the followers that are full replicas, and registers that with a majority.
//! 4. The set *confirms* itself with an empty change. After a recovery, or from a restored disk, the next owner may never hear
//!    of this set, and continue from an earlier one. A replica with an acknowledged write of this set then also knows of
//!    a commit that the next owner lacks, even after a restart. So the two are merged, and the write isn't discarded.
//!
//! If a replica fails, writes wait until another follower has a snapshot and a new set is registered.
use std::sync::Arc;

use crate::log::FollowerProgress;
use crate::mutant::{Rule, is_disabled};
use crate::registry::Loss;
use orbweb_primitives::frames::ReplicaSet;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

/// Where an owner has got its registered data from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Recovery {
    /// The latest data may be on missing nodes.
    #[default]
    Missing,
    /// From any nodes, because no replica set is known.
    Unregistered,
    /// From a replica of the last set.
    Replica {
        /// Until this time, the owner of that set may serve reads.
        leased_until: Millis,
    },
}

/// How a slot resumes once its claim stops waiting for the replicas of the last set.
#[derive(Debug)]
pub(crate) struct Resumption {
    pub(crate) recovery: Recovery,
    /// Whether a missing node may have commits that this owner lacks.
    pub(crate) is_unclean: bool,
    pub(crate) loss: Option<Arc<Loss>>,
}

/// The state of the empty change that a new replica set commits before its first write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Confirmation {
    /// The next write must wait for one.
    #[default]
    Needed,
    /// This owner has created the data, so it has had no earlier set. The next set needs none.
    Exempt,
    /// Writes wait until the change with this index is committed.
    Proposed(u64),
    /// Writes don't wait.
    Done,
}

/// An owner's state for the registered data of a slot.
#[derive(Debug, Default)]
pub(crate) struct ReplicaSetState {
    recovery: Recovery,
    /// Whether a replica of the latest known set has responded to a claim that had no quorum.
    has_known_replica: bool,
    /// Whether the takeover must record that no registered replica has responded.
    is_unclean: bool,
    /// Set if the slot has resumed without changes whose loss is tracked. It is registered with the next set.
    loss: Option<Arc<Loss>>,
    /// The index of the change with which this owner took over the data; 0 = not yet.
    takeover_index: u64,
    /// The index of this owner's last change whose loss is tracked; 0 = none.
    tracked_index: u64,
    /// The set that this owner has chosen last.
    chosen: Option<Arc<ReplicaSet>>,
    /// The index of the first change after that choice.
    chosen_at_index: u64,
    /// When the last confirmed lease request that counts for this set was sent.
    lease_confirmed_at: Option<Millis>,
    confirmation: Confirmation,
}

impl ReplicaSetState {
    pub(super) fn recovery(&self) -> Recovery {
        self.recovery
    }

    pub(crate) fn chosen(&self) -> Option<&ReplicaSet> {
        self.chosen.as_deref()
    }

    pub(super) fn chosen_at_index(&self) -> u64 {
        self.chosen_at_index
    }

    pub(super) fn tracked_index(&self) -> u64 {
        self.tracked_index
    }

    pub(super) fn is_confirmed(&self) -> bool {
        matches!(self.confirmation, Confirmation::Done | Confirmation::Exempt)
    }

    pub(crate) fn takeover_index(&self) -> u64 {
        self.takeover_index
    }

    pub(crate) fn is_taken_over(&self) -> bool {
        self.takeover_index > 0
    }

    pub(crate) fn is_unclean(&self) -> bool {
        self.is_unclean
    }

    pub(crate) fn lease_confirmed_at(&self) -> Option<Millis> {
        self.lease_confirmed_at
    }

    pub(crate) fn confirm_lease(&mut self, at: Millis) {
        self.lease_confirmed_at = self.lease_confirmed_at.max(Some(at));
    }

    /// Records the claim's decision.
    pub(crate) fn resume(&mut self, Resumption { recovery, is_unclean, loss }: Resumption) {
        self.recovery = recovery;
        self.is_unclean = is_unclean;
        self.loss = loss;
    }

    /// Records that the slot waits only for a quorum, and lacks no tracked change that this side knows of but for `loss`.
    pub(crate) fn record_known_replica(&mut self, loss: Option<Arc<Loss>>) {
        self.has_known_replica = true;
        self.loss = loss;
    }

    pub(super) fn has_known_replica(&self) -> bool {
        self.has_known_replica
    }

    /// Records that this owner creates the data. No earlier set can have committed anything, so none is confirmed.
    pub(crate) fn record_creation(&mut self) {
        self.confirmation =
            if self.chosen.is_some() { Confirmation::Done } else { Confirmation::Exempt };
    }

    pub(crate) fn record_takeover(&mut self, index: u64) {
        assert!(index > self.takeover_index, "{self:?} is taken over again at {index}");
        self.takeover_index = index;
    }

    /// Records a new set. `index` is that of the next change.
    pub(crate) fn record_choice(&mut self, set: Arc<ReplicaSet>, index: u64) {
        self.chosen = Some(set);
        self.chosen_at_index = index;
        self.lease_confirmed_at = None;
        self.confirmation = match self.confirmation {
            Confirmation::Exempt => Confirmation::Done,
            _ => Confirmation::Needed,
        };
    }

    /// Records that the change with the index `next` confirms the set, if that is due. It tells followers and disks that
    /// the changes from before the set are committed, so it waits for them: `first_uncommitted` must be a later one.
    pub(crate) fn start_confirmation(&mut self, first_uncommitted: Option<u64>, next: u64) -> bool {
        let is_due = self.confirmation == Confirmation::Needed
            && first_uncommitted.is_none_or(|first| first >= self.chosen_at_index);
        if is_due {
            self.confirmation = Confirmation::Proposed(next);
        }
        is_due
    }

    /// Makes a confirmed set need another confirmation.
    pub(super) fn reset_confirmation(&mut self) {
        if self.confirmation == Confirmation::Done {
            self.confirmation = Confirmation::Needed;
        }
    }

    /// Records that the loss of the change with this index is tracked.
    pub(super) fn track(&mut self, index: u64) {
        self.tracked_index = index;
    }

    /// Records that the log is committed up to an index.
    pub(crate) fn record_commit(&mut self, committed: u64) {
        if matches!(self.confirmation, Confirmation::Proposed(index) if index <= committed) {
            self.confirmation = Confirmation::Done;
        }
    }

    pub(crate) fn loss(&self) -> Option<&Arc<Loss>> {
        self.loss.as_ref()
    }

    /// Forgets the loss, and returns whether there was one. The next set says so.
    pub(crate) fn accept_loss(&mut self) -> bool {
        let had_loss = self.loss.take().is_some();
        if had_loss {
            self.chosen = None;
        }
        had_loss
    }

    /// Whether a follower has the data that this owner took over.
    pub(super) fn has_data(&self, follower: &FollowerProgress) -> bool {
        follower.has_all_up_to(self.takeover_index) || is_disabled(Rule::TakeOverFirst)
    }

    /// `last` is the index of the log's last change.
    pub(super) fn assert_invariants(&self, last: u64, me: Incarnation) {
        assert!(
            self.takeover_index <= last && self.tracked_index <= last,
            "{self:?} is beyond {last}"
        );
        assert!(self.chosen_at_index <= last + 1, "{self:?} is beyond {last}");
        if let Confirmation::Proposed(index) = self.confirmation {
            assert!(
                self.chosen_at_index <= index && index <= last,
                "{self:?} is confirmed by another set"
            );
        }

        if let Some(set) = &self.chosen {
            assert_ne!(self.recovery, Recovery::Missing, "a set is chosen without the data");
            assert_eq!(set.epoch.owner, me, "the set is another owner's");
        }
    }
}
