//! The follower's steps: it stores the owner's changes as they arrive, and acknowledges them. The data from before
//! these changes arrives as a snapshot (`procedures/snapshots.rs`).
use crate::application::{Application, ReplicaEvent};
use crate::disk::AppliedRange;
use crate::node::Context;
use crate::replicated::DiskRule;
use crate::slot::{FollowedSlot, SlotState};
use orbweb_primitives::frames::{SlotTail, TailAck};

impl<A: Application> SlotState<A> {
    /// Applies a *tail*: the newest changes from the owner to which the slot is promised.
    pub(crate) fn apply_tail(
        &mut self,
        tail: SlotTail<A::Change>,
        deliver_early: &mut impl FnMut(&mut FollowedSlot<'_, A>, &mut Context<'_, A>) -> bool,
        cx: &mut Context<'_, A>,
    ) {
        let SlotTail { from, after, changes, committed, commit_on_receipt, .. } = tail;
        let slot = self.id;
        let owner = self.promised().owner;
        if !changes.is_empty() {
            self.record_source(owner, self.has_data(), cx.now, cx.node);
        }

        // `from` grows when the owner restarts replication to this node. The changes of an earlier run don't continue
        // those of the current one.
        let follower = self.follow(from);
        if from < follower.from() {
            return;
        } else if from > follower.from() {
            follower.restart(from);
            A::on_replica(self, ReplicaEvent::Restarted, cx);
        }

        // An acknowledgement covers all earlier changes, so none is stored after a gap.
        let follower = self.follow(from);
        let acknowledged = follower.last_stored();
        let has_gap = after > follower.last();
        if !has_gap {
            let new = changes.get((follower.last() - after) as usize..).unwrap_or_default();
            let first = follower.append(new.len());
            for (index, change) in (first..).zip(new) {
                if cx.node.disk.delays_commit(A::disk_rule(change)) {
                    follower.stored.wait_for(index);
                    cx.node.disk.acks.request_sync(slot);
                }
            }
            A::on_replica(self, ReplicaEvent::Stored { first, changes: new }, cx);
        }

        self.follow(from).record_committed(committed);
        A::on_replica(self, ReplicaEvent::Committed, cx);

        // After a stall, the tail may be from an owner that has died since, and this node may be missing from the claim.
        let is_waiting = self.follow(from).stored.is_waiting();
        let is_committed = commit_on_receipt
            && !is_waiting
            && !cx.node.disk.delays_commit(DiskRule::AnyDisk)
            && !cx.node.recently_stalled(cx.now);
        if self.data().is_some() {
            let mut slot = self.followed().expect("it follows since this tail");
            let has_new = slot.follower.last() > slot.follower.committed();
            let is_delivered = is_committed && has_new && deliver_early(&mut slot, cx);
            self.follow(from).record_delivery(is_delivered);
        }

        // A tail that only carries the commit index needs no acknowledgement, unless changes are missing. Changes that wait
        // for the disk get theirs after the sync.
        let ack = TailAck { has_gap, ..self.ack() };
        if has_gap || !changes.is_empty() && (!is_waiting || ack.index > acknowledged) {
            cx.node.replies.ack(owner, ack);
        }
    }

    /// Records that the changes that this node had applied when a batch was taken are on its disk.
    pub(crate) fn record_synced(&mut self, applied: AppliedRange, cx: &mut Context<'_, A>) {
        // The indexes are those of another owner's log.
        let AppliedRange { epoch, from, index, .. } = applied;
        if self.promised() != epoch {
            return;
        }

        if self.follower().is_some_and(|it| it.from() == from && it.stored.is_waiting()) {
            self.follow(from).stored.record_synced(index);
            cx.node.replies.ack(epoch.owner, self.ack());
        } else if let Some(mut owned) = self.owned() {
            let log = owned.owner.log_mut().expect("the range is of its log");
            if log.stored.is_waiting() {
                log.stored.record_synced(index);
                owned.try_commit(cx);
            }
        }
    }
}
