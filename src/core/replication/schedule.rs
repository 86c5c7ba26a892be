//! Decides when this node claims a slot whose preferred owner it is. None of this is needed for safety. It keeps two
//! nodes with different views from taking a slot from each other again and again.
mod debounce;
mod preemptors;

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::backoff::Backoff;
use crate::mutant::{Rule, is_disabled};
use crate::timeouts::{BACKOFF_RESET_MS, CLAIM_BACKOFF_MS, CLAIM_BACKOFF_MS_MAX, RELEASED_MS_MAX};
use debounce::Debounce;
use orbweb_members::state::ClusterState;
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};
use orbweb_primitives::time::Millis;
use preemptors::Preemptors;

/// When the next claims are due.
#[derive(Debug)]
pub(crate) struct ClaimSchedule {
    /// When to look for slots to claim; `None` = after the next change.
    due: Option<Millis>,
    backoffs: BTreeMap<Slot, ClaimBackoff>,
    view_debounce: Debounce,
    preemptors: Preemptors,
    /// The slots in which this node has stepped down without a successor, with the epoch and the time of that.
    released: BTreeMap<Slot, (Epoch, Millis)>,
    rng: StdRng,
}

/// A period in which this node doesn't claim a slot that it has lost.
#[derive(Clone, Copy, Debug, Default)]
struct ClaimBackoff {
    /// The end of the period, with jitter.
    until: Millis,
    step: Backoff,
}

/// The waits that apply to all slots at one moment. Each is `None` if it is over.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waits {
    stable_at: Option<Millis>,
    settled_at: Option<Millis>,
    reclaim_at: Option<Millis>,
}

impl ClaimSchedule {
    /// `seed` seeds the jitter of the backoffs.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            due: None,
            backoffs: BTreeMap::new(),
            view_debounce: Debounce::default(),
            preemptors: Preemptors::default(),
            released: BTreeMap::new(),
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// Makes this node look for slots to claim at `at`, or earlier.
    pub(crate) fn wake_at(&mut self, at: Millis) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    /// Returns the current waits, if it is time to look for slots to claim.
    pub(crate) fn start_round(&mut self, cluster: &ClusterState, now: Millis) -> Option<Waits> {
        if self.due.is_none_or(|due| now < due) {
            return None;
        }

        let stable_at = self.view_debounce.stable_at(now);
        let settled_at = self.view_debounce.settled_at(cluster.has_newcomer(), now);
        let reclaim_at = self.preemptors.reclaim_at(now);
        Some(match is_disabled(Rule::ClaimWhenStable) {
            true => Waits { stable_at: None, settled_at: None, reclaim_at },
            false => Waits { stable_at, settled_at, reclaim_at },
        })
    }

    /// Whether a slot may be claimed that was last promised to this epoch.
    pub(crate) fn allows(
        &self,
        slot: Slot,
        promised: Epoch,
        waits: Waits,
        cluster: &ClusterState,
        now: Millis,
    ) -> bool {
        let is_view_ready = match promised {
            // No node serves the slot, so no backoff applies. A later millisecond gives the new claim its own `won_at`.
            _ if let Some(released_at) = self.released_at(slot, promised) => {
                return waits.stable_at.is_none() && now > released_at;
            }
            Epoch::NONE => waits.stable_at.is_none(),
            _ if self.preemptors.defers_to(promised.owner, now) => false,
            _ => waits.settled_at.is_none() || !cluster.is_live(promised.owner),
        };
        is_view_ready && !self.is_backing_off(slot, now)
    }

    /// Schedules the next round for the end of the first wait. `others` are the ends of waits that aren't decided here.
    pub(crate) fn finish_round(&mut self, waits: Waits, others: &[Millis], now: Millis) {
        self.backoffs.retain(|_, backoff| now < backoff.until + BACKOFF_RESET_MS);

        let released = self.released.values().flat_map(|(_, at)| [*at + 1, *at + RELEASED_MS_MAX]);
        let backoffs = self.backoffs.values().map(|backoff| backoff.until);
        let ends = backoffs.chain(released).chain(others.iter().copied());
        let shared = [waits.stable_at, waits.settled_at, waits.reclaim_at].into_iter().flatten();
        self.due = ends.filter(|until| *until > now).chain(shared).min();
    }

    /// Whether this node leaves a slot to another `owner` for now.
    pub(crate) fn defers_to(&self, owner: Incarnation, slot: Slot, now: Millis) -> bool {
        self.is_backing_off(slot, now) || self.preemptors.defers_to(owner, now)
    }

    fn is_backing_off(&self, slot: Slot, now: Millis) -> bool {
        self.backoffs.get(&slot).is_some_and(|backoff| backoff.until > now)
    }

    /// Starts a backoff with jitter that lasts at least `min_ms`.
    pub(crate) fn back_off(&mut self, slot: Slot, min_ms: u64, now: Millis) {
        let backoff = self.backoffs.entry(slot).or_default();
        backoff.step.double(now, CLAIM_BACKOFF_MS..=CLAIM_BACKOFF_MS_MAX);

        let half = backoff.step.delay_ms() / 2;
        let jitter = self.rng.random_range(0..=half);
        let delay_ms = if is_disabled(Rule::ClaimAgain) { u64::MAX } else { half + jitter };
        backoff.until = now + delay_ms.max(min_ms);

        let until = backoff.until;
        self.wake_at(until);
    }

    /// Records that this node has stepped down in a slot without a successor.
    pub(crate) fn record_release(&mut self, slot: Slot, epoch: Epoch, now: Millis) {
        self.released.insert(slot, (epoch, now));
        self.wake_at(now);
    }

    /// Whether a released slot has waited so long that this node claims it, even if the view says otherwise.
    pub(crate) fn is_overdue(&self, slot: Slot, promised: Epoch, now: Millis) -> bool {
        self.released_at(slot, promised).is_some_and(|at| now.since(at) >= RELEASED_MS_MAX)
    }

    /// When this node released a slot, if no node has claimed it since.
    pub(crate) fn released_at(&self, slot: Slot, promised: Epoch) -> Option<Millis> {
        self.released.get(&slot).filter(|(epoch, _)| *epoch == promised).map(|(_, at)| *at)
    }

    /// Ends the backoff of a slot, if it has one.
    pub(crate) fn end_backoff(&mut self, slot: Slot, now: Millis) {
        if self.backoffs.remove(&slot).is_some() {
            self.wake_at(now);
        }
    }

    /// Records that a node has taken a slot whose preferred owner is this one. `nodes` is the size of the view.
    pub(crate) fn record_preemption(&mut self, preemptor: Incarnation, nodes: usize, now: Millis) {
        self.preemptors.record(preemptor, nodes, now);
    }

    /// Records that the view has changed. `nodes` is its new size.
    pub(crate) fn record_view_change(&mut self, nodes: usize, now: Millis) {
        self.view_debounce.record_change(nodes, now);
    }

    /// Records that the cluster state has changed. The backoff of a slot ends if its owner is dead.
    pub(crate) fn record_cluster_change(
        &mut self,
        is_owner_live: impl Fn(Slot) -> bool,
        now: Millis,
    ) {
        self.backoffs.retain(|slot, _| is_owner_live(*slot));
        self.due = Some(now);
    }
}
