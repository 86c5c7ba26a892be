//! Tracks losses. Some changes matter only until they expire, and an application may be able to go on without them if it
//! knows which it may lack. So the registry records until when the cluster has such changes, and which slots have
//! resumed without their replicas. Both travel with the sets, so the next owner learns them from any majority.
use std::sync::Arc;

use super::ReplicaSetRegistry;
use super::waits::Age;
use orbweb_primitives::frames::{KnownLoss, LossTracking, ReplicaSet};
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;

/// A disk of release 0.6 doesn't say for how long losses are tracked, so the usual TTL is assumed. The owner of a change with a longer one
/// announces it when it scans the slot.
const UNKNOWN_TTL_MS: u64 = 30 * 24 * 3_600_000;
/// An owner announces this fraction more than a change needs, so that most changes wait for no batch.
const HEADROOM_DIVISOR: u64 = 32;

/// A slot has resumed without the replicas that had its committed changes. It can lack only older changes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Loss {
    age: Age,
    /// When the last of the lost changes expires.
    pub(crate) expires_at: Millis,
    /// The loss ends if one of these returns with its data.
    pub(crate) replicas: Vec<Incarnation>,
}

impl Loss {
    /// A loss that happens now.
    pub(crate) fn new(replicas: Vec<Incarnation>, expires_at: Millis, now: Millis) -> Self {
        Self { age: Age::new(0, now), expires_at, replicas }
    }

    pub(crate) fn from_frame(loss: &KnownLoss, now: Millis) -> Self {
        let age = Age::new(loss.age_ms, now);
        Self { age, expires_at: now + loss.ttl_ms, replicas: loss.replicas.clone() }
    }

    pub(crate) fn to_frame(&self, now: Millis) -> KnownLoss {
        KnownLoss {
            age_ms: self.age_ms(now),
            ttl_ms: self.expires_at.since(now),
            replicas: self.replicas.clone(),
        }
    }

    pub(crate) fn age_ms(&self, now: Millis) -> u64 {
        self.age.ms(now)
    }
}

/// An expiry time that this node has announced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Announcement {
    expires_at: Millis,
    /// The first batch that carries it.
    batch: u64,
}

impl ReplicaSetRegistry {
    /// Whether the cluster has ever tracked losses.
    pub(crate) fn tracks_losses(&self) -> bool {
        self.tracks_losses_until.is_some()
    }

    /// When the last change whose loss is tracked expires, or has expired; 0 if there never was one.
    pub(crate) fn tracks_losses_until(&self) -> Millis {
        self.tracks_losses_until.unwrap_or_default()
    }

    /// Records that the cluster tracks losses for this many milliseconds; `None` if the source doesn't say.
    pub(crate) fn track_losses(&mut self, ttl_ms: Option<u64>, now: Millis) {
        self.activate();
        let expires_at = now + ttl_ms.unwrap_or(UNKNOWN_TTL_MS);
        self.tracks_losses_until = self.tracks_losses_until.max(Some(expires_at));
    }

    /// Records a change of this node whose loss must be tracked. Returns the first batch that announces an expiry time that covers it.
    pub(crate) fn announce_tracking(&mut self, ttl_ms: u64, now: Millis) -> u64 {
        if let Some(announced) = self.announced.filter(|it| now + ttl_ms <= it.expires_at) {
            return announced.batch;
        }

        let ttl_ms = ttl_ms.saturating_add(ttl_ms / HEADROOM_DIVISOR);
        self.track_losses(Some(ttl_ms), now);
        let batch = self.last_closed + 1;
        self.announced = Some(Announcement { expires_at: now + ttl_ms, batch });
        batch
    }

    /// Records what a node that tracks losses has sent with a set. Returns the loss of that set.
    pub(crate) fn learn_loss(
        &mut self,
        set: &ReplicaSet,
        known: Option<&LossTracking>,
        now: Millis,
    ) -> Option<Arc<Loss>> {
        self.track_losses(known.map(|known| known.ttl_ms), now);
        if let Some(known) = known {
            return known.loss.as_ref().map(|loss| Loss::from_frame(loss, now).into());
        }

        // Disks of release 0.6, and nodes of 0.7 that haven't observed their cluster yet, list only the missing replicas.
        let missing: Vec<Incarnation> = set.missing.iter().map(|it| it.incarnation).collect();
        (!missing.is_empty()).then(|| Loss::new(missing, self.tracks_losses_until(), now).into())
    }

    /// Restores the loss of a slot whose set was restored.
    pub(crate) fn restore_loss(&mut self, slot: Slot, loss: &Arc<Loss>) {
        if let Some(known) = self.get_mut(slot) {
            known.loss = Some(loss.clone());
        }
    }

    /// The record that other nodes get with a set that has this loss.
    pub(crate) fn loss_tracking(&self, loss: Option<&Loss>, now: Millis) -> Option<LossTracking> {
        let ttl_ms = self.tracks_losses_until?.since(now);
        Some(LossTracking { ttl_ms, loss: loss.map(|loss| loss.to_frame(now)) })
    }
}
