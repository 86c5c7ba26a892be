//! Winning a claim. Nodes that were missing may still respond later.
use super::stale_requests::StaleRequests;
use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::output::{ClaimStep, Output};
use crate::slot::state::SlotState;
use orbweb_members::departures::REJOIN_WINDOW_MS;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::Lane;
use orbweb_protocol::time::Millis;

impl Ownership {
    /// Makes this node the owner of the slots of a claim. `complete`: all acceptors have responded.
    pub(super) fn win(&mut self, number: u64, complete: bool, now: Millis, out: &mut Output) {
        let claim = self.claims.open.get_mut(&number).expect("only an open claim is won");
        debug_assert!(claim.won_at.is_none(), "claim {number} is won twice");
        let slots = claim.slots.clone();
        claim.won_at = Some(now);

        let elapsed_ms = now.since(claim.started_at);
        out.log_claim(number, ClaimStep::Won { elapsed_ms, is_complete: complete }, slots.len());
        let counters = &mut self.node.counters;
        counters.claim_durations.record(elapsed_ms * 1_000);
        counters.slots_won += slots.len() as u64;
        counters.slots_won_incomplete += if complete { 0 } else { slots.len() as u64 };

        // An unresponsive live node may have data that was acknowledged with fewer replicas, so it counts as missing
        // from this moment. A node that is known only from other nodes may be dead, so it counts as missing from the
        // first request.
        let cluster = self.node.cluster.clone();
        let unresponsive = claim.acceptors.iter().filter(|(_, acceptor)| !acceptor.is_done());
        let missing_since =
            unresponsive.map(
                |(node, acceptor)| {
                    if cluster.is_live(*node) { now } else { acceptor.first_asked_at }
                },
            );
        let until = missing_since.max().map(|at| at + REJOIN_WINDOW_MS).unwrap_or_default();
        let unreported = claim.acceptors.iter().filter(|(_, acceptor)| !acceptor.promised);
        let mut unreported: Vec<Incarnation> = unreported.map(|(node, _)| *node).collect();
        // A node that has departed may only be stalled, and still have subscribers.
        unreported.extend(self.node.departures.nodes());

        // An incomplete claim has taken long, so its responses are stale.
        let skips_announcement = |node: &Incarnation| {
            complete
                && claim.acceptors.get(node).is_some_and(|acceptor| acceptor.skips_announcement)
                && !is_disabled(Rule::TargetedOwnerAnnouncement)
        };
        let recipients: Vec<Incarnation> =
            cluster.live.iter().copied().filter(|it| !skips_announcement(it)).collect();

        let stale = StaleRequests::new(claim);
        let replication_factor = cluster.replication_factor();
        let mut missing =
            self.node.departures.missing_data_window(replication_factor, &claim.skipped, now);
        claim.values.undecided.clone_from(&slots);
        missing.incomplete_until = until.max(missing.incomplete_until);
        missing.committed_missing_until = until.max(missing.committed_missing_until);

        for slot in &slots {
            // Other owners may have chosen sets since this node last sent one.
            self.node.registry.batches.remove(slot);
            let mut interest = self.slots.win(*slot, now, missing);
            // A requester's interest counts even if this node doesn't know the requester yet, but not if this node saw it
            // become unreachable.
            interest.retain(|(requester, _)| !self.node.departures.has(*requester));
            let mut owned = self.slots.owned(*slot).expect("the slot was just won");
            owned.state.unreported_requesters.clone_from(&unreported);
            owned.start_ownership(interest, &mut self.node.context(now, out));
        }

        self.decide_values(number, false, now);
        if let Some(claim) = self.claims.open.get_mut(&number) {
            // Nodes that start in the meantime learn from this owner which replicas these slots wait for.
            for slot in &claim.values.undecided {
                self.node.registry.enqueue(*slot);
            }
            self.node.pending.to_reconcile.extend(&claim.values.undecided);
            if complete {
                claim.slots.clone_from(&claim.values.undecided);
            }
            if claim.slots.is_empty() {
                self.claims.open.remove(&number);
            }
        }

        self.slots.announce(Lane::Data, &recipients, slots.iter().copied(), false, out);
        for slot in slots {
            let subscribers = self.slots.get(slot).and_then(SlotState::subscribers);
            self.node.parked.drop_if(slot, |request| stale.contains(request, subscribers));
            self.serve_parked(slot, now, out);
        }
    }
}
