//! The nodes for which a claim waits. A silent node is asked again, and in the end counts as missing. A node
//! that is gone isn't waited for. A node that is sending copies isn't silent.
use super::Claims;
use crate::mutant::{Rule, without};
use crate::ownership::owner::Ownership;
use crate::ownership::slot::host::SlotHost;
use crate::ownership::slot::out::Out;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::time::Millis;

/// A node counts as missing if for this long neither its answer nor a part of its copies has come. The claim
/// then goes on without it.
pub(crate) const SILENT_MS: u64 = 1_000;
/// Pause before a silent node is asked again.
const ASK_AGAIN_MS: u64 = 250;
/// Pause before a missing node is asked again. If all nodes are slow because they have much to do, asking
/// adds to that.
const ASK_MISSING_MS: u64 = 2 * SILENT_MS;
/// If a node's copies get lost again and again, the claim goes on without the node after so many questions.
const ATTEMPTS_MAX: u32 = 16;

impl Claims {
    /// Notes that a part of a copy has come from a node. The node isn't silent then: it may have to send
    /// other copies before those for which claims wait.
    pub(crate) fn note_transfer(&mut self, from: Incarnation, now: Millis) {
        if without(Rule::TransferIsAnswer) {
            return;
        }
        let asked = self.open.values_mut().filter_map(|claim| claim.asked.get_mut(&from));
        for asked in asked.filter(|asked| asked.promised) {
            (asked.heard, asked.tries) = (now, 0);
        }
    }
}

impl Ownership {
    /// Asks silent nodes again, because the question, the answer or a part of a copy may be lost. Notes which
    /// nodes are missing.
    pub(crate) fn check_silent_claims(&mut self, now: Millis, out: &mut Out) {
        let numbers: Vec<u64> = self.claims.open.keys().copied().collect();
        for number in numbers {
            let Some(claim) = self.claims.open.get_mut(&number) else { continue };
            let mut again = Vec::new();
            for (node, asked) in &mut claim.asked {
                let silent_ms = now.since(asked.heard);
                if asked.promised && asked.pulls.iter().any(|pull| !self.pulls.has(*pull)) {
                    // A pull has failed: a part of it was lost, or didn't fit. It isn't tried for ever,
                    // because this node can also pull the copy later, as a stray.
                    asked.missing |= asked.attempt >= ATTEMPTS_MAX;
                    again.extend((!asked.missing).then(|| (*node, asked.begin_again())));
                    continue;
                }
                let pause_ms = match asked.missing {
                    true => ASK_MISSING_MS,
                    false => (asked.tries + 1) * ASK_AGAIN_MS,
                };
                if asked.done() || silent_ms < pause_ms {
                    continue;
                }
                asked.tries += 1;
                if silent_ms < SILENT_MS {
                    // Copies may take long, so only an answer is asked for again.
                    again.extend((!asked.promised).then(|| (*node, asked.ask_again())));
                    continue;
                }
                asked.missing = true;
                (asked.heard, asked.tries) = (now, 0);
                again.push((*node, asked.begin_again()));
            }
            for (node, attempt) in again {
                claim.question.send(node, attempt, out);
            }
            self.check_claim(number, now, out);
        }
    }

    /// Adapts the open claims to a new outlook. They stop waiting for nodes that are gone. Until they are won, they
    /// ask the nodes that are new or back: a former owner may commit with them. A claim with too few promises
    /// gives up slots that now belong elsewhere: another node may own them by now.
    pub(crate) fn renew_claims(&mut self, now: Millis, out: &mut Out) {
        let required = self.node.outlook.required().max(1);
        let numbers: Vec<u64> = self.claims.open.keys().copied().collect();
        for number in numbers {
            let SlotHost { me, outlook, departures, .. } = &self.node;
            let Some(claim) = self.claims.open.get_mut(&number) else { continue };
            claim.asked.retain(|node, _| !departures.has(*node));
            if claim.won.is_none() && claim.promised() < required {
                let elsewhere = |slot: &Slot| outlook.placement.home(*slot) != Some(*me);
                claim.slots.extract_if(.., elsewhere).for_each(|slot| self.slots.give_up(slot));
            }
            if !claim.slots.is_empty() {
                let live: Vec<Incarnation> = outlook.live.iter().copied().collect();
                claim.learn_of(&live, &self.node, now, out);
            }
            self.check_claim(number, now, out);
        }
    }
}
