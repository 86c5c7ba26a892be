//! Replicates the logs of all owned slots. The newest changes of a log are its *tail*. The tails of an event travel to
//! each follower in one message, and so do their acknowledgements.
use std::collections::BTreeMap;

use crate::application::{Application, OwnerEvent};
use crate::message::{Message, SLOTS_PER_MESSAGE};
use crate::node::Context;
use crate::replicated::{DiskRule, Replicated};
use crate::replication::Replication;
use crate::slot::FollowedSlot;
use crate::timeouts::COMMIT_INTERVAL_MS;
use orbweb_primitives::frames::{Changes, Lane, SNAPSHOT_PART_BYTES, SlotTail, TailAck};
use orbweb_primitives::ids::{Epoch, Incarnation};

/// With this replication factor, one follower is enough to commit a change: the owner is the other replica.
pub const EARLY_DELIVERY_REPLICAS: u8 = 2;
/// The largest initial capacity of a list of tails. In a large cluster, a follower gets only a small part of a batch.
const TAILS_RESERVED_MAX: usize = 32;

type Tails<A> = BTreeMap<Incarnation, Vec<SlotTail<<A as Replicated>::Change>>>;

// The owner's side.
impl<A: Application> Replication<A> {
    /// Sends the new changes of each log to its followers.
    pub(super) fn send_tails(&mut self, cx: &mut Context<'_, A>) {
        if cx.node.pending.unsent.is_empty() {
            return;
        }

        // An owner that serves with fewer replicas must report that itself. And one that waits for its disk isn't the
        // other replica yet when the follower gets the change.
        let cluster = &cx.node.cluster;
        let one_follower_commits = !cx.node.disk.delays_commit(DiskRule::AnyDisk)
            && cluster.required_replicas() == EARLY_DELIVERY_REPLICAS.into()
            && cluster.replication_factor() == EARLY_DELIVERY_REPLICAS.into();

        let unsent = cx.node.pending.unsent.take();
        let capacity = unsent.len().min(TAILS_RESERVED_MAX);
        let mut tails = Tails::<A>::new();
        for slot in unsent {
            let Some(mut owned) = self.slots.owned(slot) else { continue };
            let term = owned.term();
            let Some(log) = owned.owner.log_mut() else { continue };

            let commits_alone = |follower| {
                one_follower_commits && cx.node.cluster.satisfies_zones([cx.node.me, follower])
            };
            log.collect_tails(term, commits_alone, cx.now, |follower, tail| {
                tails.entry(follower).or_insert_with(|| Vec::with_capacity(capacity)).push(tail);
            });

            // A slot without followers gets no acknowledgement.
            cx.node.pending.unsent_commits.insert(slot);
            owned.try_commit(cx);
        }

        for (follower, tails) in tails {
            send_in_parts(follower, tails, cx);
        }
    }

    /// Handles `Message::Replicated`.
    pub(super) fn handle_replicated(
        &mut self,
        from: Incarnation,
        acks: &[TailAck],
        cx: &mut Context<'_, A>,
    ) {
        for ack in acks {
            if let Some(mut owned) = self.slots.owned_in(ack.slot, ack.term) {
                owned.handle_ack(from, ack, cx);
            }
        }
    }

    /// Runs the periodic work of all logs that wait for something.
    pub(super) fn check_logs(&mut self, cx: &mut Context<'_, A>) {
        for slot in Vec::from_iter(cx.node.pending.unacked.iter()) {
            match self.slots.owned(slot).filter(|owned| owned.owner.log().is_some()) {
                Some(mut owned) => {
                    owned.check_followers(cx.now, cx.node);
                    // A follower that has become unresponsive is no longer waited for.
                    owned.notify(OwnerEvent::Progress, cx);
                }
                None => cx.node.pending.unacked.remove(slot),
            }
        }

        let needs_snapshot = std::mem::take(&mut cx.node.pending.needs_snapshot);
        cx.node.pending.needs_snapshot = self.request_snapshots(needs_snapshot, cx);

        if cx.now.since(self.commits_sent_at) >= COMMIT_INTERVAL_MS {
            self.commits_sent_at = cx.now;
            self.send_commits(cx);
        }
    }

    /// Sends the commit index to followers, if no later change has carried it. They must know it if the owner dies.
    fn send_commits(&mut self, cx: &mut Context<'_, A>) {
        let mut tails = Tails::<A>::new();
        for slot in cx.node.pending.unsent_commits.take() {
            let Some(mut owned) = self.slots.owned(slot) else { continue };
            for (follower, tail) in
                owned.owner.log().into_iter().flat_map(|log| log.commit_tails(owned.term()))
            {
                tails.entry(follower).or_default().push(tail);
            }
            if owned.owner.set.is_taken_over() {
                owned.notify(OwnerEvent::CommitSent, cx);
            }
        }

        for (follower, tails) in tails {
            let mut tails = tails.into_iter().peekable();
            while tails.peek().is_some() {
                cx.send(
                    follower,
                    Lane::Data,
                    Message::Replicate(tails.by_ref().take(SLOTS_PER_MESSAGE).collect()),
                );
            }
        }
    }
}

// The follower's side.
impl<A: Application> Replication<A> {
    /// Handles `Message::Replicate`.
    pub(super) fn handle_replicate(
        &mut self,
        owner: Incarnation,
        tails: Vec<SlotTail<A::Change>>,
        mut deliver_early: impl FnMut(&mut FollowedSlot<'_, A>, &mut Context<'_, A>) -> bool,
        cx: &mut Context<'_, A>,
    ) {
        assert_ne!(owner, cx.node.me, "an owner doesn't follow itself");
        cx.node.replies.reserve_acks(owner, tails.len());

        for tail in tails {
            let slot = tail.slot;
            match self.promise_to(slot, Epoch { term: tail.term, owner }, cx) {
                Some(higher) => cx.node.fence(owner, slot, higher),
                None => self.slots[slot].apply_tail(tail, &mut deliver_early, cx),
            }
        }
    }
}

/// Sends tails to a follower, in messages of about the size of a snapshot's parts.
fn send_in_parts<A: Replicated>(
    to: Incarnation,
    tails: Vec<SlotTail<A::Change>>,
    cx: &mut Context<'_, A>,
) {
    let changes = tails.iter().flat_map(|tail| &tail.changes);
    if changes.map(|change| A::change_bytes(change)).sum::<usize>() < SNAPSHOT_PART_BYTES {
        return cx.send(to, Lane::Data, Message::Replicate(tails));
    }

    let mut part = Vec::new();
    let mut bytes = 0;
    for mut tail in tails {
        let mut rest = std::mem::take(&mut tail.changes).into_iter().peekable();
        while rest.peek().is_some() {
            let mut chunk = SlotTail { changes: Changes::new(), ..tail };
            while let Some(change) = rest.next_if(|_| bytes < SNAPSHOT_PART_BYTES) {
                bytes += A::change_bytes(&change);
                chunk.changes.push(change);
            }
            tail.after += chunk.changes.len() as u64;
            part.push(chunk);

            if bytes >= SNAPSHOT_PART_BYTES {
                cx.send(to, Lane::Data, Message::Replicate(std::mem::take(&mut part)));
                bytes = 0;
            }
        }
    }

    if !part.is_empty() {
        cx.send(to, Lane::Data, Message::Replicate(part));
    }
}
