//! Timeouts and retries of claims. An unresponsive acceptor gets retries, and finally counts as missing. A claim
//! doesn't wait for a node that has left or failed. A node that is sending snapshots counts as responsive.
use super::Claims;
use crate::owner::Ownership;
use crate::slot::node_state::NodeState;
use crate::slot::output::Output;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::mutant::{Rule, is_disabled};
use orbweb_protocol::time::Millis;

/// A node counts as missing if neither its response nor a part of its snapshots has arrived for this long. The claim
/// then continues without it.
pub(crate) const ACCEPTOR_TIMEOUT_MS: u64 = 1_000;
/// The delay before a retry to an unresponsive node.
const RETRY_MS: u64 = 250;
/// The delay before a retry to a missing node. If all nodes are slow because they are overloaded, retries add to the
/// load.
const RETRY_MISSING_MS: u64 = 2 * ACCEPTOR_TIMEOUT_MS;
/// If a node's snapshots keep getting lost, the claim continues without the node after this many attempts.
const ATTEMPTS_MAX: u32 = 16;

impl Claims {
    /// Records that a part of a snapshot has arrived from a node. The node then counts as responsive: it may have to
    /// send other snapshots before those that claims wait for.
    pub(crate) fn record_transfer(&mut self, from: Incarnation, now: Millis) {
        if is_disabled(Rule::TransferCountsAsResponse) {
            return;
        }
        let acceptor = self.open.values_mut().filter_map(|claim| claim.acceptors.get_mut(&from));
        for acceptor in acceptor.filter(|acceptor| acceptor.promised) {
            (acceptor.last_heard_at, acceptor.timeouts) = (now, 0);
        }
    }
}

impl Ownership {
    /// Sends retries to unresponsive nodes, because the request, the response or a part of a snapshot may be lost.
    /// Marks the nodes that have timed out as missing.
    pub(crate) fn check_claim_timeouts(&mut self, now: Millis, out: &mut Output) {
        let numbers: Vec<u64> = self.claims.open.keys().copied().collect();
        for number in numbers {
            let Some(claim) = self.claims.open.get_mut(&number) else { continue };
            let mut retries = Vec::new();
            for (node, acceptor) in &mut claim.acceptors {
                let unresponsive_ms = now.since(acceptor.last_heard_at);
                if acceptor.promised && acceptor.pulls.iter().any(|pull| !self.pulls.is_open(*pull))
                {
                    // A pull has failed: one of its parts was lost, or couldn't be applied. The retries are limited,
                    // because this node can also pull the data later, as an orphaned replica.
                    acceptor.missing |= acceptor.attempt >= ATTEMPTS_MAX;
                    retries.extend((!acceptor.missing).then(|| (*node, acceptor.restart())));
                    continue;
                }
                let delay_ms = match acceptor.missing {
                    true => RETRY_MISSING_MS,
                    false => (acceptor.timeouts + 1) * RETRY_MS,
                };
                if acceptor.is_done() || unresponsive_ms < delay_ms {
                    continue;
                }
                acceptor.timeouts += 1;
                if unresponsive_ms < ACCEPTOR_TIMEOUT_MS {
                    // Snapshots may take long, so only a missing response is retried.
                    retries.extend((!acceptor.promised).then(|| (*node, acceptor.next_attempt())));
                    continue;
                }
                acceptor.missing = true;
                (acceptor.last_heard_at, acceptor.timeouts) = (now, 0);
                retries.push((*node, acceptor.restart()));
            }
            for (node, attempt) in retries {
                claim.request.send(node, attempt, out);
            }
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
            let Some(claim) = self.claims.open.get_mut(&number) else { continue };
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
