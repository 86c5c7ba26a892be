//! Decides whether an owner may serve its registered data now, from its replica set, its log and the registry.
use super::owner::OwnerState;
use super::replica_set::Recovery;
use super::set_choice::satisfies_zones;
use crate::log::Log;
use crate::mutant::{Rule, is_disabled};
use crate::node::Node;
use crate::replicated::Replicated;
use orbweb_primitives::ids::Slot;
use orbweb_primitives::time::Millis;

/// How an owner responds to requests for registered data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetPhase {
    /// Missing nodes may have later data, so requests wait or are refused.
    Recovering,
    /// No slot has had registered data yet, so none has a replica set. The first request changes that.
    Unused,
    /// Requests wait until a set is registered, and its replicas have the data.
    Registering,
    /// Requests are served.
    Serving,
}

/// Which of the committed changes whose loss is tracked an owner has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Completeness {
    /// It lacks none that hasn't expired.
    All,
    /// Missing nodes may have others, and may still return.
    Unknown,
    /// Those of this many last milliseconds.
    YoungerThan(u64),
}

impl<A: Replicated> OwnerState<A> {
    /// Where this owner has got its registered data from.
    pub fn recovery(&self) -> Recovery {
        self.set.recovery()
    }

    /// Whether missing nodes may have later registered data. Without a quorum, that is always so.
    pub fn may_miss_registered_data(&self, node: &Node<A>, now: Millis) -> bool {
        !node.cluster.has_quorum || !self.has_recovered(now)
    }

    /// Whether the claim has found the latest registered data.
    fn has_recovered(&self, now: Millis) -> bool {
        match self.set.recovery() {
            Recovery::Missing => false,
            Recovery::Unregistered => {
                !self.may_miss_data(now) || is_disabled(Rule::WaitForLatestData)
            }
            Recovery::Replica { .. } => true,
        }
    }

    /// The phase isn't stored, because it also changes with the time, the registry and the followers' progress.
    pub fn set_phase(&self, node: &Node<A>, now: Millis) -> SetPhase {
        if self.may_miss_registered_data(node, now) {
            SetPhase::Recovering
        } else if self.replicated_index(node).is_some() {
            SetPhase::Serving
        } else if node.registry.is_active() {
            SetPhase::Registering
        } else {
            SetPhase::Unused
        }
    }

    /// Whether this owner has the data, but no registered set that could commit it. It may still wait for missing
    /// nodes, too.
    pub(crate) fn awaits_replicas(&self, node: &Node<A>) -> bool {
        self.set_phase(node, Millis::NEVER) == SetPhase::Registering
    }

    /// The index up to which all registered replicas have the log. `None` while they can commit nothing.
    pub(crate) fn replicated_index(&self, node: &Node<A>) -> Option<u64> {
        let set = self.set.chosen()?;

        // The next owner learns the set from a majority. It wouldn't ask these replicas for what they commit earlier.
        let is_registered =
            node.registry.is_registered(set.number) || is_disabled(Rule::RegisterFirst);
        let is_large_enough = set.replicas.len() >= node.cluster.required_replicas();
        if !is_registered || !is_large_enough || !satisfies_zones(&set.replicas, &node.cluster) {
            return None;
        }

        let Some(log) = self.log() else { return Some(0) };
        let mut others = set.replicas.iter().filter(|replica| replica.incarnation != node.me);
        others.try_fold(log.durable(), |index, replica| {
            let follower = log.follower(replica.incarnation).filter(|it| self.set.has_data(it))?;
            Some(index.min(follower.acked()))
        })
    }

    /// The index of the first change after the current set was chosen.
    pub fn set_chosen_at(&self) -> u64 {
        self.set.chosen_at_index()
    }

    /// Whether the set may acknowledge writes.
    pub fn is_confirmed(&self) -> bool {
        self.set.is_confirmed() || is_disabled(Rule::ConfirmNewSet)
    }

    /// Makes the results of writes wait for another empty change, as if the set were new.
    pub fn require_confirmation(&mut self) {
        self.set.reset_confirmation();
    }

    /// Records that the loss of the next change is tracked. It isn't part of the registered data, but each replica of a
    /// later set must have it.
    pub fn track_next_change(&mut self) {
        self.set.track(self.log().map_or(0, Log::last) + 1);
    }

    /// Which of the changes whose loss is tracked this owner has. Without a quorum, that leaves out those which another
    /// side has committed since the partition.
    pub fn completeness(&self, slot: Slot, now: Millis, node: &Node<A>) -> Completeness {
        if self.has_recovered(now) || !node.cluster.has_quorum && self.set.has_known_replica() {
            let loss = self.set.loss().filter(|loss| now < loss.expires_at);
            return loss
                .map_or(Completeness::All, |loss| Completeness::YoungerThan(loss.age_ms(now)));
        }
        let has_expired = |until| until <= now && !is_disabled(Rule::LossesExpire);
        if node.tracks_losses_until().is_none_or(has_expired) {
            return Completeness::All;
        }

        // The slot may wait for an operator. With less than half of the members here, the missing ones most likely serve.
        let owned_ms = now.since(self.won_at());
        let waited_ms = node.registry.waited_ms(slot, now).max(owned_ms);
        match waited_ms.checked_sub(node.replica_wait_ms) {
            Some(overdue_ms) if !node.cluster.is_minority => {
                Completeness::YoungerThan(overdue_ms.min(owned_ms))
            }
            _ => Completeness::Unknown,
        }
    }
}
