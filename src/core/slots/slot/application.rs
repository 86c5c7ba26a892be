//! Dispatches the events of the replication protocol. It decides nothing.
use super::acknowledgement::release_results;
use super::followed::FollowedSlot;
use super::node_state::{Shared, SlotContext, SlotState, unpark};
use super::owned::OwnedSlot;
use super::parked::OwnerRequest;
use super::replica::AnySlot;
use super::step_down::redirect_waiters;
use super::values::OwnedValues;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::Lane;
use orbweb_replication::{
    Application, IncomingPart, Merged, NodeEvent, OwnerEvent, ReplicaEvent, Route,
};

impl Application for Shared {
    // Inlined, so that each caller keeps only the arm of its event.
    #[inline(always)]
    fn on_owner(
        slot: &mut orbweb_replication::OwnedSlot<'_, Self>,
        event: OwnerEvent<'_, Self>,
        cx: &mut SlotContext<'_>,
    ) {
        let mut slot = OwnedSlot {
            id: slot.id,
            epoch: slot.epoch,
            owner: slot.owner,
            state: slot.app,
            replica: slot.replica,
        };
        match event {
            OwnerEvent::Reported(reports) => slot.apply_reports(reports, cx),
            OwnerEvent::Adopted => slot.adopt_data(cx),
            OwnerEvent::Won { reports, unreported } => {
                slot.start_ownership(reports, unreported, cx)
            }
            OwnerEvent::Announced { reported } => {
                slot.drop_stale_requests(reported, &mut cx.node.app.parked)
            }
            OwnerEvent::LateReport(requester, channels) => {
                slot.add_late_interest(requester, channels, cx)
            }
            OwnerEvent::LatePromise(requester) => {
                slot.state.unreported_requesters.retain(|it| *it != requester)
            }
            OwnerEvent::Departed(requester) => slot.remove_requester(requester, cx),
            OwnerEvent::Committed { entry, replicas } => slot.handle_commit(entry, replicas, cx),
            OwnerEvent::Progress => OwnedValues(&mut slot).continue_large_write(cx),
            OwnerEvent::CommitSent => slot.journal_commit(cx),
            OwnerEvent::Unblocked => {
                OwnedValues(&mut slot).send_early_replies(cx);
                slot.serve_parked(cx)
            }
            OwnerEvent::UncleanFailover => slot.record_unclean_failover(cx),
            OwnerEvent::TakeOver => OwnedValues(&mut slot).propose_takeover(cx),
            OwnerEvent::SetReady => slot.commit_inherited_values(cx.node),
            OwnerEvent::Confirm => OwnedValues(&mut slot).propose_confirmation(cx),
            OwnerEvent::Confirming => OwnedValues(&mut slot).release_held_results(cx),
        }
    }

    #[inline(always)]
    fn on_replica(slot: &mut SlotState, event: ReplicaEvent<'_, Self>, cx: &mut SlotContext<'_>) {
        match event {
            ReplicaEvent::Restarted => FollowedSlot::of(slot).changes.drop_parts(),
            ReplicaEvent::Stored { first, changes } => {
                FollowedSlot::of(slot).apply_replicated(first, changes, cx)
            }
            ReplicaEvent::Committed => FollowedSlot::of(slot).handle_commit(cx),
            ReplicaEvent::Verified => FollowedSlot::of(slot).commit_all(cx.node),
            ReplicaEvent::SnapshotMerged(index) => {
                FollowedSlot::of(slot).complete_snapshot(index, cx)
            }
            ReplicaEvent::Absorbed => AnySlot(slot).drop_reappended(cx.node),
        }
    }

    #[inline(always)]
    fn on_node(event: NodeEvent<'_, Self>, cx: &mut SlotContext<'_>) {
        match event {
            NodeEvent::Claiming(slot) => cx.node.app.parked.mark_before_claim(slot),
            NodeEvent::Claim(event) => cx.out.claim_events.push(event),
            NodeEvent::Promised(slot, claimant) => {
                for request in cx.node.app.parked.take(slot) {
                    request.redirect(Some(claimant), cx.out);
                }
            }
            NodeEvent::Lost(lost) => redirect_waiters(lost, &mut cx.node.app.redirects),
            NodeEvent::Rerouted(slot, route) => {
                for request in unpark(slot, cx.node) {
                    reroute(slot, request, route, cx);
                }
            }
            NodeEvent::CaughtUp => cx.out.caught_up = true,
            NodeEvent::Synced(batch) => release_results(batch, cx),
            NodeEvent::Flushing if cx.node.app.redirects.is_empty() => {}
            NodeEvent::Flushing => {
                for (requester, frame) in std::mem::take(&mut cx.node.app.redirects) {
                    cx.out.send(requester, Lane::Data, frame);
                }
            }
        }
    }

    fn merge(
        slot: &mut SlotState,
        incoming: IncomingPart<'_, Self>,
        cx: &mut SlotContext<'_>,
    ) -> Option<Merged> {
        let part = incoming.assembler.push(incoming.part, cx.now)?;
        Some(AnySlot(slot).merge(part, incoming.from, cx.now, cx.node))
    }

    fn catch_up(
        slot: &mut orbweb_replication::FollowedSlot<'_, Self>,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        let mut slot = FollowedSlot::borrowed(slot);
        slot.apply_buffered(None, cx);
        !slot.data().is_some_and(|data| data.values.is_catching_up())
    }

    fn has_waiting_requests(&self, slot: Slot) -> bool {
        self.parked.has_requests(slot)
    }
}

/// Parks or redirects a request that this node can't serve now.
pub(crate) fn reroute(slot: Slot, request: OwnerRequest, route: Route, cx: &mut SlotContext<'_>) {
    match route {
        Route::Wait => cx.node.app.parked.park(slot, request, cx.out),
        Route::Redirect(owner) => request.redirect(owner, cx.out),
        Route::Serve => unreachable!("{slot:?} is served here"),
    }
}
