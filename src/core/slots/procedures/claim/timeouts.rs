//! Timeouts and retries of claims. An unresponsive acceptor gets retries, and finally counts as missing. A claim
//! doesn't wait for a node that has left or failed. A node counts as responsive while its response or its
//! snapshots are in transit.
use super::Claims;
use super::progress::{AcceptorProgress, RETRY_MS};
use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::procedures::pull::Pulls;
use crate::slot::node_state::NodeState;
use crate::slot::output::Output;
use crate::slot::transit::Transit;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::Lane;
use orbweb_protocol::time::Millis;

/// A node counts as missing if neither its response nor a part of its snapshots has arrived for this long. The claim
/// then continues without it.
pub(crate) const ACCEPTOR_TIMEOUT_MS: u64 = 1_000;
/// The delay before a retry to a missing node. If all nodes are slow because they are overloaded, retries add to the
/// load.
const RETRY_MISSING_MS: u64 = 2 * ACCEPTOR_TIMEOUT_MS;
/// If a node's snapshots keep getting lost, the claim continues without the node after this many attempts.
const ATTEMPTS_MAX: u32 = 16;

impl AcceptorProgress {
    /// Runs the timers of the acceptor `node`. Returns the number of the next attempt, if it must be asked again.
    fn check_timeouts(
        &mut self,
        node: Incarnation,
        pulls: &Pulls,
        transit: &mut Transit,
        now: Millis,
    ) -> Option<u32> {
        if self.promised && self.pulls.iter().any(|pull| !pulls.is_open(*pull)) {
            // A pull has failed: one of its parts was lost, or couldn't be applied. Only the first retries are
            // immediate. Later ones wait for the timeout below.
            self.missing |= self.attempt >= ATTEMPTS_MAX;
            if !self.missing {
                return Some(self.restart());
            }
        }
        if self.is_done() || now.since(self.timer.started_at()) < RETRY_MS {
            return None;
        }

        let lane = if self.promised { Lane::Bulk } else { Lane::Data };
        if self.promised || !self.missing {
            transit.pause_timer(&mut self.timer, node, lane, now);
        }
        let timeout_ms = if self.missing { RETRY_MISSING_MS } else { ACCEPTOR_TIMEOUT_MS };
        if self.timer.elapsed_ms(now) >= timeout_ms {
            self.missing = true;
            self.reset_timers(now);
            return Some(self.restart());
        }

        // Snapshots may take long, so only a missing response is retried.
        let is_lost =
            !self.promised && !self.missing && transit.must_send(node, lane, self.retry, now);
        is_lost.then(|| {
            self.retry.restart(now);
            self.next_attempt()
        })
    }
}

impl Claims {
    /// Records that a part of a snapshot has arrived from a node. The node then counts as responsive: it may have to
    /// send other snapshots before those that claims wait for.
    pub(crate) fn record_transfer(&mut self, from: Incarnation, now: Millis) {
        if is_disabled(Rule::TransferCountsAsResponse) {
            return;
        }
        let acceptor = self.open.values_mut().filter_map(|claim| claim.acceptors.get_mut(&from));
        for acceptor in acceptor.filter(|acceptor| acceptor.promised) {
            acceptor.record_frame(now);
        }
    }
}

impl Ownership {
    /// Sends retries to unresponsive nodes, because the request, the response or a part of a snapshot may be lost.
    /// Marks the nodes that have timed out as missing.
    pub(crate) fn check_claim_timeouts(&mut self, now: Millis, out: &mut Output) {
        let numbers: Vec<u64> = self.claims.open.keys().copied().collect();
        for number in numbers {
            let claim = self.claims.open.get_mut(&number).expect("a claim closes no other claim");
            let mut retries = Vec::new();
            for (node, acceptor) in &mut claim.acceptors {
                let attempt =
                    acceptor.check_timeouts(*node, &self.pulls, &mut self.node.transit, now);
                let awaits_vote =
                    acceptor.lacks_vote && acceptor.is_done() && !claim.values.undecided.is_empty();
                let attempt = attempt.or_else(|| {
                    (awaits_vote && now.since(acceptor.timer.started_at()) >= RETRY_MISSING_MS)
                        .then(|| {
                            acceptor.reset_timers(now);
                            acceptor.next_attempt()
                        })
                });
                retries.extend(attempt.map(|attempt| (*node, attempt)));
            }

            for (node, attempt) in retries {
                claim.request.send(node, attempt, out);
            }
            self.win_pulled_slots(number, now, out);
            self.check_claim(number, now, out);
        }
    }

    /// Adapts the open claims to a new cluster state. They stop waiting for nodes that have departed. Until they are
    /// won, they also ask nodes that are new or have returned, because a previous owner may commit with these. A claim
    /// with too few promises releases the slots that have a new preferred owner, because another node may own them
    /// already.
    pub(crate) fn update_claims(&mut self, now: Millis, out: &mut Output) {
        let required = self.node.cluster.required_replicas().max(1);
        let numbers: Vec<u64> = self.claims.open.keys().copied().collect();
        for number in numbers {
            let NodeState { me, cluster, departures, .. } = &self.node;
            let claim = self.claims.open.get_mut(&number).expect("a claim closes no other claim");
            claim.acceptors.retain(|node, _| !departures.has(*node));
            if claim.won_at.is_none() && claim.promise_count() < required {
                let has_moved = |slot: &Slot| cluster.placement.preferred_owner(*slot) != Some(*me);
                claim
                    .slots
                    .extract_if(.., has_moved)
                    .for_each(|slot| self.slots.abandon_claim(slot));
            }
            if !claim.slots.is_empty() {
                let live: Vec<Incarnation> = cluster.live.iter().copied().collect();
                claim.add_acceptors(&live, &self.node, now, out);
            }
            self.check_claim(number, now, out);
        }
    }
}
