//! Dispatches the frames for an owner, a claimant or a replica. Most belong to the replication protocol.
use super::Ownership;
use super::scan::subscribers;
use crate::slot::followed::FollowedSlot;
use crate::slot::output::Output;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{ChannelInterest, PeerFrame, RangeTerm, SlotTail};
use orbweb_protocol::time::Millis;
use orbweb_replication::{
    ForSlot, IncomingPrepare, LocalReports, Measured, PartId, PullId, PulledPart,
};
use orbweb_users::subscribers::{Subscribers, interest_bytes, split_interest};

/// The interest of this node's own clients in the slots of a claim.
pub struct LocalInterest<F> {
    /// Returns their interest in a slot.
    pub interest: F,
    /// Whether a request waits for the owner of one of the slots.
    pub has_waiters: bool,
}

impl Ownership {
    /// Handles a frame that needs nothing from the other state machine. Returns any other frame unhandled.
    pub fn handle(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
        out: &mut Output,
    ) -> Option<PeerFrame> {
        self.detect_stall(now);
        match frame {
            PeerFrame::Operation(_)
            | PeerFrame::Query { .. }
            | PeerFrame::Unsubscribe { .. }
            | PeerFrame::Interest { .. } => {
                self.handle_request(from, frame, now, out);
            }
            PeerFrame::Inquiry(inquiry) => self.handle_inquiry(from, inquiry, out),
            PeerFrame::Digest { slots } => self.compare_interest(from, &slots, now, out),
            PeerFrame::ComparePromises { slots } => self.compare_promises(from, &slots, now, out),
            other => return self.handle_replication(from, other, now, out),
        }
        None
    }

    fn handle_replication(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
        out: &mut Output,
    ) -> Option<PeerFrame> {
        let (replication, cx) = (&mut self.replication, &mut self.node.context(now, out));
        match frame {
            PeerFrame::Promise(part) => {
                let part = part.map_reports(|it| ForSlot { slot: it.slot, value: it.channels });
                replication.handle_promise(from, part, cx);
            }
            PeerFrame::Fenced { slots } => replication.handle_fenced(&slots, cx),
            PeerFrame::Replicated { slots } => replication.handle_replicated(from, &slots, cx),
            PeerFrame::Follow { slots } => replication.handle_follow(from, &slots, cx),
            PeerFrame::Followed { slots } => replication.handle_followed(from, &slots, cx),
            PeerFrame::CaughtUp => replication.handle_caught_up(from, cx),
            PeerFrame::Pull { claim, pull, slots } => {
                let summaries =
                    slots.into_iter().map(|value| ForSlot { slot: value.slot, value }).collect();
                replication.handle_pull(from, PullId { claim, pull }, summaries, cx);
            }
            PeerFrame::Pulled { claim, pull, number, snapshots, last } => {
                let parts = snapshots
                    .into_iter()
                    .map(|value| ForSlot { slot: value.slot, value })
                    .collect();
                replication.handle_pulled(
                    from,
                    PulledPart { id: PartId { pull, number }, claim, parts, last },
                    cx,
                );
            }
            PeerFrame::PulledAck { pull, number } => {
                replication.handle_pulled_ack(from, PartId { pull, number }, cx)
            }
            PeerFrame::Register { number, sets } => {
                replication.handle_register(from, number, &sets, cx)
            }
            PeerFrame::Registered { number, rejected } => {
                replication.handle_registered(from, number, &rejected, cx)
            }
            PeerFrame::Recall => replication.handle_recall(from, cx),
            PeerFrame::Recalled { promises, is_voter, replica_sets } => {
                replication.handle_recalled(from, &promises, &replica_sets, is_voter, cx)
            }
            PeerFrame::NodeLeaseRequest { number, slots } => {
                replication.handle_lease_request(from, number, &slots, cx)
            }
            PeerFrame::NodeLeaseGrant { number, generation, rejected } => {
                replication.handle_lease_grant(from, number, generation, &rejected, cx);
            }
            PeerFrame::OrphanReport { slots } => replication.handle_orphan_report(from, &slots, cx),
            PeerFrame::OrphanAck { slots } => replication.handle_orphan_ack(from, &slots, cx),
            PeerFrame::Handover { view_hash, held } => {
                replication.handle_handover(from, view_hash, held, cx);
                for slot in cx.node.app.parked.slots() {
                    if from != cx.node.me && replication.holder(slot, cx.node) == Some(from) {
                        replication.resume(slot, cx);
                    }
                }
            }
            PeerFrame::Probe { lane, sent_at } => replication.handle_probe(from, lane, sent_at, cx),
            PeerFrame::ProbeReply { lane, sent_at } => {
                replication.handle_probe_reply(from, lane, sent_at, cx)
            }
            other => return Some(other),
        }
        None
    }

    /// Applies changes from an owner. `awaits_position` returns whether this node waits for the owner's response about
    /// a channel's position. If it does for a channel with a new publication, there is no early delivery: the owner
    /// delivers all of the slot's new publications.
    pub fn handle_replicate(
        &mut self,
        owner: Incarnation,
        tails: Vec<SlotTail>,
        awaits_position: impl Fn(Slot, &Channel) -> bool,
        now: Millis,
        out: &mut Output,
    ) {
        self.detect_stall(now);
        self.replication.handle_replicate(
            owner,
            tails,
            |slot, cx| FollowedSlot::borrowed(slot).deliver_early(&awaits_position, cx),
            &mut self.node.context(now, out),
        );
    }

    /// Responds to a claimant: promises the slots, and reports this node's data and interest for them.
    pub fn handle_prepare(
        &mut self,
        prepare: IncomingPrepare<'_>,
        local: LocalInterest<impl Fn(Slot) -> Vec<ChannelInterest>>,
        now: Millis,
        out: &mut Output,
    ) {
        // The claimant must also ask the requesters that this owner serves. It may not know them yet.
        let claimed = prepare.ranges.iter().flat_map(|range| range.slots.iter());
        let served = claimed.filter_map(|slot| subscribers(&self.replication.slots[slot]));
        let dependents = served.flat_map(Subscribers::all_requesters).collect();

        let reports = |slot| {
            let parts = split_interest((local.interest)(slot))
                .into_iter()
                .filter(|(channels, _)| !channels.is_empty());
            parts
                .map(|(channels, _)| Measured { size: interest_bytes(&channels), value: channels })
                .collect()
        };
        let local = LocalReports { reports, dependents, has_waiters: local.has_waiters };
        self.replication.handle_prepare(prepare, local, &mut self.node.context(now, out));
    }

    /// Handles the announcement that `from` owns slots.
    pub fn handle_owned(
        &mut self,
        from: Incarnation,
        ranges: &[RangeTerm],
        is_preferred_owner: bool,
        now: Millis,
        out: &mut Output,
    ) {
        self.replication.handle_owned(
            from,
            ranges,
            is_preferred_owner,
            &mut self.node.context(now, out),
        );
    }
}
