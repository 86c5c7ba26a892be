//! The router: sends requests of this node's clients to the owners of their channels, and deliveries of the
//! owners to the shards that want them. It asks again when an owner changes or is silent. The router itself only
//! hands each event to the part that it concerns.
mod answers;
mod comparisons;
mod context;
mod heed;
mod orders;
mod pending;
mod positions;
mod questions;
mod reads;
mod search;
mod subscriptions;
mod users;

use bytes::Bytes;

use super::event::{Ask, DeliveryBody, Request};
use super::interest::Interests;
use super::operations::{Destination, Operations, OperationsToSend};
use crate::protocol::channel::Channel;
use crate::protocol::ids::{ClientId, Incarnation, Position, Slot};
use crate::protocol::message::ClientInfo;
use crate::protocol::peer::{Order, PeerFrame, Query, RangeTerm};
pub use context::Context;
use heed::Heeding;
use orders::Orders;
use questions::{Purpose, Questions};
pub use questions::{QUESTION_BYTES_MAX, QUESTION_MS, QUESTIONS_MAX};
use reads::Reads;
use search::{SearchTarget, Searches};
use subscriptions::Subscriptions;

/// Pause before a question goes again to a node that said it isn't the owner, or isn't ready.
const ELSEWHERE_MS: u64 = 50;

/// See the module.
#[derive(Debug, Default)]
pub struct Router {
    subscriptions: Subscriptions,
    pub(super) operations: Operations,
    pub(super) questions: Questions,
    reads: Reads,
    heeding: Heeding,
    pub(super) orders: Orders,
    pub(super) searches: Searches,
}

impl Router {
    /// The channels that this node's clients want.
    pub fn interests(&self) -> &Interests {
        &self.subscriptions.interests
    }

    /// Sets how many bytes the node may use for all that must be kept.
    pub fn set_room(&mut self, bytes: u64) {
        self.operations.set_room(bytes);
        self.questions.set_room(bytes);
    }

    /// Whether nothing waits for an owner.
    pub fn is_idle(&self) -> bool {
        self.operations.is_empty()
            && self.questions.is_empty()
            && self.heeding.is_idle()
            && self.orders.is_idle()
            && self.searches.is_empty()
    }

    /// Takes a request of a client or the API.
    pub fn handle_request(&mut self, request: Request, context: &mut Context<'_>) {
        let Request { id, channel, options, ask } = request;
        let (subscriptions, questions) = (&mut self.subscriptions, &mut self.questions);
        let slot = match context.slot_for(&channel, &ask) {
            Ok(slot) => slot,
            Err(code) => return context.fail(id, code),
        };
        let to = Destination { slot, channel, options };
        match ask {
            Ask::Unsubscribe { client } => {
                subscriptions.unsubscribe(to.slot, to.channel, client, questions, context);
            }
            Ask::Operation(body) => self.operations.operate(id, to, body, context),
            Ask::Subscribe { client, info, recover } => {
                let info = info.or_else(|| shown_to_backend(&to.channel, client, context));
                let query = Query::Subscribe { info, recover };
                subscriptions.subscribe(id, client, to, query, questions, context);
            }
            Ask::Read(query @ Query::Values(_)) => {
                questions.ask_for(id, to, query, Purpose::Reply(id), context);
            }
            Ask::Read(query) => self.reads.read(id, to, query, questions, context),
            Ask::Fanout(message) => {
                // The owner answers when it has taken the publication. The router sends it again only if an owner has
                // said that it didn't take it.
                questions.ask_for(id, to, Query::Fanout(message), Purpose::Reply(id), context);
            }
            Ask::Heed(channel) => {
                let purpose = Purpose::Heed { request: id, channel };
                questions.ask_for(id, to, Query::Gateways, purpose, context);
            }
            Ask::Echo { of } => {
                let interests = &subscriptions.interests;
                self.heeding.handle_echo(id.shard, of, interests, questions, context);
            }
            Ask::Order(order) => self.orders.order(id, options, order, questions, context),
            Ask::Obeyed { of, connections } => {
                self.orders.handle_obeyed(id.shard, of, connections, context);
            }
        }
    }

