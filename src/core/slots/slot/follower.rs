//! What a follower does with the changes that it has applied: it commits them, and may deliver them early.
use std::sync::Arc;

use smallvec::SmallVec;

use super::acknowledgement::send_when_synced;
use super::followed::FollowedSlot;
use super::node_state::SlotContext;
use super::replica::commit_change;
use super::requests::delivery_frame;
use super::results::OperationResult;
use crate::data::slot_data::{Committed, CommittedPublication};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::{Change, Lane, Outcome};
use orbweb_protocol::user::Stamp;
use orbweb_replication::EARLY_DELIVERY_REPLICAS;

impl FollowedSlot<'_> {
    /// Commits the pending changes up to the follower's commit index.
    pub(super) fn handle_commit(&mut self, cx: &mut SlotContext<'_>) {
        let committed = self.follower.committed();
        let mut commits_values = false;
        self.changes.commit(committed, |index, change| {
            commits_values |= change.writes_values();
            commit_change(self.replica, index, change, cx.node)
        });

        if commits_values {
            let last = Stamp { epoch: self.epoch, index: self.follower.last() };
            cx.node.app.journal.append_commit(self.id, last, committed, &mut cx.node.disk);
        }
    }

    /// Early delivery: delivers the new publications to this node's clients without waiting for the owner, and responds
    /// to the publishers among them. The frames are those that the owner would send. Returns false, and delivers nothing,
    /// if this node can't deliver all new changes.
    pub(crate) fn deliver_early(
        &mut self,
        awaits_position: impl Fn(Slot, &Channel) -> bool,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        let (slot, me, committed) = (self.id, cx.node.me, self.follower.committed());
        let new = self.changes.after(committed);

        // Only the owner knows what to send for changes of users and values.
        let is_deliverable = |(_, change): &(u64, Arc<Change>)| match &**change {
            Change::Publish { channel, .. } => !awaits_position(slot, channel),
            _ => false,
        };
        if !new.clone().all(is_deliverable) || cx.node.disk.is_failing() {
            return false;
        }

        let frames_before = cx.out.frames.len();
        let mut results: SmallVec<[OperationResult; 1]> = SmallVec::new();
        for (index, change) in new {
            let (Change::Publish { channel, .. }, Committed::Publication(published)) =
                (&**change, commit_change(self.replica, *index, change, cx.node))
            else {
                cx.out.frames.truncate(frames_before);
                return false;
            };

            let CommittedPublication { previous, publication, operation } = published;
            let position = Some(publication.position());
            cx.out.send(me, Lane::Data, delivery_frame(slot, channel, previous, publication));
            if operation.requester == me {
                let outcome = Outcome::Published { position, replicas: EARLY_DELIVERY_REPLICAS };
                results.push(OperationResult { slot, operation, outcome });
            }
        }

        for result in results {
            send_when_synced(result, cx);
        }
        self.changes.retain(|index| index <= committed);
        true
    }

    /// Handles a snapshot from the owner that includes all changes up to an index.
    pub(super) fn complete_snapshot(&mut self, snapshot_index: u64, cx: &mut SlotContext<'_>) {
        self.changes.commit(self.follower.committed(), |index, change| {
            commit_change(self.replica, index, change, cx.node)
        });
        self.changes.retain(|index| index > snapshot_index);
        self.drop_redundant_detached(cx.now, cx.node);
    }
}
