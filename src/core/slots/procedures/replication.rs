//! Replication for all owned slots: sends new changes to followers, asks them to pull snapshots, and notifies joining
//! nodes when they have caught up.
use std::collections::{BTreeMap, BTreeSet};

use super::pull::ServedPulls;
use super::slots::Slots;
use crate::slot::follower::EARLY_DELIVERY_REPLICAS;
use crate::slot::log::{Log, change_bytes};
use crate::slot::node_state::SlotContext;
use crate::slot::output::Output;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{
    Changes, FollowAck, FollowRequest, Lane, PeerFrame, SNAPSHOT_PART_BYTES, SlotTail, TailAck,
};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;

/// The largest initial capacity of a list of tails. In a large cluster, a follower gets only a small part of a batch.
const TAILS_RESERVED_MAX: usize = 32;

/// How often the commit index is sent to followers, if no later change carries it.
const COMMIT_INTERVAL_MS: u64 = 100;
/// How often the owner checks whether joining nodes have caught up.
const LEARNER_CHECK_MS: u64 = 200;
/// An owner resends `CaughtUp`, because the frame may be lost. All nodes send it, so the interval grows by this time for
/// each live node.
const CAUGHT_UP_RESEND_MS_PER_NODE: u64 = 20;
/// The upper limit of that interval.
const CAUGHT_UP_RESEND_MS_MAX: u64 = 2_000;
/// The maximum number of slots in one frame.
const SLOTS_PER_FRAME: usize = 2_048;

/// The timers for the periodic frames to followers.
#[derive(Debug, Default)]
pub(crate) struct ReplicationTimers {
    commits_sent_at: Millis,
    learners_checked_at: Millis,
    /// When each joining node was last notified that it has caught up.
    caught_up_sent_at: BTreeMap<Incarnation, Millis>,
}

impl ReplicationTimers {
    /// Runs the periodic work for followers.
    pub(crate) fn tick(
        &mut self,
        slots: &mut Slots,
        served: &ServedPulls,
        cx: &mut SlotContext<'_>,
    ) {
        for slot in cx.node.pending.unacked.iter().collect::<Vec<_>>() {
            match slots.owned(slot).and_then(|owned| owned.state.log.as_deref_mut()) {
                Some(log) => log.check_unresponsive_followers(slot, cx.now, cx.node),
                None => cx.node.pending.unacked.remove(slot),
            }
        }
        slots.request_snapshots(served, cx);
        if cx.now.since(self.commits_sent_at) >= COMMIT_INTERVAL_MS {
            self.commits_sent_at = cx.now;
            slots.send_commits(cx);
        }
        if cx.now.since(self.learners_checked_at) >= LEARNER_CHECK_MS {
            self.learners_checked_at = cx.now;
            self.notify_learners(slots, cx);
        }
    }

    /// Notifies joining nodes once they have all the snapshots that they will need from this owner.
    fn notify_learners(&mut self, slots: &Slots, cx: &mut SlotContext<'_>) {
        let cluster = &cx.node.cluster;
        let resend_ms =
            CAUGHT_UP_RESEND_MS_MAX.min(cluster.live.len() as u64 * CAUGHT_UP_RESEND_MS_PER_NODE);
        self.caught_up_sent_at.retain(|_, sent_at| cx.now.since(*sent_at) < resend_ms);
        let joining = cluster.joining.iter().map(|member| member.id.incarnation);
        for node in joining.filter(|node| *node != cx.node.me) {
            let is_caught_up = |(slot, log): (Slot, &Log)| {
                let is_planned = match cx.node.large_slots.contains(&slot) {
                    true => cluster.large_slot_targets(cx.node.me, slot).contains(&node),
                    false => cluster.is_planned_replica(node, slot),
                };
                !is_planned
                    || log.followers.get(&node).is_some_and(|follower| follower.is_full_replica())
            };
            if !self.caught_up_sent_at.contains_key(&node) && slots.logs(cx.node).all(is_caught_up)
            {
                self.caught_up_sent_at.insert(node, cx.now);
                cx.out.send(node, Lane::Control, PeerFrame::CaughtUp);
            }
        }
    }
}

impl Slots {
    /// Sends the *tail* of each replication log, its new changes, to the followers. This runs once after each event, so
    /// that changes are batched.
    pub(crate) fn send_tails(&mut self, cx: &mut SlotContext<'_>) {
        if cx.node.pending.unsent.is_empty() {
            return;
        }
        let mut tails: BTreeMap<Incarnation, Vec<SlotTail>> = BTreeMap::new();
        // A change is committed as soon as one follower stores it only if the replication factor is 2, and two replicas
        // are required. An owner that serves with fewer replicas must report that itself.
        let cluster = &cx.node.cluster;
        let one_follower_commits = !cx.node.journal.unsynced.is_enabled()
            && [cluster.required_replicas(), cluster.replication_factor()]
                == [usize::from(EARLY_DELIVERY_REPLICAS); 2];
        let unsent = cx.node.pending.unsent.take();
        let capacity = unsent.len().min(TAILS_RESERVED_MAX);
        for slot in unsent {
            let Some(mut owned) = self.owned(slot) else { continue };
            let term = owned.term();
            let Some(log) = owned.log_mut() else { continue };
            let commits_alone = |follower| {
                one_follower_commits && cx.node.cluster.satisfies_zones([cx.node.me, follower])
            };
            log.collect_tails(term, commits_alone, cx.now, |follower, tail| {
                tails.entry(follower).or_insert_with(|| Vec::with_capacity(capacity)).push(tail);
            });
            cx.node.pending.unsent_commits.insert(slot);
            owned.try_commit(cx);
        }
        for (node, tails) in tails {
            send_in_parts(node, tails, cx.out);
        }
    }

