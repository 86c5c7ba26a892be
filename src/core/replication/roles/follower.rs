//! The follower's steps: it stores the owner's changes as they arrive, and acknowledges them. The data from before
//! these changes arrives as a snapshot (`procedures/snapshots.rs`).
use crate::application::{Application, ReplicaEvent};
use crate::disk::AppliedRange;
use crate::node::{Context, Node};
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
        let has_gap = after > follower.last();
        if !has_gap {
            let new = changes.get((follower.last() - after) as usize..).unwrap_or_default();
            let first = follower.append(new.len());
            A::on_replica(self, ReplicaEvent::Stored { first, changes: new }, cx);
        }

        self.follow(from).record_committed(committed);
        A::on_replica(self, ReplicaEvent::Committed, cx);

        // After a stall, the tail may be from an owner that has died since, and this node may be missing from the claim.
        let waits_for_disk = cx.node.disk.syncs_changes();
        let is_committed =
            commit_on_receipt && !waits_for_disk && !cx.node.recently_stalled(cx.now);
        if self.data().is_some() {
            let mut slot = self.followed().expect("it follows since this tail");
            let has_new = slot.follower.last() > slot.follower.committed();
            let is_delivered = is_committed && has_new && deliver_early(&mut slot, cx);
            self.follow(from).record_delivery(is_delivered);
        }

        self.acknowledge(has_gap, !changes.is_empty(), cx.node);
    }

    /// Acknowledges a tail. One that only carries the commit index needs that only if changes are missing.
    fn acknowledge(&self, has_gap: bool, has_changes: bool, node: &mut Node<A>) {
        let follower = self.follower().expect("it follows since this tail");
        let waits_for_disk = node.disk.syncs_changes();
        if has_changes {
            node.disk.record_write(self.id);
        }

        // Changes that wait for the disk are acknowledged when it has them. A power loss would take them otherwise.
        if has_gap || has_changes && !waits_for_disk {
            let index = if waits_for_disk { follower.from() } else { follower.last() };
            let delivered_after = follower.delivered_after();
            let ack =
                TailAck { index, has_gap, delivered_after, ..self.empty_ack(follower.from()) };
            node.replies.ack(self.promised().owner, ack);
        }
    }

    /// Records that the changes that this node had applied when a batch was taken are on its disk.
    pub(crate) fn record_synced(&mut self, applied: AppliedRange, cx: &mut Context<'_, A>) {
        // The indexes are those of another owner's log.
        let AppliedRange { epoch, from, index, .. } = applied;
        if self.promised() != epoch {
            return;
        }

        if self.follower().is_some() {
            let ack = TailAck { index, delivered_after: index, ..self.empty_ack(from) };
            cx.node.replies.ack(epoch.owner, ack);
        } else if let Some(mut owned) = self.owned() {
            owned.owner.log_mut().expect("the range is of its log").record_durable(index);
            owned.try_commit(cx);
        }
    }
}
