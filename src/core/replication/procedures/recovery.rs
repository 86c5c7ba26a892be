//! Lets the slots of a claim that is won serve their registered data, as far as `claims/evidence.rs` allows.
use std::collections::BTreeSet;

use crate::application::Application;
use crate::claims::{Situation, Verdict};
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

        // A new node that has heard from none of the earlier members would take their cluster for a new, empty one.
        if claim
            .evidence()
            .has_heard_from(self.learner.earlier_members(&node.cluster), &node.cluster)
        {
            self.learner.forget_earlier_members();
        }

        let waits_since = node.has_half_since.map(|since| since.max(won_at));
        let situation = Situation {
            is_forced: force || is_disabled(Rule::WaitForLatestData),
            unheard_members: self.learner.earlier_members(&node.cluster).to_vec(),
            waited_ms: waits_since.map_or(0, |since| now.since(since)),
            senders: claim.senders(now),
            misses_node: !node.cluster.absent.is_empty()
                || node.departures.has_lost_any(&node.cluster),
        };

        let mut has_resumed = false;
        claim.decide(|slot, evidence| {
            // The slot may have been lost, or won again by a later claim.
            let Some(owned) = self.slots.owned(slot).filter(|it| it.owner.won_at() == won_at)
            else {
                return true;
            };

            match evidence.decide(slot, owned.owner, &situation, now, node) {
                Verdict::Wait => {
                    keep_waiting(slot, waits_since, node);
                    false
                }
                Verdict::Resume { resumption, missing } => {
                    resume(owned, resumption, missing, node);
                    has_resumed = true;
                    true
                }
            }
        });

        // The slots have given up on those members, or found running replicas. Those of other claims must report the
        // members, too, when their own wait ends.
        if has_resumed && self.claims.iter().all(|claim| claim.undecided().is_empty()) {
            self.learner.forget_earlier_members();
        }
    }

    /// Forces an unclean failover of all slots that wait for missing replicas, and stops reporting earlier ones.
    pub fn abandon_missing_data(&mut self, now: Millis, node: &mut Node<A>) {
        for number in self.claims.numbers() {
            self.decide_recovery(number, true, now, node);
        }
        node.pending.to_reconcile.extend(std::mem::take(&mut node.abandoned).into_keys());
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

        // By default, a cluster without registered data has no sets, and nothing to report. But a node that waits for its
        // earlier members doesn't know whether its cluster is one.
        let earlier = self.learner.earlier_members(cluster);
        let may_have_data =
            registry.is_active() || cluster.memberships.is_some() || !earlier.is_empty();

        let mut waiting = 0;
        let mut has_unknown_replicas = false;
        for claim in self.claims.iter() {
            let is_still_owned =
                |slot: &&Slot| self.slots[**slot].owner().map(OwnerState::won_at) == claim.won_at();
            for slot in claim.undecided().iter().filter(is_still_owned) {
                waiting += u32::from(may_have_data);

                let set = registry.get(*slot).map(|known| &*known.set);
                let mut missing =
                    set.into_iter().flat_map(|it| claim.evidence().missing(it, cluster)).peekable();
                has_unknown_replicas |= missing.peek().is_none();
                nodes.extend(missing.map(|it| it.name.as_str()));

                if set.is_none() && cluster.memberships.is_none() {
                    let missing = claim.evidence().missing_from_unknown_set(registry, cluster);
                    nodes.extend(missing.map(|it| it.name.as_str()));
                }
            }
        }

        if has_unknown_replicas {
            nodes.extend(cluster.absent.iter().map(String::as_str));
            nodes.extend(earlier.iter().map(|member| member.name.as_str()));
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

    let needs_set = node.cluster.memberships.is_some()
        || node.registry.is_active()
        || !slot.replica.registered().is_empty;
    if needs_set {
        node.pending.to_reconcile.insert(slot.id);
    }
}