    /// Handles a follower's acknowledgements of changes.
    pub(crate) fn handle_acks(
        &mut self,
        from: Incarnation,
        acks: Vec<TailAck>,
        cx: &mut SlotContext<'_>,
    ) {
        for ack in acks {
            if let Some(mut slot) = self.owned_in(ack.slot, ack.term) {
                slot.handle_ack(from, ack, cx);
            }
        }
    }

    /// Handles a follower's acknowledgements of snapshots.
    pub(crate) fn handle_snapshot_acks(
        &mut self,
        from: Incarnation,
        snapshots: &[FollowAck],
        cx: &mut SlotContext<'_>,
    ) {
        for snapshot in snapshots.iter().copied() {
            if let Some(mut slot) = self.owned_in(snapshot.slot, snapshot.term) {
                slot.handle_snapshot_ack(from, snapshot, cx);
            }
        }
    }

    /// Sends the commit index to followers, if no later change has carried it. They must know it if the owner dies.
    /// So must this node's disk.
    fn send_commits(&mut self, cx: &mut SlotContext<'_>) {
        let mut commits: BTreeMap<Incarnation, Vec<SlotTail>> = BTreeMap::new();
        for slot in cx.node.pending.unsent_commits.take() {
            let Some(owned) = self.owned(slot) else { continue };
            let log = owned.state.log.as_deref();
            if let Some(log) = log {
                log.collect_commits(owned.term(), &mut commits);
                if owned.state.values.takeover_index > 0 {
                    let last = Stamp { epoch: owned.epoch, index: log.last() };
                    cx.node.journal.append_commit(slot, last, log.committed());
                }
            }
        }
        for (node, tails) in commits {
            for tails in tails.chunks(SLOTS_PER_FRAME) {
                let tails = tails.to_vec();
                cx.out.send(node, Lane::Data, PeerFrame::Replicate { tails });
            }
        }
    }

    /// Asks the followers that need a snapshot to pull one.
    pub(crate) fn request_snapshots(&mut self, served: &ServedPulls, cx: &mut SlotContext<'_>) {
        let slots = std::mem::take(&mut cx.node.pending.needs_snapshot);
        cx.node.pending.needs_snapshot = self.request_snapshots_for(slots, served, cx);
    }

    /// Does the same for the given slots. Returns those whose followers still need a snapshot.
    pub(crate) fn request_snapshots_for(
        &mut self,
        mut slots: BTreeSet<Slot>,
        served: &ServedPulls,
        cx: &mut SlotContext<'_>,
    ) -> BTreeSet<Slot> {
        let mut requests: BTreeMap<Incarnation, Vec<FollowRequest>> = BTreeMap::new();
        let backlog = slots.len();
        slots.retain(|slot| {
            let is_sending = |node| served.is_sending(node, *slot, cx.now);
            self.owned(*slot)
                .is_some_and(|mut it| !it.request_snapshots(is_sending, backlog, cx, &mut requests))
        });
        for (node, node_requests) in requests {
            for slots in node_requests.chunks(SLOTS_PER_FRAME) {
                cx.out.send(node, Lane::Control, PeerFrame::Follow { slots: slots.to_vec() });
            }
        }
        slots
    }
}

/// Sends the newest changes of slots to a follower, in frames of about `SNAPSHOT_PART_BYTES`.
fn send_in_parts(node: Incarnation, tails: Vec<SlotTail>, out: &mut Output) {
    let changes = tails.iter().flat_map(|tail| &tail.changes);
    if changes.map(|change| change_bytes(change)).sum::<usize>() < SNAPSHOT_PART_BYTES {
        return out.send(node, Lane::Data, PeerFrame::Replicate { tails });
    }
    let mut part = Vec::new();
    let mut bytes = 0;
    for mut tail in tails {
        let mut rest = std::mem::take(&mut tail.changes).into_iter().peekable();
        while rest.peek().is_some() {
            let mut chunk = SlotTail { changes: Changes::new(), ..tail };
            while let Some(change) = rest.next_if(|_| bytes < SNAPSHOT_PART_BYTES) {
                bytes += change_bytes(&change);
                chunk.changes.push(change);
            }
            tail.after += chunk.changes.len() as u64;
            part.push(chunk);
            if bytes >= SNAPSHOT_PART_BYTES {
                let tails = std::mem::take(&mut part);
                out.send(node, Lane::Data, PeerFrame::Replicate { tails });
                bytes = 0;
            }
        }
    }
    if !part.is_empty() {
        out.send(node, Lane::Data, PeerFrame::Replicate { tails: part });
    }
}
