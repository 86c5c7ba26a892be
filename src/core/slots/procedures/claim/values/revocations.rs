//! Decides whether a slot that resumes may have lost revocations of tokens. `slot/values/revocations.rs` says what
//! follows from that.
use std::sync::Arc;

use super::ValueRecovery;
use crate::mutant::{Rule, is_disabled};
use crate::slot::registry::{Loss, ReplicaSetRegistry};
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::time::Millis;

impl ValueRecovery {
    /// The loss with which a slot resumes now, if any. `is_complete`: no node can have later values.
    pub(super) fn revocation_loss(
        &self,
        slot: Slot,
        is_complete: bool,
        registry: &ReplicaSetRegistry,
        now: Millis,
    ) -> Option<Arc<Loss>> {
        let expires_at = registry.revocations_expire_at();
        if expires_at <= now {
            return None;
        }

        let known = registry.get(slot);
        let has_ended = |loss: &Loss| {
            let has_returned = loss.replicas.iter().any(|replica| self.has_data_of(*replica));
            loss.expires_at <= now || has_returned && !is_disabled(Rule::ReturnEndsLoss)
        };
        let inherited = known.and_then(|known| known.loss.clone());
        let inherited = inherited.filter(|it| !has_ended(it) && !is_disabled(Rule::InheritLoss));

        // Replicas that have restarted without their disks end the wait for values, but bring nothing back.
        let replicas = known.iter().flat_map(|known| &known.set.replicas);
        let (present, gone): (Vec<_>, Vec<_>) =
            replicas.map(|it| it.incarnation).partition(|replica| self.has_data_of(*replica));
        if is_complete && (gone.is_empty() || !present.is_empty()) {
            return inherited;
        }

        // After two losses, no single replica has all that is missing.
        let replicas = if inherited.is_some() { Vec::new() } else { gone };
        Some(Loss::new(replicas, expires_at, now).into())
    }

    /// Whether the data of a replica was pulled: from itself, or from a node that has restored its disk.
    fn has_data_of(&self, replica: Incarnation) -> bool {
        let successor = self.successors.get(&replica);
        self.responded.contains(&replica)
            || successor.is_some_and(|(node, _)| self.responded.contains(node))
    }
}
