//! The messages of handovers. `handovers.rs` of the crate says which slots are held, and why.
use crate::application::Application;
use crate::message::Message;
use crate::node::{Context, Node};
use crate::replication::Replication;
use orbweb_primitives::frames::{Lane, SlotRange};
use orbweb_primitives::ids::{Incarnation, Slot};

impl<A: Application> Replication<A> {
    /// The owner that holds a slot, if there is one. Requests go to it instead of the preferred owner.
    pub fn holder(&self, slot: Slot, node: &Node<A>) -> Option<Incarnation> {
        self.handovers.holder(slot, &self.slots, &node.cluster)
    }

    /// Drops expired lists, and sends this node's own if it is due.
    pub(super) fn check_handovers(&mut self, cx: &mut Context<'_, A>) {
        if self.pulls.has_open() {
            self.handovers.record_progress(cx.now);
        }
        if self.handovers.expire(cx.now) {
            self.schedule.wake_at(cx.now);
        }

        if let Some(held) = self.handovers.due_list(&self.slots, self.is_leaving, cx.now, cx.node) {
            let live = Vec::from_iter(cx.node.cluster.live.iter().copied());
            let view_hash = cx.node.cluster.view.hash();
            cx.send_all(&live, Lane::Control, Message::Handover { view_hash, held });
        }
    }

    /// Handles `Message::Handover`, and claims the slots that the owner has released. The application should
    /// [`Self::resume`] those that it holds afterwards.
    pub(super) fn handle_handover(
        &mut self,
        owner: Incarnation,
        view_hash: u64,
        held: Vec<SlotRange>,
        cx: &mut Context<'_, A>,
    ) {
        self.handovers.record_list(owner, view_hash, held, cx.now);
        self.schedule.wake_at(cx.now);
        self.claim_due_slots(cx);
    }
}
