//! Leases. An owner answers reads as current only if enough other nodes confirmed a moment ago that they have
//! promised the slot to nobody else. So an owner that was paused or cut off asks first, and hears that its
//! time is over. Operations need no lease, because other nodes hold them before they are answered. Only after
//! a pause the owner asks before it takes operations, too: the next owner may have them already.
use super::host::{SlotContext, SlotHost};
use super::log::Log;
use super::owned::Owned;
use crate::mutant::{Rule, without};
use crate::protocol::ids::Slot;
use crate::protocol::time::Millis;

/// How long a confirmation holds, counted from the question.
pub(crate) const LEASE_MS: u64 = 500;
/// Pause before an unanswered question is asked again.
const ASK_AGAIN_MS: u64 = 100;

/// Whether other nodes have confirmed an owned slot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lease {
    /// When the last confirmation was asked for.
    confirmed: Option<Millis>,
    /// When other nodes were asked last, if that was a moment ago.
    asked: Option<Millis>,
    /// When this process was found to have been held up, if no node has confirmed the ownership since. One
    /// confirmation is enough, however often the process is held up meanwhile.
    doubted: Option<Millis>,
}

impl Lease {
    /// Notes that another node may have taken over the slot.
    pub(crate) fn doubt(&mut self, now: Millis) {
        *self = Self { doubted: self.doubted.or(Some(now)), ..Self::default() };
    }

    /// Notes that enough nodes have confirmed the ownership, as asked at `at`.
    pub(crate) fn confirm(&mut self, at: Millis, now: Millis) {
        self.doubted = self.doubted.filter(|since| at < *since);
        if now.since(at) < LEASE_MS {
            self.confirmed = Some(at);
        }
    }

    /// Whether other nodes were asked so short a time ago that their answer may still come.
    pub(crate) fn was_asked_lately(&self, now: Millis) -> bool {
        self.asked.is_some_and(|at| now.since(at) < ASK_AGAIN_MS)
    }

    /// Stops waiting for answers, so that the next question goes at once. Returns whether there was a question.
    pub(crate) fn give_up(&mut self) -> bool {
        self.asked.take().is_some()
    }
}

impl Owned {
    /// Whether operations may be taken. If not, other nodes are asked.
    pub(super) fn takes_operations(&mut self, slot: Slot, cx: &mut SlotContext<'_>) -> bool {
        if self.lease.doubted.is_none() {
            return true;
        }
        let is_current = self.is_current(slot, cx);
        if is_current {
            self.lease.doubted = None;
        }
        is_current
    }

    /// Whether the content of the slot may be shown as current. If only a confirmation is missing, this node asks for
    /// one, and the parked requests wait for the answer.
    pub(crate) fn is_current(&mut self, slot: Slot, cx: &mut SlotContext<'_>) -> bool {
        let is_current = self.is_known_current(cx.node, cx.now);
        if !is_current {
            self.ask_for_lease(slot, cx);
        }
        is_current
    }

    /// Asks other nodes for a confirmation, unless they were asked a moment ago.
    pub(crate) fn ask_for_lease(&mut self, slot: Slot, cx: &mut SlotContext<'_>) {
        if self.is_settled() && !self.lease.was_asked_lately(cx.now) {
            self.lease.asked = Some(cx.now);
            cx.node.agenda.confirming.insert(slot);
            cx.node.agenda.unconfirmed.insert(slot);
        }
    }

    /// Whether values may be shown as current. That takes a lease from nodes of which the next owner must hear one.
    pub(super) fn has_lease_for_values(&self, node: &SlotHost, now: Millis) -> bool {
        let has_followers = self.values.set.as_deref().is_some_and(|set| set.replicas.len() > 1);
        let confirmed = self.values.confirmed.is_some_and(|at| now.since(at) < LEASE_MS);
        self.is_known_current(node, now)
            && (confirmed || !has_followers || without(Rule::LeaseFromReplicas))
    }

    /// The same without asking. All that was taken over with the slot must be committed, and enough nodes must have
    /// confirmed a moment ago that this node still owns the slot.
    pub(super) fn is_known_current(&self, node: &SlotHost, now: Millis) -> bool {
        let alone = node.outlook.view.members().iter().all(|it| it.id.incarnation == node.me);
        let confirmed = self.lease.confirmed.is_some_and(|at| now.since(at) < LEASE_MS);
        self.is_settled() && (alone || confirmed || without(Rule::ReadLease))
    }

    /// An earlier owner may have acknowledged what was taken over with the slot. It must be committed here before
    /// anything of the slot is shown.
    pub(super) fn is_settled(&self) -> bool {
        self.log.as_deref().is_none_or(Log::is_settled) || without(Rule::SettleFirst)
    }
}