    /// Takes a frame from an owner. Returns the frame if it is for another part.
    pub fn handle(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        context: &mut Context<'_>,
    ) -> Option<PeerFrame> {
        let (subscriptions, questions) = (&mut self.subscriptions, &mut self.questions);
        match frame {
            PeerFrame::Result { slot, number, outcome } => {
                self.operations.handle_result(from, slot, number, outcome, context);
            }
            PeerFrame::Answer { number, answer } => {
                self.handle_answer(from, number, answer, context);
            }
            PeerFrame::NotOwner { number, owner } => {
                questions.handle_not_owner(from, number, owner, context);
            }
            PeerFrame::Deliver { slot, channel, follows, publication } => {
                let follows = follows.unwrap_or(Position {
                    epoch: publication.epoch,
                    offset: publication.offset.saturating_sub(1),
                });
                subscriptions.deliver(slot, &channel, follows, publication, questions, context);
            }
            PeerFrame::Ephemeral { slot, channel, message } => {
                subscriptions.hand_on(slot, channel, DeliveryBody::plain(message), context);
            }
            PeerFrame::Presence { slot, channel, info, here } => {
                let body = if here { DeliveryBody::Join(info) } else { DeliveryBody::Leave(info) };
                subscriptions.hand_on(slot, channel, body, context);
            }
            PeerFrame::UserChanged { slot, channel } => {
                subscriptions.ask_user(slot, &channel, questions, context);
            }
            PeerFrame::Lost { slot, channel } => {
                // Only the node to which this one has promised the slot can decide this. Otherwise ask the
                // owner.
                if context.ownership.promised(slot).owner == from {
                    subscriptions.lose(slot, channel, questions, context);
                } else {
                    subscriptions.catch_up(slot, &channel, questions, context);
                }
            }
            PeerFrame::DigestAnswer { slots } => {
                for compared in slots {
                    subscriptions.handle_compared(from, compared, questions, context);
                }
            }
            PeerFrame::Heed { number, user, channel } => {
                let (of, interests) = ((from, number), &subscriptions.interests);
                self.heeding.handle_heed(of, user, channel, interests, questions, context);
            }
            PeerFrame::Heeded { number } => self.heeding.handle_heeded(from, number, context),
            PeerFrame::Order { number, order } => {
                let (of, interests) = ((from, number), &subscriptions.interests);
                match &*order {
                    Order::Connections { user, of: selection, act } => {
                        self.orders.handle_order(of, user, selection, act, interests, context);
                    }
                    Order::Channels { pattern } => {
                        self.searches.find(of, pattern, interests, context);
                    }
                    Order::Count => {
                        self.searches.begin(of, SearchTarget::Count(0, 0), interests, context);
                    }
                }
            }
            PeerFrame::Ordered { number, found } => {
                self.orders.handle_ordered(from, number, found, context);
            }
            other => return Some(other),
        }
        None
    }

    /// Whether [`Self::handle_owned`] may have something to send for these slots.
    pub fn awaits_owner(&self, ranges: &[RangeTerm]) -> bool {
        let told = self.subscriptions.comparisons.told();
        let mut slots =
            self.operations.slots().into_iter().chain(self.questions.slots()).chain(told);
        slots.any(|slot| is_within(ranges, slot))
    }

    /// Sends the new owner of slots what waits for them.
    pub fn handle_owned(
        &mut self,
        from: Incarnation,
        ranges: &[RangeTerm],
        context: &mut Context<'_>,
    ) {
        let within = |slot: Slot| is_within(ranges, slot);
        for slot in self.operations.slots().into_iter().filter(|slot| within(*slot)) {
            self.operations.send_to(from, slot, OperationsToSend::From(0), context);
        }
        let Subscriptions { interests, comparisons } = &self.subscriptions;
        comparisons.greet(from, within, interests, context);
        self.questions.send_to(from, within, context);
    }

    /// Sends again what waits for slots whose owner has changed, or for the owner `renewed`, whose link is
    /// new.
    pub fn reroute(&mut self, renewed: Option<Incarnation>, context: &mut Context<'_>) {
        self.operations.reroute(renewed, context);
        self.questions.reroute(renewed, context);
        self.give_up(self.questions.lost(context), context);
        if renewed.is_some() {
            self.subscriptions.comparisons.restart();
        }
    }

    /// Goes on with a search.
    pub fn search(&mut self, context: &mut Context<'_>) {
        self.searches.go_on(&self.subscriptions.interests, context);
    }

    /// Sends again what is due, gives up what has waited too long, compares interest.
    pub fn tick(&mut self, context: &mut Context<'_>) {
        self.operations.tick(context);
        self.give_up(self.questions.over(context.now), context);
        let Subscriptions { interests, comparisons } = &mut self.subscriptions;
        self.heeding.tick(interests, &mut self.questions, context);
        self.searches.tick(interests, context);
        self.orders.tick(context);
        self.reads.tick(&mut self.questions, context);
        self.questions.send_due(context);
        comparisons.tick(interests, context);
    }
}

fn is_within(ranges: &[RangeTerm], slot: Slot) -> bool {
    ranges.iter().any(|range| range.slots.contains(slot))
}

/// The client as the owner of an inbox must know it, if the operator's backend is told of each connection.
fn shown_to_backend(
    channel: &Channel,
    client: ClientId,
    context: &Context<'_>,
) -> Option<ClientInfo> {
    if !context.ownership.tells_connections() {
        return None;
    }
    let (user, conn_info, chan_info) = (channel.inbox_owner()?.into(), Bytes::new(), Bytes::new());
    Some(ClientInfo { user, client, conn_info, chan_info })
}
