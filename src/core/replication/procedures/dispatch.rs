//! The one entry point for messages.
use super::acceptor::IncomingPrepare;
use super::pull::PulledPart;
use crate::application::{Application, LocalClients};
use crate::message::Message;
use crate::node::Context;
use crate::pulls::{PartId, PullId};
use crate::replicated::MessageOf;
use crate::replication::Replication;
use orbweb_primitives::ids::Incarnation;

impl<A: Application> Replication<A> {
    /// Handles a message from another node, or from this one.
    // Inlined, so that a caller that knows the kind of its message keeps only that arm.
    #[inline(always)]
    pub fn handle(
        &mut self,
        from: Incarnation,
        message: MessageOf<A>,
        clients: &impl LocalClients<A>,
        cx: &mut Context<'_, A>,
    ) {
        match message {
            Message::Prepare { claim, attempt, slots, live_hash } => {
                let prepare = IncomingPrepare { from, claim, attempt, ranges: &slots, live_hash };
                self.handle_prepare(prepare, clients, cx);
            }
            Message::Promise(response) => self.handle_promise(from, response, cx),
            Message::Owned { slots, is_preferred_owner } => {
                self.handle_owned(from, &slots, is_preferred_owner, cx)
            }
            Message::Fenced(slots) => self.handle_fenced(&slots, cx),

            Message::Replicate(tails) => {
                self.handle_replicate(from, tails, |slot, cx| clients.deliver_early(slot, cx), cx)
            }
            Message::Replicated(acks) => self.handle_replicated(from, &acks, cx),
            Message::Follow(requests) => self.handle_follow(from, &requests, cx),
            Message::Followed(acks) => self.handle_followed(from, &acks, cx),
            Message::CaughtUp => self.handle_caught_up(from, cx),

            Message::Pull { claim, pull, slots } => {
                self.handle_pull(from, PullId { claim, pull }, slots, cx)
            }
            Message::Pulled { claim, pull, number, parts, last } => {
                let id = PartId { pull, number };
                self.handle_pulled(from, PulledPart { id, claim, parts, last }, cx);
            }
            Message::PulledAck { pull, number } => {
                self.handle_pulled_ack(from, PartId { pull, number }, cx)
            }

            Message::Register { number, sets } => self.handle_register(from, number, &sets, cx),
            Message::Registered { number, rejected } => {
                self.handle_registered(from, number, &rejected, cx)
            }
            Message::Recall => self.handle_recall(from, cx),
            Message::Recalled { promises, is_voter, replica_sets } => {
                self.handle_recalled(from, &promises, &replica_sets, is_voter, cx)
            }

            Message::LeaseRequest { number, slots } => {
                self.handle_lease_request(from, number, &slots, cx)
            }
            Message::LeaseGrant { number, generation, rejected } => {
                self.handle_lease_grant(from, number, generation, &rejected, cx)
            }

            Message::OrphanReport(orphans) => self.handle_orphan_report(from, &orphans, cx),
            Message::OrphanAck(acks) => self.handle_orphan_ack(from, &acks, cx),
            Message::Handover { view_hash, held } => {
                self.handle_handover(from, view_hash, held, cx)
            }

            Message::Probe { lane, sent_at } => cx.node.transit.handle_probe(from, lane, sent_at),
            Message::ProbeReply { lane, sent_at } => {
                cx.node.transit.handle_reply(from, lane, sent_at, cx.now)
            }
        }
    }
}
