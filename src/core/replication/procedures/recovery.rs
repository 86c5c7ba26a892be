//! Lets the slots of a claim that is won serve their registered data, as far as `claims/evidence.rs` allows.
use std::collections::BTreeSet;

use crate::application::Application;
use crate::claims::{Situation, Verdict};
use crate::former_members::FormerMembers;
use crate::mutant::{Rule, is_disabled};
use crate::node::Node;
use crate::replication::Replication;
use crate::slot::{OwnedSlot, OwnerState, Resumption};
use orbweb_primitives::ids::{NodeId, Slot};
use orbweb_primitives::time::Millis;

/// The slots whose latest registered data is on missing nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MissingData {
    /// Owned slots that wait for those nodes.
    pub waiting: u32,
    /// Owned slots after an unclean failover. They count until a missing replica returns, or an operator accepts the
    /// loss.
    pub abandoned: u32,
    /// The missing replicas of both kinds of slots, sorted. If a slot's replicas are unknown, the known nodes that this
    /// node has not seen.
    pub nodes: Vec<String>,
}

impl<A: Application> Replication<A> {
    /// Resumes the undecided slots of a claim that may, or with `force` all of them.
    pub(super) fn decide_recovery(
        &mut self,
        number: u64,
        force: bool,
        now: Millis,
        node: &mut Node<A>,
    ) {
        let claim = self.claims.get_mut(number).expect("only an open claim decides");
        claim.update_evidence(&node.cluster, now);
        let Some(won_at) = claim.won_at() else { return };

        let waits_since = node.has_half_since.map(|since| since.max(won_at));
        let situation = Situation {
            is_forced: force || is_disabled(Rule::WaitForLatestData),
            is_recalling: self.former_members.is_recalling(),
            misses_node: !node.cluster.absent.is_empty()
                || node.departures.has_lost_any(&node.cluster),
        };

        claim.decide(|slot, evidence| {
            // The slot may have been lost, or won again by a later claim.
            let Some(owned) = self.slots.owned(slot).filter(|it| it.owner.won_at() == won_at)
            else {
                return true;
            };

            match evidence.decide(slot, &situation, now, node) {
                Verdict::Wait => {
                    keep_waiting(slot, waits_since, node);
                    false
                }
                Verdict::WaitForQuorum(loss) => {
                    owned.owner.set.record_known_replica(loss);
                    keep_waiting(slot, waits_since, node);
                    false
                }
                Verdict::Resume { resumption, missing } => {
                    resume(owned, resumption, missing, node);
                    true
                }
            }
        });
    }

    /// Forces an unclean failover of all slots that wait for missing replicas, and stops reporting earlier ones.
    pub fn abandon_missing_data(&mut self, now: Millis, node: &mut Node<A>) {
        // Another side may serve them.
        if !node.cluster.has_quorum {
            return;
        }

        self.former_members = FormerMembers::default();
        for number in self.claims.numbers() {
            self.decide_recovery(number, true, now, node);
        }
        node.pending.to_reconcile.extend(std::mem::take(&mut node.abandoned).into_keys());
        node.departures.outages.abandon();
    }

    /// The slots whose latest registered data is on missing nodes.
    pub fn missing_data(&self, node: &Node<A>) -> MissingData {
        let Node { cluster, registry, .. } = node;
        let abandoned = node
            .abandoned
            .iter()
            .filter(|(slot, _)| registry.is_active() && self.slots.owns(**slot));
        let mut nodes: BTreeSet<&str> =
            abandoned.clone().flat_map(|(_, it)| it).map(|it| it.name.as_str()).collect();

        let mut waiting = 0;
        let mut has_unknown_replicas = false;
        // Without a quorum, all slots wait, and not for their replicas.
        for claim in self.claims.iter().filter(|_| cluster.has_quorum) {
            let is_still_owned =
                |slot: &&Slot| self.slots[**slot].owner().map(OwnerState::won_at) == claim.won_at();
            for slot in claim.undecided().iter().filter(is_still_owned) {
                waiting += 1;

                let set = registry.get(*slot).map(|known| &*known.set);
                let mut missing =
                    set.into_iter().flat_map(|it| claim.evidence().missing(it, cluster)).peekable();
                has_unknown_replicas |= missing.peek().is_none();
                nodes.extend(missing.map(|it| it.name.as_str()));
            }
        }

        if has_unknown_replicas {
            nodes.extend(cluster.absent.iter().map(String::as_str));
        }
        MissingData {
            waiting,
            abandoned: abandoned.count() as u32,
            nodes: nodes.into_iter().map(str::to_owned).collect(),
        }
    }
}

/// Other nodes learn of a wait that starts, so that the next owner continues it. Waiting requests may be due for a
/// refusal.
fn keep_waiting<A: Application>(slot: Slot, since: Option<Millis>, node: &mut Node<A>) {
    let has_started = since.is_some_and(|since| node.registry.start_wait(slot, since));
    if has_started || node.app.has_waiting_requests(slot) {
        node.pending.to_reconcile.insert(slot);
    }
}

fn resume<A: Application>(
    slot: OwnedSlot<'_, A>,
    resumption: Resumption,
    missing: Vec<NodeId>,
    node: &mut Node<A>,
) {
    slot.owner.set.resume(resumption);
    node.registry.end_wait(slot.id);
    match missing.is_empty() {
        true => node.abandoned.remove(&slot.id),
        false => node.abandoned.insert(slot.id, missing),
    };

    node.pending.to_reconcile.insert(slot.id);
}
