//! The nodes for which a claim waits. A silent node is asked again, and in the end counts as missing. A node
//! that is gone isn't waited for. A node that is sending copies isn't silent.
use super::Claims;
use crate::mutant::{Rule, without};
use crate::ownership::owner::Ownership;
use crate::ownership::slot::node_state::NodeState;
use crate::ownership::slot::output::Output;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::time::Millis;

/// A node counts as missing if for this long neither its answer nor a part of its copies has come. The claim
/// then goes on without it.
pub(crate) const ACCEPTOR_TIMEOUT_MS: u64 = 1_000;
/// Pause before a silent node is asked again.
const RETRY_MS: u64 = 250;
/// Pause before a missing node is asked again. If all nodes are slow because they have much to do, asking
/// adds to that.
const RETRY_MISSING_MS: u64 = 2 * ACCEPTOR_TIMEOUT_MS;
/// If a node's copies get lost again and again, the claim goes on without the node after so many questions.
const ATTEMPTS_MAX: u32 = 16;

impl Claims {
    /// Notes that a part of a copy has come from a node. The node isn't silent then: it may have to send
    /// other copies before those for which claims wait.
    pub(crate) fn record_transfer(&mut self, from: Incarnation, now: Millis) {
        if without(Rule::TransferCountsAsResponse) {
            return;
        }
        let acceptor = self.open.values_mut().filter_map(|claim| claim.acceptors.get_mut(&from));
        for acceptor in acceptor.filter(|acceptor| acceptor.promised) {
            (acceptor.last_heard_at, acceptor.timeouts) = (now, 0);
        }
    }
}

impl Ownership {
    /// Asks silent nodes again, because the question, the answer or a part of a copy may be lost. Notes which
    /// nodes are missing.
    pub(crate) fn check_claim_timeouts(&mut self, now: Millis, out: &mut Output) {
        let numbers: Vec<u64> = self.claims.open.keys().copied().collect();
        for number in numbers {
            let Some(claim) = self.claims.open.get_mut(&number) else { continue };
            let mut retries = Vec::new();
            for (node, acceptor) in &mut claim.acceptors {
                let unresponsive_ms = now.since(acceptor.last_heard_at);
                if acceptor.promised && acceptor.pulls.iter().any(|pull| !self.pulls.is_open(*pull))
                {
                    // A pull has failed: a part of it was lost, or didn't fit. It isn't tried for ever,
                    // because this node can also pull the copy later, as a stray.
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
                    // Copies may take long, so only an answer is asked for again.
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

    /// Adapts the open claims to a new outlook. They stop waiting for nodes that are gone. Until they are won, they
    /// ask the nodes that are new or back: a former owner may commit with them. A claim with too few promises
    /// gives up slots that now belong elsewhere: another node may own them by now.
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
