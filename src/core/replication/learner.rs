//! Learners: a joining node follows the owners before it is a member, and gets snapshots of all slots that it will own
//! or follow. Its claim then transfers only the latest changes. This is the side of the joining node. It joins
//! when every owner has confirmed that it has caught up. A member that returns from standby is a learner, too.
use std::collections::{BTreeMap, BTreeSet};

use crate::message::Message;
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::registrations::Registrations;
use crate::replicated::Replicated;
use crate::slots::Slots;
use crate::timeouts::{
    BOOTSTRAP_MS, CAUGHT_UP_RESEND_MS_MAX, CAUGHT_UP_RESEND_MS_PER_NODE, LEARNER_CHECK_MS,
};
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::Lane;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

/// The progress of this node while it joins.
#[derive(Debug, Default)]
pub(crate) struct Learner {
    /// The live nodes while the view is empty, and since when they have been unchanged.
    bootstrap: Option<(Vec<Incarnation>, Millis)>,
    caught_up_with: BTreeSet<Incarnation>,
    /// Whether this node was told that it may join.
    is_reported: bool,
}

impl Learner {
    /// Records that this node has all the snapshots that it needs from an owner.
    pub(crate) fn record_caught_up(&mut self, owner: Incarnation) {
        self.caught_up_with.insert(owner);
    }

    /// Returns true, once, when this joining node has caught up with every member of the view.
    pub(crate) fn check_caught_up<A: Replicated>(&mut self, node: &Node<A>) -> bool {
        let (me, cluster) = (node.me, &node.cluster);

        // It must catch up again before it returns from standby.
        if cluster.view.contains(me) && !cluster.is_joining(me) {
            self.caught_up_with.clear();
        }

        let may_join = cluster.is_newcomer(me)
            && !cluster.view.is_empty()
            && !self.is_catching_up(me, cluster);
        may_join && !std::mem::replace(&mut self.is_reported, true)
    }

    /// Whether this node is a learner, and some member hasn't confirmed that it has caught up.
    pub(crate) fn is_catching_up(&self, me: Incarnation, cluster: &ClusterState) -> bool {
        let mut members = cluster.view.members().iter().map(|member| member.id.incarnation);
        cluster.is_joining(me) && members.any(|it| it != me && !self.caught_up_with.contains(&it))
    }

    /// Returns true, once, when this node should bootstrap a new cluster: no live node is a member, so there is no owner
    /// to catch up with.
    pub(crate) fn check_bootstrap(
        &mut self,
        me: Incarnation,
        cluster: &ClusterState,
        now: Millis,
    ) -> bool {
        let has_peers = cluster.live.len() > 1;
        let may_have_member = !cluster.view.is_empty()
            || cluster.is_discovering && !is_disabled(Rule::DiscoverBeforeBootstrap);
        if !cluster.is_joining(me) || !has_peers || may_have_member || self.is_reported {
            self.bootstrap = None;
            return false;
        }

        let Some((_, since)) =
            self.bootstrap.as_ref().filter(|(live, _)| live.iter().eq(&cluster.live))
        else {
            self.bootstrap = Some((cluster.live.iter().copied().collect(), now));
            return false;
        };
        if now.since(*since) < BOOTSTRAP_MS {
            return false;
        }

        self.is_reported = true;
        true
    }
}

/// An owner's side: which learners it has told that they have caught up.
#[derive(Debug, Default)]
pub(crate) struct LearnerNotices {
    checked_at: Millis,
    sent_at: BTreeMap<Incarnation, Millis>,
}

impl LearnerNotices {
    /// Notifies joining nodes once they have all the snapshots and replica sets that they will need from this owner.
    pub(crate) fn tick<A: Replicated>(
        &mut self,
        slots: &Slots<A>,
        registrations: &Registrations,
        cx: &mut Context<'_, A>,
    ) {
        if cx.now.since(self.checked_at) < LEARNER_CHECK_MS {
            return;
        }
        self.checked_at = cx.now;

        let cluster = cx.node.cluster.clone();
        let resend_ms =
            CAUGHT_UP_RESEND_MS_MAX.min(cluster.live.len() as u64 * CAUGHT_UP_RESEND_MS_PER_NODE);
        self.sent_at.retain(|_, sent_at| cx.now.since(*sent_at) < resend_ms);

        for learner in cluster.joining.iter().map(|member| member.id.incarnation) {
            if learner != cx.node.me
                && !self.sent_at.contains_key(&learner)
                && knows_sets(learner, registrations, cx.node)
                && has_caught_up(learner, slots, cx.node)
            {
                self.sent_at.insert(learner, cx.now);
                cx.send(learner, Lane::Control, Message::CaughtUp);
            }
        }
    }
}

/// Whether a learner has got the replica sets of this node, if there are any. Its claim needs a majority that knows the
/// sets: this node sends none after it has lost a slot, which would then wait for every missing member. Without a quorum,
/// the learner may not be able to accept any, and must still join.
fn knows_sets<A: Replicated>(
    learner: Incarnation,
    registrations: &Registrations,
    node: &Node<A>,
) -> bool {
    !node.cluster.has_quorum
        || !node.registry.has_batches()
        || registrations.last_registered_by(learner) > 0
}

/// Whether a learner is a full replica of all slots of this node that it will own or follow.
fn has_caught_up<A: Replicated>(learner: Incarnation, slots: &Slots<A>, node: &Node<A>) -> bool {
    slots.logs(node).all(|(slot, log)| {
        let is_planned = match node.large_slots.contains(&slot) {
            true => node.cluster.large_slot_targets(node.me, slot).contains(&learner),
            false => node.cluster.is_planned_replica(learner, slot),
        };
        !is_planned || log.is_full_replica(learner)
    })
}
