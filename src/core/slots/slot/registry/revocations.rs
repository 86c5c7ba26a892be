//! The registry's record of token revocations: until when the cluster has any, and which replica sets may lack
//! some. Both travel with the sets, so the next owner of a slot learns them from any majority.
use std::sync::Arc;

use super::ReplicaSetRegistry;
use super::waits::Age;
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{KnownLoss, LossTracking, ReplicaSet};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::PROTOCOL_OF_LOST_REVOCATIONS;

/// Release 0.6 doesn't say when its revocations expire, so their default TTL is assumed. The owner of a longer one
/// announces it when it scans the slot.
const UNKNOWN_TTL_MS: u64 = 30 * 24 * 3_600_000;
/// An owner announces this fraction more than a revocation needs, so that most revocations wait for no batch.
const HEADROOM_DIVISOR: u64 = 32;

/// A slot has resumed without the replicas that had its revocations. These can only concern older tokens.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Loss {
    age: Age,
    /// When the last of the lost revocations expires.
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
    /// Whether the cluster has ever revoked a token.
    pub(crate) fn has_revocations(&self) -> bool {
        self.revocations_expire_at.is_some()
    }

    /// When the last revocation of the cluster expires, or has expired; 0 if there never was one.
    pub(crate) fn revocations_expire_at(&self) -> Millis {
        self.revocations_expire_at.unwrap_or_default()
    }

    /// Records that the cluster has revocations for this many milliseconds; `None` if release 0.6 reports them.
    pub(crate) fn record_revocations(&mut self, ttl_ms: Option<u64>, now: Millis) {
        self.activate();
        let expires_at = now + ttl_ms.unwrap_or(UNKNOWN_TTL_MS);
        self.revocations_expire_at = self.revocations_expire_at.max(Some(expires_at));
    }

    /// Records a revocation of this node. Returns the first batch that announces an expiry time that covers it.
    pub(crate) fn announce_revocation(&mut self, ttl_ms: u64, now: Millis) -> u64 {
        if let Some(announced) = self.announced.filter(|it| now + ttl_ms <= it.expires_at) {
            return announced.batch;
        }

        let ttl_ms = ttl_ms.saturating_add(ttl_ms / HEADROOM_DIVISOR);
        self.record_revocations(Some(ttl_ms), now);
        let batch = self.last_closed + 1;
        self.announced = Some(Announcement { expires_at: now + ttl_ms, batch });
        batch
    }

    /// Records what a node that knows of revocations has sent with a set. Returns the loss of that set.
    pub(crate) fn learn_revocations(
        &mut self,
        set: &ReplicaSet,
        known: Option<&LossTracking>,
        now: Millis,
    ) -> Option<Arc<Loss>> {
        self.record_revocations(known.map(|known| known.ttl_ms), now);
        if let Some(known) = known {
            return known.loss.as_ref().map(|loss| Loss::from_frame(loss, now).into());
        }

        // Release 0.6 lists only the missing replicas, and not since when.
        let missing: Vec<Incarnation> = set.missing.iter().map(|it| it.incarnation).collect();
        (!missing.is_empty()).then(|| Loss::new(missing, self.revocations_expire_at(), now).into())
    }

    /// Restores the loss of a slot whose set was restored.
    pub(crate) fn restore_loss(&mut self, slot: Slot, loss: &Arc<Loss>) {
        if let Some(known) = self.get_mut(slot) {
            known.loss = Some(loss.clone());
        }
    }

    /// The record that other nodes get with a set that has this loss.
    pub(crate) fn known_revocations(
        &self,
        loss: Option<&Loss>,
        cluster: &ClusterState,
        now: Millis,
    ) -> Option<LossTracking> {
        if cluster.protocol_version < PROTOCOL_OF_LOST_REVOCATIONS {
            return None;
        }

        let ttl_ms = self.revocations_expire_at?.since(now);
        Some(LossTracking { ttl_ms, loss: loss.map(|loss| loss.to_frame(now)) })
    }
}
