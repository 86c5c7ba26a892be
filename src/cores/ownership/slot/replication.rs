//! Replication, the owner's side. The owner sends its changes to followers. Once as many nodes hold a change
//! as must, the change is committed: the owner answers the operation, and delivers the publication.
mod changes;
mod followers;

use super::host::SlotContext;
use super::log::{ChangePlace, WaitingChange};
use super::owned::OwnedSlot;
use super::requests::delivery_frame;
use crate::mutant::{Rule, without};
use crate::ownership::data::holding::Committed;
use crate::protocol::ids::Incarnation;
use crate::protocol::message::OperationId;
use crate::protocol::peer::{Lane, Outcome, PeerFrame};
pub use followers::SILENT_FOLLOWER_MS;

impl OwnedSlot<'_> {
    /// Commits the changes that enough nodes hold, answers their operations, and delivers them.
    pub(crate) fn try_commit(&mut self, cx: &mut SlotContext<'_>) {
        let required = cx.node.outlook.required();
        let required = if without(Rule::AllCopies) { required.min(1) } else { required };
        let Some(log) = self.notes.log.as_deref().filter(|_| required > 0) else { return };
        let mut committable = log.committable(required);
        if committable > log.committed()
            && self.notes.values.taken_over > 0
            && !without(Rule::OnlyReplicasCommit)
        {
            // Any nodes can commit other changes, but only the replicas can commit values.
            let replicated = self.notes.replicated(cx.node).unwrap_or(0);
            if let Some(first) = log.first_of_values(replicated).filter(|it| *it <= committable) {
                committable = first - 1;
                cx.node.agenda.unready.insert(self.id);
                cx.node.agenda.awaited.insert(self.id);
            }
        }
        let Some(log) = self.notes.log.as_deref_mut() else { return };
        if committable > log.committed() {
            cx.node.counts.committed += committable - log.committed();
            let copies = log.holders(committable);
            let unsettled = !log.is_settled();
            let ready = log.commit(committable);
            let settled = unsettled && log.is_settled();
            cx.node.agenda.untold.insert(self.id);
            for mut waiting in ready {
                let mut asks = std::mem::take(&mut waiting.asks);
                asks.retain(|ask| !cx.node.departures.left_behind(ask.from, ask.since));
                self.answer_for(waiting, copies, cx);
                // Answer these questions before the next commit: a client that subscribes before a
                // publication must get it.
                asks.sort_unstable_by_key(|ask| ask.order);
                for ask in asks {
                    // Only parked requests of its sender can still be before it.
                    match cx.node.parked.waits_before(self.id, &ask) {
                        true => cx.node.parked.park(self.id, ask, cx.out),
                        false => self.serve(ask, cx),
                    }
                }
            }
            if settled {
                self.serve_parked(cx);
            }
        }
        let Some(log) = self.notes.log.as_deref_mut() else { return };
        log.drop_spares();
        if log.take_outdated() {
            cx.node.agenda.unfollowed.insert(self.id);
        }
        if log.uncommitted() == 0 && log.is_held() {
            log.shorten();
            cx.node.agenda.unheld.remove(&self.id);
        }
    }

    fn answer_for(&mut self, waiting: WaitingChange, copies: u8, cx: &mut SlotContext<'_>) {
        let WaitingChange { index, place, mut results, .. } = waiting;
        let outcome = match place {
            Some(ChangePlace::Stream(channel, position)) => {
                // This can only shrink the holding, so its bytes are counted later.
                let holding = self.holding_mut();
                let done = holding.and_then(|holding| holding.commit(&channel, position));
                if let Some(Committed { follows, publication, operation }) = done {
                    let mut gateways = self.notes.gateways(&channel);
                    if let Some(log) = self.log_mut() {
                        let shown = |node: Incarnation| log.is_shown_by(node, index);
                        gateways.retain(|gateway| !shown(*gateway));
                        let OperationId { gateway, number } = operation;
                        results.retain(|result| *result != (gateway, number) || !shown(gateway));
                    }
                    let frame = delivery_frame(self.id, &channel, follows, publication);
                    cx.out.send_all(&gateways, Lane::Data, frame);
                }
                Outcome::Published { position: Some(position), copies }
            }
            Some(ChangePlace::User(user, stamped)) => {
                self.show_user(user, &stamped, cx.out);
                Outcome::Changed { copies }
            }
            Some(ChangePlace::Nowhere(channel, message)) => {
                self.notes.hand_on(self.id, channel, message, cx.out);
                Outcome::Published { position: None, copies }
            }
            Some(ChangePlace::Values(waiting)) => {
                self.holding_mut().into_iter().for_each(|holding| waiting.commit(holding));
                waiting.release(cx.out)
            }
            None => Outcome::Changed { copies },
        };
        for (gateway, number) in results {
            let frame = PeerFrame::Result { slot: self.id, number, outcome: outcome.clone() };
            cx.out.send(gateway, Lane::Data, frame);
        }
    }
}
