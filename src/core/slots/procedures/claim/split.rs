//! Splits a claim whose pulls take long, so that each slot is served as soon as its own data has arrived.
use std::collections::BTreeSet;

use super::Claim;
use super::prepare::PrepareRequest;
use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::output::Output;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::ranges_by_term;
use orbweb_protocol::time::Millis;

/// The minimum time before and between the splits of a claim. Each is announced to the other nodes.
const SPLIT_INTERVAL_MS: u64 = 250;

impl Ownership {
    /// If all acceptors have promised, wins the slots that no pull has yet to transfer, as a claim of their own.
    pub(super) fn win_pulled_slots(&mut self, number: u64, now: Millis, out: &mut Output) {
        let claim = self.claims.open.get_mut(&number).expect("only an open claim is split");
        let is_due = claim.won_at.is_none()
            && now.since(claim.split_at) >= SPLIT_INTERVAL_MS
            && claim.acceptors.values().all(|acceptor| acceptor.promised)
            && claim.may_win(self.node.cluster.required_replicas());
        if !is_due || is_disabled(Rule::WinPulledSlots) {
            return;
        }

        // A slot that is won before its pull has ended would lack acknowledged data.
        let mut unpulled: BTreeSet<Slot> = BTreeSet::new();
        for pull in claim.acceptors.values().flat_map(|acceptor| &acceptor.pulls) {
            let Some(slots) = self.pulls.remaining_slots(*pull) else { return };
            unpulled.extend(slots);
        }

        claim.split_at = now;
        let slots: BTreeSet<Slot> =
            claim.slots.extract_if(.., |slot| !unpulled.contains(slot)).collect();
        if slots.is_empty() {
            return;
        }

        self.claims.last_number += 1;
        let number = self.claims.last_number;
        let terms =
            ranges_by_term(slots.iter().map(|slot| (*slot, self.slots.promised(*slot).term)));
        let mut acceptors = claim.acceptors.clone();
        for acceptor in acceptors.values_mut() {
            acceptor.pulls.clear();
        }
        let pulled = Claim {
            slots,
            request: PrepareRequest::new(number, terms, &self.node.cluster),
            acceptors,
            skipped: claim.skipped.clone(),
            values: claim.values.clone(),
            ..*claim
        };
        self.claims.open.insert(number, pulled);
        self.check_claim(number, now, out);
    }
}
